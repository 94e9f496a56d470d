//! The NX, XX, GT and LT options of EXPIRE, HEXPIRE and their variants.

use super::{error, is_word, printable_at_end};
use crate::resp::Reply;

/// What the current expiry must be for a new one to replace it.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ExpiryCondition {
    absent: bool,
    present: bool,
    later: bool,
    earlier: bool,
}

impl ExpiryCondition {
    pub(crate) fn parse(options: &[&[u8]]) -> Result<Self, Reply> {
        let mut condition = ExpiryCondition::default();
        for option in options {
            if is_word(option, "NX") {
                condition.absent = true;
            } else if is_word(option, "XX") {
                condition.present = true;
            } else if is_word(option, "GT") {
                condition.later = true;
            } else if is_word(option, "LT") {
                condition.earlier = true;
            } else {
                return error(format!(
                    "ERR Unsupported option {}",
                    printable_at_end(option)
                ));
            }
        }
        if condition.absent && (condition.present || condition.later || condition.earlier) {
            return error("ERR NX and XX, GT or LT options at the same time are not compatible");
        }
        if condition.later && condition.earlier {
            return error("ERR GT and LT options at the same time are not compatible");
        }
        Ok(condition)
    }

    /// Having no expiry counts as later than any time.
    pub(crate) fn allows(self, current_ms: Option<u64>, new_ms: i64) -> bool {
        let refused = match current_ms.map(|ms| ms as i64) {
            None => self.present || self.later,
            Some(ms) => {
                self.absent || (self.later && new_ms <= ms) || (self.earlier && new_ms >= ms)
            }
        };
        !refused
    }
}
