//! Numbers as search results show them.

use crate::resp::number::format_int;

const SIGNIFICANT_DIGITS: i32 = 12;

/// A double holds every integer below this.
pub(super) const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// A distance or a computed value: an integer in full, and otherwise like C's `%.12g`.
pub(crate) fn text(value: f64) -> String {
    if value.is_nan() {
        return "nan".to_owned();
    }
    if value.is_infinite() {
        return value.to_string();
    }
    if value.fract() == 0.0 && value.abs() < i64::MAX as f64 {
        return format_int(value as i64);
    }
    let scientific = format!("{value:.*e}", SIGNIFICANT_DIGITS as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (-4..SIGNIFICANT_DIGITS).contains(&exponent) {
        let decimals = (SIGNIFICANT_DIGITS - 1 - exponent) as usize;
        return trim_zeros(&format!("{value:.decimals$}")).to_owned();
    }
    format!("{}e{exponent:+03}", trim_zeros(mantissa))
}

fn trim_zeros(number: &str) -> &str {
    if number.contains('.') {
        number.trim_end_matches('0').trim_end_matches('.')
    } else {
        number
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_have_twelve_digits_unless_they_are_integers() {
        for (value, text) in [
            (-0.0, "0"),
            (6373878785249699840.0, "6373878785249699840"),
            (13f64.sqrt(), "3.60555127546"),
            (f64::from(0.1f32), "0.10000000149"),
            (f64::from(f32::EPSILON), "1.19209289551e-07"),
            (-0.00025, "-0.00025"),
            (100000000000.25, "100000000000"),
            (1e100, "1e+100"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(super::text(value), text);
        }
    }
}
