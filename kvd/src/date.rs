//! Times as people read and type them, and as common tools print them.

use chrono::{
    DateTime, Datelike as _, FixedOffset, Month, NaiveDate, NaiveTime, SecondsFormat, Weekday,
};

const EXPECTED: &str = "expected a time with a zone, such as 2031-05-17T14:30:00Z or the output of \
                        `date`; Unix seconds or milliseconds; or one such as '10m ago'";
const NO_ZONE: &str = "the time has no zone; append UTC or an offset such as +02:00. Redis logs \
                       the local time of its machine";
const UNCLEAR_ZONE: &str = "the zone is unknown or has several meanings; replace it with an \
                            offset such as +02:00, as `date -R` prints it";
const UNCLEAR_NUMBER: &str = "a number must be Unix time, with 10 digits for seconds or 13 for \
                              milliseconds; write a date as 2031-05-17T14:30:00Z";

/// Abbreviations with one meaning, and their offsets. AST, BST, CDT, CST, IST and PST have several.
const ZONES: &[(&str, &str)] = &[
    ("UTC UT GMT Z WET", "+0000"),
    ("CET WEST", "+0100"),
    ("CEST EET SAST", "+0200"),
    ("EEST MSK EAT", "+0300"),
    ("PKT", "+0500"),
    ("WIB", "+0700"),
    ("HKT SGT AWST", "+0800"),
    ("JST KST", "+0900"),
    ("ACST", "+0930"),
    ("AEST", "+1000"),
    ("ACDT", "+1030"),
    ("AEDT", "+1100"),
    ("NZST", "+1200"),
    ("NZDT", "+1300"),
    ("EDT", "-0400"),
    ("EST", "-0500"),
    ("MDT", "-0600"),
    ("MST PDT", "-0700"),
    ("AKDT", "-0800"),
    ("AKST", "-0900"),
    ("HST", "-1000"),
];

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

/// Parses a date and time with a zone, Unix time, `10m ago` or `now` into milliseconds since the Unix
/// epoch. A text that could mean several moments is refused.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, &'static str> {
    let text = text.trim().to_ascii_uppercase();
    if text == "NOW" {
        return Ok(now_ms);
    }
    if let Some(age) = text.strip_suffix("AGO") {
        let age = crate::config::duration_with_unit(age).ok_or(EXPECTED)?;
        return Ok(now_ms.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)));
    }
    if let Some(time_ms) = unix_time(&text) {
        return time_ms;
    }
    let time = match iso_8601(&text) {
        Some(time) => time,
        None => Fields::of(&text)?.time()?,
    };
    time.timestamp_millis().try_into().or(Err(EXPECTED))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// `None` unless the text is a number. Its digits give the unit: every moment from 2001 to 2286 has
/// ten for its seconds. Other lengths may be dates, such as 20310517.
fn unix_time(text: &str) -> Option<Result<u64, &'static str>> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = number.split_once(['.', ',']).unwrap_or((number, "0"));
    if !is_number(whole) || !is_number(fraction) {
        return None;
    }
    let digits = match (text.starts_with('@'), whole.len()) {
        (true, ..10) | (_, 10) => format!("{whole}{fraction:0<3.3}"),
        (false, 13 | 16 | 19) => whole[..13].to_owned(),
        _ => return Some(Err(UNCLEAR_NUMBER)),
    };
    Some(digits.parse().or(Err(UNCLEAR_NUMBER)))
}

fn iso_8601(text: &str) -> Option<DateTime<FixedOffset>> {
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
    formats
        .iter()
        .find_map(|format| DateTime::parse_from_str(&text, format).ok())
}

/// The parts of a time in words. Each has a shape of its own, so their order does not matter.
#[derive(Default)]
struct Fields<'a> {
    weekday: Option<Weekday>,
    year: Option<i32>,
    month: Option<u32>,
    day: Option<u32>,
    clock: Option<&'a str>,
    /// AM or PM.
    half: Option<&'a str>,
    offset: Option<&'a str>,
    zone: Option<&'a str>,
}

/// Fills a field, which no text may give twice.
fn fill<T>(field: &mut Option<T>, value: Option<T>) -> Result<(), &'static str> {
    match field.replace(value.ok_or(EXPECTED)?) {
        None => Ok(()),
        Some(_) => Err(EXPECTED),
    }
}

impl<'a> Fields<'a> {
    fn of(text: &'a str) -> Result<Self, &'static str> {
        // JavaScript and mail headers end with the zone's name in parentheses.
        let text = text.split_once(" (").map_or(text, |(time, _)| time);
        let words = text.split_whitespace();
        let mut words = words.map(|word| word.trim_end_matches(',')).peekable();
        // A line of Redis's log starts with the process and its role, as in `1:M`.
        words.next_if(|word| matches!(word.split_once(':'), Some((_, "M" | "S" | "C" | "X"))));
        let mut fields = Fields::default();
        for word in words {
            fields.add(word)?;
        }
        Ok(fields)
    }

    fn add(&mut self, word: &'a str) -> Result<(), &'static str> {
        let offset = match word.strip_prefix("GMT") {
            // In a shorter form, such as GMT+2, POSIX reverses the sign.
            Some(offset) if offset.len() >= "+0200".len() => offset,
            _ => word,
        };
        if offset.starts_with(['+', '-']) {
            fill(&mut self.offset, Some(offset))
        } else if let Ok((date, rest)) = NaiveDate::parse_and_remainder(word, "%Y-%m-%d") {
            fill(&mut self.year, Some(date.year()).filter(|year| *year > 999))?;
            fill(&mut self.month, Some(date.month()))?;
            fill(&mut self.day, Some(date.day()))?;
            match rest {
                "" => Ok(()),
                _ => fill(&mut self.clock, rest.strip_prefix('T')),
            }
        } else if word.contains(':') {
            fill(&mut self.clock, Some(word))
        } else if is_number(word) && word.len() == 4 {
            fill(&mut self.year, word.parse().ok())
        } else if is_number(word) {
            fill(&mut self.day, word.parse().ok())
        } else if let Ok(month) = word.parse::<Month>() {
            fill(&mut self.month, Some(month.number_from_month()))
        } else if let Ok(weekday) = word.parse() {
            fill(&mut self.weekday, Some(weekday))
        } else if matches!(word, "AM" | "PM") {
            fill(&mut self.half, Some(word))
        } else {
            let is_name = word.bytes().all(|byte| byte.is_ascii_alphabetic());
            fill(&mut self.zone, is_name.then_some(word))
        }
    }

    fn time(&self) -> Result<DateTime<FixedOffset>, &'static str> {
        let (Some(year), Some(month), Some(day), Some(clock)) =
            (self.year, self.month, self.day, self.clock)
        else {
            return Err(EXPECTED);
        };
        let date = NaiveDate::from_ymd_opt(year, month, day).ok_or(EXPECTED)?;
        if self.weekday.is_some_and(|named| named != date.weekday()) {
            return Err("the day of the week does not match the date");
        }
        let clock = clock.replace(',', ".") + self.half.unwrap_or_default();
        let time = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f%p", "%I:%M%p"]
            .iter()
            .find_map(|format| NaiveTime::parse_from_str(&clock, format).ok());
        let local = date.and_time(time.ok_or(EXPECTED)?);
        let offset = match (self.offset, self.zone) {
            (Some(offset), _) => offset,
            (None, Some(zone)) => {
                let has = |names: &str| names.split(' ').any(|name| name == zone);
                let known = ZONES.iter().find(|(names, _)| has(names));
                known.ok_or(UNCLEAR_ZONE)?.1
            }
            (None, None) => return Err(NO_ZONE),
        };
        iso_8601(&format!("{local}{offset}")).ok_or(EXPECTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_800_014_400_000;

    #[test]
    fn the_output_of_common_tools_is_accepted() {
        for text in [
            "1800014400",
            "1800014400.000999",
            "1800014400000",
            "1800014400000999999",
            "@1800014400",
            "Fri Jan 15 12:00:00 UTC 2027",
            "Fri Jan 15 13:00:00 CET 2027",
            "Fri Jan 15 07:00:00 AM EST 2027",
            "Fri 15 Jan 2027 09:00:00\u{202f}PM JST",
            "Sat Jan 16 01:00:00 NZDT 2027",
            "Fri Jan 15 15:00:00 +03 2027",
            "Fri, 15 Jan 2027 17:30:00 +0530",
            "Fri, 15 Jan 2027 12:00:00 GMT",
            "2027-01-15T12:00:00+00:00",
            "Fri 2027-01-15 13:00:00 CET",
            "2027-01-15 06:00:00.000 -0600 CST",
            "Fri Jan 15 2027 13:00:00 GMT+0100 (Central European Standard Time)",
            "15 Jan 2027 12:00:00.000 UTC",
            "1:M 15 Jan 2027 14:00:00.000 +02:00",
        ] {
            assert_eq!(parse(text, 0), Ok(NOON), "{text}");
        }
        assert_eq!(parse("@1800014400.25", 0), Ok(NOON + 250));
        assert_eq!(parse("Fri Jan  1 00:00:01 UTC 1971", 0), Ok(31_536_001_000));
    }

    #[test]
    fn an_ambiguous_time_is_refused_with_its_cause() {
        for (text, cause) in [
            ("15 Jan 2027 12:00:00.000", NO_ZONE),
            ("2027-01-15T12:00:00", NO_ZONE),
            ("Fri Jan 15 12:00:00 CST 2027", UNCLEAR_ZONE),
            ("Fri Jan 15 12:00:00 IST 2027", UNCLEAR_ZONE),
            ("20270115", UNCLEAR_NUMBER),
            ("202701151200", UNCLEAR_NUMBER),
            ("@1800014400000", UNCLEAR_NUMBER),
            ("01/02/2027 12:00 UTC", EXPECTED),
            ("15 Jan 27 12:00 UTC", EXPECTED),
            ("15 Jan 2027 12:00 GMT+2", EXPECTED),
            ("15 Jan 2027 13:00 PM UTC", EXPECTED),
        ] {
            assert_eq!(parse(text, 0), Err(cause), "{text}");
        }
        assert!(parse("Sat Jan 15 12:00:00 UTC 2027", 0).is_err());
    }

    #[test]
    fn a_time_needs_a_zone_or_a_unit() {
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
