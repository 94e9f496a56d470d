//! Times as people read and type them.

use chrono::{DateTime, SecondsFormat};

/// Milliseconds since the Unix epoch in ISO 8601, as UTC.
pub fn iso(time_ms: u64) -> String {
    match time_ms
        .try_into()
        .ok()
        .and_then(DateTime::from_timestamp_millis)
    {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        None => format!("{time_ms} ms after 1970"),
    }
}

/// Parses ISO 8601 with a zone, `10m ago` or `now` into milliseconds since the Unix epoch.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, &'static str> {
    const EXPECTED: &str = "expected a time with a zone, such as 2031-05-17T14:30:00Z or \
                            '2031-05-17 16:30+02:00', or one such as '10m ago'";
    let text = text.trim().to_ascii_uppercase();
    if text == "NOW" {
        return Ok(now_ms);
    }
    if let Some(age) = text.strip_suffix("AGO") {
        let age = crate::config::duration_with_unit(age).ok_or(EXPECTED)?;
        return Ok(now_ms.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)));
    }
    let text = text
        .replace("UTC", "Z")
        .replace("GMT", "Z")
        .replace(',', ".");
    let text = text.replacen(['T', ' '], "T", 1).replace(' ', "");
    let formats = [
        "%Y-%m-%dT%H:%M:%S%.f%#z",
        "%Y-%m-%dT%H:%M%#z",
        "%Y%m%dT%H%M%S%.f%#z",
    ];
    let mut parsed = formats
        .iter()
        .map(|format| DateTime::parse_from_str(&text, format));
    let time = parsed.find_map(Result::ok).ok_or(EXPECTED)?;
    time.timestamp_millis().try_into().or(Err(EXPECTED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone_or_a_unit() {
        const NOON: u64 = 1_800_014_400_000;
        assert_eq!(iso(NOON), "2027-01-15T12:00:00.000Z");
        for text in [
            "2027-01-15T12:00:00Z",
            " 2027-01-15t12:00:00.000z ",
            "2027-01-15 12:00 UTC",
            "2027-01-15 14:00:00 +0200",
            "2027-01-15T06:30-05:30",
            "2027-01-15T13:00:00,000000000+01",
            "20270115T120000.000Z",
            "90m ago",
            "1h 30m ago",
            "1.5 hours ago",
        ] {
            assert_eq!(parse(text, NOON + 5_400_000), Ok(NOON), "{text}");
        }
        for text in [
            "",
            "2027-01-15T12:00:00",
            "2027-01-15",
            "10 ago",
            "-1m ago",
            "1969-01-01T00:00Z",
        ] {
            assert!(parse(text, NOON).is_err(), "{text}");
        }
    }
}
