//! Options: from `name=value` texts to checked values.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Error, ErrorKind, OptionKind, OptionSpec, Options, Result};

impl Options {
    /// Checks `given` against `specs` and fills in the defaults.
    ///
    /// # Errors
    ///
    /// `InvalidOption` for a name that `specs` does not have, one that is given twice, or a value
    /// that is not of its kind. Words of an [`OptionKind::Enum`] are checked by the engine.
    pub fn parse<'a>(
        specs: &[OptionSpec],
        given: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Options> {
        let mut values = BTreeMap::new();
        for (name, value) in given {
            let Some(spec) = find_named(specs, |spec| spec.name, name) else {
                let known: Vec<_> = specs.iter().map(|spec| spec.name).collect();
                let known = known.join(", ");
                return Err(invalid(format!("unknown option '{name}' (known: {known})")));
            };
            if values
                .insert(spec.name.to_owned(), checked(spec, value)?)
                .is_some()
            {
                return Err(invalid(format!("option '{name}' is given twice")));
            }
        }
        for spec in specs {
            if !values.contains_key(spec.name) {
                values.insert(spec.name.to_owned(), checked(spec, spec.default)?);
            }
        }
        Ok(Options { values })
    }

    /// Encodes `given` as one buffer for the FFI boundary: each string is a 4-byte little-endian
    /// length followed by its bytes.
    #[cfg(feature = "host")]
    pub(crate) fn pack<'a>(given: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<u8> {
        let mut packed = Vec::new();
        for text in given.into_iter().flat_map(|(name, value)| [name, value]) {
            packed.extend_from_slice(&(text.len() as u32).to_le_bytes());
            packed.extend_from_slice(text.as_bytes());
        }
        packed
    }

    /// Decodes the output of [`pack`](Self::pack).
    pub(crate) fn unpack(packed: &[u8]) -> Result<Vec<(&str, &str)>> {
        fn text<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
            let (len, behind) = rest.split_first_chunk::<4>()?;
            let (text, behind) = behind.split_at_checked(u32::from_le_bytes(*len) as usize)?;
            *rest = behind;
            std::str::from_utf8(text).ok()
        }
        let mut rest = packed;
        let mut pairs = Vec::new();
        while !rest.is_empty() {
            match (text(&mut rest), text(&mut rest)) {
                (Some(name), Some(value)) => pairs.push((name, value)),
                _ => return Err(invalid("the options cannot be read".to_owned())),
            }
        }
        Ok(pairs)
    }

    /// The text of an option.
    ///
    /// # Panics
    ///
    /// The specification has no such option. The typed getters also panic if its kind differs.
    pub fn str(&self, name: &str) -> &str {
        match self.values.get(name) {
            Some(value) => value,
            None => panic!("option '{name}' is not in the engine's specification"),
        }
    }

    /// A number of bytes.
    pub fn size(&self, name: &str) -> u64 {
        self.value(name, parse_size)
    }

    /// As [`size`](Self::size), with a minimum.
    ///
    /// # Errors
    ///
    /// `InvalidOption` if the value is below `least`.
    pub fn size_at_least(&self, name: &str, least: u64) -> Result<u64> {
        let bytes = self.size(name);
        if bytes < least {
            let message = format!("{name} is {bytes}, at least {least} is needed");
            return Err(Error::new(ErrorKind::InvalidOption, message));
        }
        Ok(bytes)
    }

    /// A duration.
    pub fn duration(&self, name: &str) -> Duration {
        self.value(name, parse_duration)
    }

    /// A boolean.
    pub fn bool(&self, name: &str) -> bool {
        self.value(name, parse_bool)
    }

    /// A non-negative whole number.
    pub fn int(&self, name: &str) -> u64 {
        self.value(name, parse_int)
    }

    fn value<T>(&self, name: &str, parse: impl Fn(&str) -> Option<T>) -> T {
        match parse(self.str(name)) {
            Some(value) => value,
            None => panic!("option '{name}' is of another kind in the engine's specification"),
        }
    }
}

/// Finds an option by its exact name, or else regardless of letter case.
pub(crate) fn find_named<'a, T>(
    options: &'a [T],
    name_of: fn(&T) -> &str,
    name: &str,
) -> Option<&'a T> {
    let exact = options.iter().find(|option| name_of(option) == name);
    exact.or_else(|| {
        options
            .iter()
            .find(|option| name_of(option).eq_ignore_ascii_case(name))
    })
}

/// Rewrites a value in the spelling that every 1.x plugin parses; `None` if it is invalid.
pub(crate) fn canonical(kind: OptionKind, value: &str) -> Option<String> {
    let lower = value.trim().to_ascii_lowercase();
    let (number, unit) = split_unit(&lower);
    let unit = unit.trim_start();
    match kind {
        OptionKind::Size => {
            parse_int(number)?;
            // As in redis.conf, `k` is 1000 and `kb` is 1024.
            let suffix = match unit {
                "" => "",
                "b" => "B",
                "k" => "000",
                "m" => "000000",
                "g" => "000000000",
                "t" => "000000000000",
                "kb" | "kib" => "KiB",
                "mb" | "mib" => "MiB",
                "gb" | "gib" => "GiB",
                "tb" | "tib" => "TiB",
                _ => return None,
            };
            let text = format!("{number}{suffix}");
            parse_size(&text).map(|_| text)
        }
        OptionKind::Duration => {
            let text = format!("{number}{unit}");
            parse_duration(&text).map(|_| text)
        }
        OptionKind::Bool => match lower.as_str() {
            "1" | "on" => Some("yes".to_owned()),
            "0" | "off" => Some("no".to_owned()),
            word => parse_bool(word).map(|_| word.to_owned()),
        },
        OptionKind::Int => parse_int(&lower).map(|_| lower),
        OptionKind::Enum if value.is_empty() => None,
        OptionKind::Enum | OptionKind::String => Some(value.to_owned()),
    }
}

fn checked(spec: &OptionSpec, value: &str) -> Result<String> {
    canonical(spec.kind, value).ok_or_else(|| {
        let expected = match spec.kind {
            OptionKind::Size => "a size such as 64MiB",
            OptionKind::Duration => "a duration such as 250ms",
            OptionKind::Bool => "yes or no",
            OptionKind::Int => "a whole number",
            OptionKind::Enum | OptionKind::String => "a word",
        };
        invalid(format!(
            "option '{}' is '{value}', expected {expected}",
            spec.name
        ))
    })
}

fn parse_int(text: &str) -> Option<u64> {
    text.bytes()
        .all(|byte| byte.is_ascii_digit())
        .then(|| text.parse().ok())?
}

fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "yes" | "true" => Some(true),
        "no" | "false" => Some(false),
        _ => None,
    }
}

fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text);
    let factor: u64 = match unit {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        _ => return None,
    };
    parse_int(number)?.checked_mul(factor)
}

fn parse_duration(text: &str) -> Option<Duration> {
    let (number, unit) = split_unit(text);
    let ms: u64 = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    parse_int(number)?
        .checked_mul(ms)
        .map(Duration::from_millis)
}

fn split_unit(text: &str) -> (&str, &str) {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    text.split_at(digits)
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidOption, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPECS: &[OptionSpec] = &[
        spec("cache", OptionKind::Size, "256MiB"),
        spec("wait", OptionKind::Duration, "5s"),
        spec("check", OptionKind::Bool, "no"),
        spec("threads", OptionKind::Int, "2"),
        spec("mode", OptionKind::Enum, "small"),
        spec("label", OptionKind::String, ""),
    ];

    const fn spec(name: &'static str, kind: OptionKind, default: &'static str) -> OptionSpec {
        OptionSpec {
            name,
            kind,
            default,
            help: "",
        }
    }

    #[test]
    fn missing_options_get_their_defaults() {
        let options = Options::parse(SPECS, [("cache", "1024"), ("check", "yes")]).unwrap();
        assert_eq!((options.size("cache"), options.bool("check")), (1024, true));
        assert_eq!(options.duration("wait"), Duration::from_secs(5));
        assert_eq!((options.int("threads"), options.str("mode")), (2, "small"));
        assert_eq!(Options::parse(SPECS, []).unwrap().size("cache"), 256 << 20);
    }

    #[test]
    #[cfg(feature = "host")]
    fn packed_options_round_trip() {
        let given = [("cache", "1024"), ("label", ""), ("mode", "größer")];
        let packed = Options::pack(given);
        assert_eq!(Options::unpack(&packed).unwrap(), given);
        assert!(Options::unpack(&[]).unwrap().is_empty());
        for cut in 1..packed.len() {
            // Truncation between two options only yields a shorter list.
            if let Ok(read) = Options::unpack(&packed[..cut]) {
                assert!(given.starts_with(&read), "{cut}");
            }
        }
        assert!(Options::unpack(&[0xff; 9]).is_err());
    }

    #[test]
    fn common_spellings_are_accepted_in_any_letter_case() {
        let parse = |name, value| Options::parse(SPECS, [(name, value)]).unwrap();
        for size in ["64mb", "64MB", "64MiB", "64 mib", "65536KB", "67108864b"] {
            assert_eq!(parse("Cache", size).size("cache"), 64 << 20, "{size}");
        }
        assert_eq!(parse("cache", "1gib").size("cache"), 1 << 30);
        assert_eq!(parse("cache", "2k").size("cache"), 2000);
        for (text, ms) in [("5S", 5000), ("250Ms", 250), ("2m", 120_000)] {
            assert_eq!(parse("wait", text).duration("wait").as_millis(), ms);
        }
        for (on, off) in [("YES", "No"), ("True", "FALSE"), ("1", "0"), ("on", "off")] {
            assert!(parse("check", on).bool("check") && !parse("check", off).bool("check"));
        }
        assert_eq!(parse("label", " MiXed").str("label"), " MiXed");
    }

    #[test]
    fn wrong_options_are_refused_with_their_name() {
        for (name, value) in [
            ("cahce", "1"),
            ("cache", ""),
            ("cache", "MiB"),
            ("cache", "1MBs"),
            ("cache", "99999999999999999g"),
            ("cache", "99999999999GiB"),
            ("wait", "5"),
            ("check", "maybe"),
            ("threads", "-1"),
            ("threads", "+1"),
            ("mode", ""),
        ] {
            let error = Options::parse(SPECS, [(name, value)]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidOption);
            assert!(error.to_string().contains(&format!("'{name}'")), "{error}");
        }
        assert!(Options::parse(SPECS, [("wait", "1s"), ("wait", "2s")]).is_err());
    }
}
