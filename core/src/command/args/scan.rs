//! The arguments and the reply of SCAN, HSCAN, SSCAN and ZSCAN.

use super::{integer, is_word, syntax_error};
use crate::resp::{Reply, glob};
use crate::work::Work;

/// The cap on COUNT. A client continues with the cursor.
const COUNT_MAX: u64 = 100_000;

/// The options after the cursor.
#[derive(Debug)]
pub(crate) struct ScanOptions<'a> {
    pub(crate) count: u64,
    pattern: Option<&'a [u8]>,
    pub(crate) kind: Option<&'a [u8]>,
    /// NOVALUES or NOSCORES.
    pub(crate) names_only: bool,
}

impl<'a> ScanOptions<'a> {
    /// `own` lists the options that the command takes besides MATCH and COUNT.
    pub(crate) fn parse(mut args: &[&'a [u8]], own: &[&str]) -> Result<Self, Reply> {
        let mut options = ScanOptions {
            count: 10,
            pattern: None,
            kind: None,
            names_only: false,
        };
        while let Some(name) = args.split_off_first() {
            let mut value = || args.split_off_first().copied().ok_or_else(syntax_error);
            match ["COUNT", "MATCH"]
                .iter()
                .chain(own)
                .find(|word| is_word(name, word))
            {
                Some(&"COUNT") => match integer(value()?)? {
                    ..1 => return Err(syntax_error()),
                    count => options.count = COUNT_MAX.min(count as u64),
                },
                Some(&"MATCH") => options.pattern = Some(value()?),
                Some(&"TYPE") => options.kind = Some(value()?),
                Some(_) => options.names_only = true,
                None => return Err(syntax_error()),
            }
        }
        Ok(options)
    }

    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        let Some(pattern) = self.pattern else {
            return true;
        };
        let steps_max = pattern.len().saturating_mul(name.len());
        // The reply of a stopped read is discarded.
        Work::Written.ask_for(steps_max).is_ok() && glob::matches(pattern, name, false)
    }
}

/// Parses a cursor: an unsigned number. As in Redis, leading zeros and a plus sign are accepted.
pub(crate) fn cursor(arg: &[u8]) -> Result<u64, Reply> {
    std::str::from_utf8(arg)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| Reply::error("ERR invalid cursor"))
}

pub(crate) fn reply(cursor: u64, found: Reply) -> Reply {
    Reply::Array(vec![
        Reply::bulk_from(itoa::Buffer::new().format(cursor)),
        found,
    ])
}
