//! The x87 80-bit float of INCRBYFLOAT. Redis adds with a 64-bit mantissa and prints 17 decimals.
//! Software arithmetic reproduces that identically on every machine.

use std::cmp::Ordering;

use rustc_apfloat::Float as _;
use rustc_apfloat::ieee::X87DoubleExtended;

/// A number with 64 significant bits, infinity or NaN.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(crate) struct LongDouble(X87DoubleExtended);

/// Redis's limit on the length of a number's text.
const TEXT_BYTES_MAX: usize = 5 * 1024;

/// Beyond these powers of ten and of two, any number overflows or underflows.
const DECIMAL_POWER_MAX: i64 = 5000 + TEXT_BYTES_MAX as i64;
const BINARY_POWER_MAX: i64 = 4 * DECIMAL_POWER_MAX;

/// The stored exponent at which the mantissa is an integer.
const INTEGER_EXPONENT: i32 = 16383 + 63;

/// Digits after the point.
const SHOWN_DIGITS: usize = 17;

impl LongDouble {
    pub(crate) const ZERO: LongDouble = LongDouble(X87DoubleExtended::ZERO);

    /// The least and the greatest finite number.
    pub(crate) fn range() -> [LongDouble; 2] {
        let greatest = LongDouble(X87DoubleExtended::largest());
        [greatest.negated(), greatest]
    }

    /// Parses a number as `strtold` does: decimal or hexadecimal digits with an optional sign,
    /// point and exponent, or `inf`. Whitespace, NaN, overflow and underflow are refused.
    pub(crate) fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() >= TEXT_BYTES_MAX {
            return None;
        }
        let (negative, text) = split_sign(text);
        let is_infinity =
            text.eq_ignore_ascii_case(b"inf") || text.eq_ignore_ascii_case(b"infinity");
        let magnitude = match is_infinity {
            true => X87DoubleExtended::INFINITY,
            false => parse_magnitude(text)?,
        };
        Some(LongDouble(if negative { -magnitude } else { magnitude }))
    }

    pub(crate) fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    pub(crate) fn negated(self) -> LongDouble {
        LongDouble(-self.0)
    }

    /// The sum, rounded to nearest, ties to even.
    pub(crate) fn add(self, other: LongDouble) -> LongDouble {
        LongDouble((self.0 + other.0).value)
    }

    /// Formats the number with up to 17 decimal places and no trailing zeros; `None` unless it is
    /// finite.
    pub(crate) fn to_text(self) -> Option<String> {
        let (mantissa, exponent) = self.is_finite().then(|| self.parts())?;
        let mut text = if exponent >= 0 {
            shifted_decimal(mantissa, exponent.unsigned_abs())
        } else {
            let scaled = u128::from(mantissa) * 10u128.pow(SHOWN_DIGITS as u32);
            let digits = half_even_shift(scaled, exponent.unsigned_abs());
            let text = format!("{digits:0>width$}", width = SHOWN_DIGITS + 1);
            let (whole, fraction) = text.split_at(text.len() - SHOWN_DIGITS);
            match fraction.trim_end_matches('0') {
                "" => whole.to_owned(),
                fraction => format!("{whole}.{fraction}"),
            }
        };
        if self.0.is_negative() && text != "0" {
            text.insert(0, '-');
        }
        Some(text)
    }

    /// The magnitude of a finite number, as `mantissa * 2^exponent`.
    fn parts(self) -> (u64, i32) {
        let bits = self.0.to_bits();
        let stored = (bits >> 64) as i32 & 0x7fff;
        (bits as u64, stored.max(1) - INTEGER_EXPONENT)
    }
}

fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    }
}

/// Checks the syntax here, and gives the library only an integer with a bounded exponent.
fn parse_magnitude(text: &[u8]) -> Option<X87DoubleExtended> {
    let (text, base, prefix, mark, digit_power, power_max) = match text {
        [b'0', b'x' | b'X', rest @ ..] => (rest, 16, "0x", 'p', 4, BINARY_POWER_MAX),
        _ => (text, 10, "", 'e', 1, DECIMAL_POWER_MAX),
    };
    let (mantissa, power) = split_power(text, mark as u8)?;
    let mantissa = str::from_utf8(mantissa).ok()?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(base)) {
        return None;
    }
    let digits = digits.trim_start_matches('0');
    if digits.is_empty() {
        return Some(X87DoubleExtended::ZERO);
    }
    let power = power - digit_power * fraction.len() as i64;
    if power.abs() > power_max {
        return None;
    }
    let number: X87DoubleExtended = format!("{prefix}{digits}{mark}{power}").parse().ok()?;
    number.is_finite_non_zero().then_some(number)
}

/// Splits off the exponent after `mark`, which is 0 when there is none.
fn split_power(text: &[u8], mark: u8) -> Option<(&[u8], i64)> {
    match text
        .iter()
        .position(|byte| byte.to_ascii_lowercase() == mark)
    {
        None => Some((text, 0)),
        Some(at) => Some((&text[..at], parse_power(&text[at + 1..])?)),
    }
}

/// Parses an exponent with an optional sign, clamped to the relevant range.
fn parse_power(text: &[u8]) -> Option<i64> {
    let (negative, digits) = split_sign(text);
    if digits.is_empty() {
        return None;
    }
    let mut power: i64 = 0;
    for byte in digits {
        if !byte.is_ascii_digit() {
            return None;
        }
        power = (power * 10 + i64::from(byte - b'0')).min(1 << 40);
    }
    Some(if negative { -power } else { power })
}

/// `value / 2^shift`, rounded to nearest, ties to even. `value` is below 2^127, and `shift` not 0.
fn half_even_shift(value: u128, shift: u32) -> u128 {
    let Some(quotient) = value.checked_shr(shift) else {
        return 0;
    };
    let round_up = match (value & ((1 << shift) - 1)).cmp(&(1 << (shift - 1))) {
        Ordering::Less => false,
        Ordering::Equal => quotient & 1 == 1,
        Ordering::Greater => true,
    };
    quotient + u128::from(round_up)
}

/// All decimal digits of `number * 2^shift`.
fn shifted_decimal(number: u64, mut shift: u32) -> String {
    const GROUP: u128 = 10u128.pow(18);
    // Groups of 18 digits, the least significant first.
    let mut groups = vec![u128::from(number) % GROUP, u128::from(number) / GROUP];
    while shift > 0 {
        let (step, mut carry) = (shift.min(56), 0);
        for group in &mut groups {
            carry += *group << step;
            (*group, carry) = (carry % GROUP, carry / GROUP);
        }
        groups.extend((carry > 0).then_some(carry));
        shift -= step;
    }
    let digits: String = groups
        .iter()
        .rev()
        .map(|group| format!("{group:018}"))
        .collect();
    digits.trim_start_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(a: &str, b: &str) -> Option<String> {
        let parse = |text: &str| LongDouble::parse(text.as_bytes()).expect(text);
        parse(a).add(parse(b)).to_text()
    }

    #[test]
    fn sums_match_80_bit_arithmetic() {
        for (a, b, expected) in [
            ("10.50", "0.1", "10.6"),
            ("10.6", "-5", "5.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("0.1", "0.2", "0.3"),
            ("3", "1.123456789", "4.123456789"),
            ("1e17", "1", "100000000000000001"),
            ("18446744073709551615", "1", "18446744073709551616"),
            ("18446744073709551616", "1", "18446744073709551616"),
            ("18446744073709551616", "3", "18446744073709551620"),
            ("-1", "1", "0"),
            ("-0", "0", "0"),
            ("1e-17", "0", "0.00000000000000001"),
            ("1e-18", "0", "0"),
            ("-1e-18", "0", "0"),
            (".5", "5.", "5.5"),
            ("+1", "1E0", "2"),
            ("0x10", "0X.8p1", "17"),
            ("-0xFfp-4", "0", "-15.9375"),
            ("0x0", "0x10000000000000001", "18446744073709551616"),
        ] {
            assert_eq!(sum(a, b).as_deref(), Some(expected), "{a} + {b}");
        }
    }

    #[test]
    fn infinite_sums_are_refused() {
        assert_eq!(sum("inf", "1"), None);
        assert_eq!(sum("-Infinity", "inf"), None);
        assert_eq!(sum("1.18e4932", "1.18e4932"), None);
        assert_eq!(sum("1.18e4932", "-1.18e4932").as_deref(), Some("0"));
    }

    #[test]
    fn invalid_numbers_are_refused() {
        let long = "1".repeat(TEXT_BYTES_MAX);
        for text in [
            "",
            " 1",
            "1 ",
            "1e",
            "e1",
            ".",
            "-",
            "nan",
            "1.2.3",
            "1e5000",
            "1e-5000",
            "abc",
            "1e99999999999999999999",
            "\0",
            "0x",
            "0x.",
            "0xg",
            "0x1p",
            "0x1p16384",
            "0x1p-16500",
            "0x1p99999999999999999999",
            "1\0",
            &long,
        ] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn the_smallest_subnormal_parses() {
        let smallest = LongDouble::parse(b"3.7e-4951").expect("not zero");
        assert_eq!(smallest.parts(), (1, -16445));
        assert_eq!(LongDouble::parse(b"1e-4952"), None);
    }

    /// Checks that the shortest text of a double parses to within half an ulp of it. Converting the
    /// result back to a double would round twice, which gives the wrong neighbour for a text near
    /// the midpoint of two doubles.
    fn assert_reads_as_itself(double: f64) {
        let text = format!("{double:e}");
        let number = LongDouble::parse(text.as_bytes()).expect(&text);
        assert_eq!(number.0.is_negative(), double.is_sign_negative(), "{text}");
        let (mantissa, exponent) = number.parts();
        // The double in the same form: 53 bits at the top of the 64.
        let bits = double.to_bits();
        let exact = ((bits & ((1 << 52) - 1)) | 1 << 52) << 11;
        let exact_exponent = (bits >> 52 & 0x7ff) as i32 - 1086;
        // Just below a power of two the text has one bit more than the double.
        let unit = exact_exponent - 1;
        let scaled = |mantissa: u64, exponent: i32| u128::from(mantissa) << (exponent - unit);
        let distance = scaled(mantissa, exponent).abs_diff(scaled(exact, exact_exponent));
        assert!(
            distance <= 1 << 11,
            "{text}: {distance} half units of 64 bits"
        );
    }

    #[test]
    fn a_double_near_a_rounding_midpoint_round_trips() {
        assert_reads_as_itself(f64::from_bits(2_457_492_900_009_076_673));
    }

    proptest::proptest! {
        #[test]
        fn sums_of_integers_are_exact(a in -(1i64 << 62)..(1 << 62), b in -(1i64 << 62)..(1 << 62)) {
            let text = sum(&a.to_string(), &b.to_string());
            proptest::prop_assert_eq!(text, Some((a + b).to_string()));
        }

        #[test]
        fn normal_doubles_round_trip(bits: u64) {
            proptest::prop_assume!(f64::from_bits(bits).is_normal());
            assert_reads_as_itself(f64::from_bits(bits));
        }
    }
}
