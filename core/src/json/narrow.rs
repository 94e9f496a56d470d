//! The numbers that Redis shows for floats of 16 and 32 bits: `0.3`, where FP16 holds 0.300048828125.
//!
//! RESTORE stores the results, so they use only exactly rounded operations.

use ciborium_ll::{Decoder, Header};

const SIGN: u16 = 1 << 15;

/// The exact value of an FP16 number.
pub(super) fn float16(bits: u16) -> f64 {
    let [high, low] = bits.to_be_bytes();
    match Decoder::from(&[0xf9, high, low][..]).pull() {
        Ok(Header::Float(number)) => number,
        _ => unreachable!("any two bytes after 0xf9 are a float"),
    }
}

/// The exact value of a bfloat16 number.
pub(super) fn bfloat16(bits: u16) -> f64 {
    f32::from_bits(u32::from(bits) << 16).into()
}

/// Rounds to the fewest decimal places that still identify `bits`, with ties away from zero. A whole
/// number stays as it is. `exact` is [`float16`] or [`bfloat16`].
pub(super) fn shown_half(bits: u16, exact: fn(u16) -> f64) -> f64 {
    let number = exact(bits);
    if !number.is_finite() || number.fract() == 0.0 {
        return number;
    }
    let size = number.abs();
    let low = size.midpoint(exact((bits & !SIGN) - 1));
    let high = size.midpoint(exact((bits & !SIGN) + 1));
    let mut places = 0;
    let mut scale = 1.0;
    loop {
        let digits = (size * scale).round();
        if size * scale >= 1.0 && low * scale < digits && digits < high * scale {
            // A division would add digits, since a scale above 1e22 is not exact.
            let rounded = format!("{}e-{places}", digits as u32).parse();
            return rounded.unwrap_or(size).copysign(number);
        }
        places += 1;
        scale *= 10.0;
    }
}

/// Rounds to the fewest digits that still identify `number`, with ties to an even digit.
pub(super) fn shown_single(number: f32) -> f64 {
    // Rust's shortest form rounds a tie up, but a given precision rounds it to even.
    let shortest = format!("{number:e}");
    let mantissa = shortest.bytes().take_while(|byte| *byte != b'e');
    let places = mantissa.filter(u8::is_ascii_digit).skip(1).count();
    let even = format!("{number:.places$e}");
    let text = if even.parse() == Ok(number) {
        even
    } else {
        shortest
    };
    text.parse().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use rustc_apfloat::ieee::{BFloat, Double, Half};
    use rustc_apfloat::{Float, FloatConvert};

    use super::*;

    fn check_every_number<T: Float>(exact: fn(u16) -> f64)
    where
        Double: FloatConvert<T>,
    {
        for bits in 0..=u16::MAX {
            let shown = shown_half(bits, exact);
            let narrowed: T = Double::from_bits(shown.to_bits().into())
                .convert(&mut false)
                .value;
            assert!(
                narrowed.to_bits() == u128::from(bits) || exact(bits).is_nan(),
                "{bits:x}"
            );
            if shown.fract().abs() > 0.0 {
                assert_eq!(format!("{shown:.4e}").parse(), Ok(shown));
            }
        }
    }

    #[test]
    fn every_half_keeps_its_bits_in_at_most_five_digits() {
        check_every_number::<Half>(float16);
        check_every_number::<BFloat>(bfloat16);
    }

    #[test]
    fn a_single_has_the_digits_of_the_serializer_that_redis_uses() {
        for bits in (0..f32::INFINITY.to_bits()).step_by(3 << 15) {
            let number = f32::from_bits(bits);
            let text = serde_json::to_string(&number).unwrap();
            assert_eq!(text.parse(), Ok(shown_single(number)));
        }
    }
}
