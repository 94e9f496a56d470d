//! Parsers for sizes, durations and booleans. All ignore letter case and surrounding blanks.

pub(super) const MICROSECOND: i128 = 1;
pub(super) const MILLISECOND: i128 = 1000;
pub(super) const SECOND: i128 = 1_000_000;

/// Parses `yes`, `true`, `on`, `1` and their opposites.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Some(true),
        "no" | "false" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Parses a size into bytes. As in redis.conf, `1k` is 1000 and `1kb` is 1024.
pub(super) fn parse_size(text: &str) -> Option<i128> {
    let text = text.trim().to_ascii_lowercase();
    if let Ok(bytes) = text.parse() {
        return Some(bytes);
    }
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    if unit == "b" {
        return number.trim().parse().ok();
    }
    let (prefix, suffix) = unit.split_at_checked(1)?;
    let base: i128 = match suffix {
        "" => 1000,
        "b" | "i" | "ib" => 1024,
        _ => return None,
    };
    scale(number, base.pow("kmgt".find(prefix)? as u32 + 1))
}

/// Parses `250ms`, `1.5s` or `1m30s` into microseconds. A bare integer counts in `bare_unit`.
pub(super) fn parse_duration(text: &str, bare_unit: i128) -> Option<i128> {
    let text = text.trim().to_ascii_lowercase();
    if let Ok(count) = text.parse::<i64>() {
        return Some(i128::from(count) * bare_unit);
    }
    let (mut rest, mut total) = (text.as_str(), 0_i128);
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit = match &tail[..tail.len() - rest.len()] {
            "us" | "µs" | "usec" => MICROSECOND,
            "ms" | "msec" | "millisecond" | "milliseconds" => MILLISECOND,
            "s" | "sec" | "secs" | "second" | "seconds" => SECOND,
            "m" | "min" | "mins" | "minute" | "minutes" => 60 * SECOND,
            "h" | "hr" | "hour" | "hours" => 3600 * SECOND,
            "d" | "day" | "days" => 86_400 * SECOND,
            _ => return None,
        };
        total = total.checked_add(scale(number, unit)?)?;
        if rest.is_empty() {
            return Some(total);
        }
    }
}

/// As [`parse_duration`], but a bare number is refused.
pub(crate) fn duration_with_unit(text: &str) -> Option<std::time::Duration> {
    let micros = parse_duration(text, 0).filter(|_| text.contains(char::is_alphabetic))?;
    Some(std::time::Duration::from_micros(micros.try_into().ok()?))
}

/// Multiplies a non-negative decimal by `unit`. Rounds up, since zero often means "off".
fn scale(number: &str, unit: i128) -> Option<i128> {
    let number = number.trim();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let product = digits.parse::<u128>().ok()?.checked_mul(unit as u128)?;
    product.div_ceil(divisor).try_into().ok()
}

/// Formats a size in the largest binary unit that divides it.
pub(super) fn format_size(bytes: i128) -> String {
    format_in(
        bytes,
        &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")],
    )
}

/// Formats microseconds in the largest unit, up to seconds, that divides them.
pub(super) fn format_duration(us: i128) -> String {
    format_in(
        us,
        &[(SECOND, "s"), (MILLISECOND, "ms"), (MICROSECOND, "us")],
    )
}

fn format_in(value: i128, units: &[(i128, &str)]) -> String {
    match units
        .iter()
        .find(|(unit, _)| value > 0 && value % unit == 0)
    {
        Some((unit, name)) => format!("{}{name}", value / unit),
        None => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_the_units_of_redis() {
        for text in ["67108864", "64mb", "64MiB", " 64 MB ", "64Mi", "0.0625gib"] {
            assert_eq!(parse_size(text), Some(64 << 20), "{text}");
        }
        assert_eq!(parse_size("2k"), Some(2000));
        let huge = "9".repeat(38) + "tb";
        for text in ["", "mb", "1.5", "1,5gb", "-1mb", "1e3", "5s", "1é", &huge] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }

    #[test]
    fn durations_take_units_fractions_and_sums() {
        for text in ["90", "90S", "90000ms", "1.5 min", "1m30s", "1m 30s"] {
            assert_eq!(parse_duration(text, SECOND), Some(90 * SECOND), "{text}");
        }
        for text in ["", "s", "1.5", "1m30", "-1s", "5mb", "1..2s"] {
            assert_eq!(parse_duration(text, SECOND), None, "{text}");
        }
    }
}
