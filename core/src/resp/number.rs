//! Numbers as Redis reads and writes them.

/// Formats `value` in decimal, allocating only the result.
pub fn format_int(value: i64) -> String {
    itoa::Buffer::new().format(value).to_owned()
}

/// Reads an integer as strictly as Redis does: an optional `-`, then digits without a leading
/// zero, and nothing else.
///
/// `+1`, ` 1`, `01`, `-0` and whatever does not fit 64 bits are not integers.
pub fn parse_int(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    let mut magnitude = 0u64;
    for &digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // Nineteen digits are below 10^19 and fit.
        magnitude = magnitude * 10 + u64::from(digit);
    }
    if negative {
        0i64.checked_sub_unsigned(magnitude)
    } else {
        i64::try_from(magnitude).ok()
    }
}

/// Reads a double as Redis does for scores: decimal or hexadecimal, no blanks, no NaN, nothing
/// beyond the range of doubles; `inf` and `-inf` are doubles.
pub fn parse_double(text: &[u8]) -> Option<f64> {
    Rounded::parse(text)?.in_range()
}

/// The double nearest to a number.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rounded {
    pub(crate) value: f64,
    /// The number itself is neither zero nor infinite.
    regular: bool,
}

impl Rounded {
    /// Reads a number as Redis does for score ranges and SORT. The text ends at a NUL, may start
    /// with blanks, and is zero if empty.
    pub(crate) fn parse_leniently(text: &[u8]) -> Option<Self> {
        match text.split(|byte| *byte == 0).next()? {
            [] => Self::parse(b"0"),
            text => Self::parse(text.trim_ascii_start()),
        }
    }

    /// The value, unless the number overflowed or vanished.
    pub(crate) fn in_range(self) -> Option<f64> {
        let lost = self.regular && (self.value == 0.0 || self.value.is_infinite());
        (!lost).then_some(self.value)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let Ok(value) = text.parse::<f64>() else {
            return Self::parse_hexadecimal(text);
        };
        let regular = mantissa_is_nonzero(bytes);
        (!value.is_nan()).then_some(Rounded { value, regular })
    }

    /// C's notation, such as `-0x1.8p3`.
    fn parse_hexadecimal(text: &str) -> Option<Self> {
        let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
        let text = text.strip_prefix(['+', '-']).unwrap_or(text);
        let text = text.strip_prefix('0')?.strip_prefix(['x', 'X'])?;
        let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let mut exponent = i64::from(exponent.parse::<i32>().ok()?) - 4 * fraction.len() as i64;
        let mut mantissa = 0u64;
        for digit in whole.chars().chain(fraction.chars()) {
            let digit = u64::from(digit.to_digit(16)?);
            if mantissa >> 60 == 0 {
                mantissa = mantissa << 4 | digit;
            } else {
                // Further digits only break a tie in rounding.
                mantissa |= u64::from(digit != 0);
                exponent += 4;
            }
        }
        Some(Rounded {
            value: sign * libm::scalbn(mantissa as f64, exponent.try_into().ok()?),
            regular: mantissa != 0,
        })
    }
}

fn mantissa_is_nonzero(text: &[u8]) -> bool {
    text.iter()
        .take_while(|byte| !matches!(byte, b'e' | b'E'))
        .any(|b| matches!(b, b'1'..=b'9'))
}

/// Redis prints every digit of an integral double up to this magnitude.
const PLAIN_INTEGER_MAX: f64 = (1u64 << 62) as f64;

/// The shortest text that parses back to `value`, in the format of Redis 7.2 and later.
pub fn format_double(value: f64) -> String {
    if value.is_nan() {
        return "nan".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if value == 0.0 {
        return if value.is_sign_negative() { "-0" } else { "0" }.to_owned();
    }
    if value.abs() <= PLAIN_INTEGER_MAX && value as i64 as f64 == value {
        return format_int(value as i64);
    }
    let scientific = format!("{:e}", value.abs());
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let digits = mantissa.replace('.', "");
    let count = digits.len() as i32;
    // The value is `digits` * 10^scale.
    let scale = exponent + 1 - count;

    let mut text = String::with_capacity(32);
    if value < 0.0 {
        text.push('-');
    }
    if scale >= 0 && exponent < count + 7 {
        text.push_str(&digits);
        text.extend(std::iter::repeat_n('0', scale as usize));
    } else if scale < 0 && (scale > -7 || exponent.abs() < 4) {
        if exponent < 0 {
            text.push_str("0.");
            text.extend(std::iter::repeat_n('0', (-exponent - 1) as usize));
            text.push_str(&digits);
        } else {
            let (whole, fraction) = digits.split_at(exponent as usize + 1);
            text.push_str(whole);
            text.push('.');
            text.push_str(fraction);
        }
    } else {
        text.push_str(mantissa);
        text.push('e');
        text.push(if exponent < 0 { '-' } else { '+' });
        text.push_str(&exponent.abs().to_string());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_read_strictly() {
        for text in [
            "0",
            "1",
            "-1",
            "9223372036854775807",
            "-9223372036854775808",
        ] {
            let value = parse_int(text.as_bytes()).expect(text);
            assert_eq!(format_int(value), text);
        }
        let refused = [
            "",
            "-",
            "+1",
            " 1",
            "1 ",
            "01",
            "-0",
            "-01",
            "00",
            "0x1",
            "1.0",
            "1a",
            "9223372036854775808",
            "-9223372036854775809",
            "18446744073709551616",
        ];
        for text in refused {
            assert_eq!(parse_int(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn doubles_have_their_shortest_text() {
        let table = [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (0.1, "0.1"),
            (-1.5, "-1.5"),
            (3.25, "3.25"),
            (100.0, "100"),
            (1e8, "100000000"),
            (-1.7e15, "-1700000000000000"),
            (PLAIN_INTEGER_MAX, "4611686018427387904"),
            (5e18, "5e+18"),
            (1e20, "1e+20"),
            (1e-7, "1e-7"),
            (0.001, "0.001"),
            (1.5e300, "1.5e+300"),
            (f64::INFINITY, "inf"),
            (f64::NAN, "nan"),
        ];
        for (value, text) in table {
            assert_eq!(format_double(value), text);
        }
    }

    #[test]
    fn doubles_are_read_without_blanks_nan_or_overflow() {
        assert_eq!(parse_double(b"1.5e3"), Some(1500.0));
        assert_eq!(parse_double(b"-inf"), Some(f64::NEG_INFINITY));
        assert_eq!(parse_double(b"0e5"), Some(0.0));
        for text in ["", " 1", "1 ", "nan", "1e400", "1e-400", "abc", "1.2.3"] {
            assert_eq!(parse_double(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn hexadecimal_doubles_are_rounded_to_nearest() {
        for (text, value) in [
            ("0x10", 16.0),
            ("-0X1.8P1", -3.0),
            ("0x.ep0", 0.875),
            ("0x0p9999", 0.0),
            ("0x1.00000000000008", 1.0),
            ("0x1.00000000000008000001", 1.0 + f64::EPSILON),
        ] {
            assert_eq!(parse_double(text.as_bytes()), Some(value), "{text}");
        }
        for text in ["0x", "0x.", "0x1p", "0xg", "--0x1", "0xep9999", "0xep-9999"] {
            assert_eq!(parse_double(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn lenient_doubles_may_be_empty_padded_or_out_of_range() {
        let read = |text: &str| Some(Rounded::parse_leniently(text.as_bytes())?.value);
        assert_eq!(
            ["", " 1", "2\0x", "1e400"].map(read),
            [0.0, 1.0, 2.0, f64::INFINITY].map(Some)
        );
        assert_eq!([" ", "1 ", "nan"].map(read), [None; 3]);
    }
}
