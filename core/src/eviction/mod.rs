//! Eviction: which keys may go, how much they take, which go first, and their removal.
//!
//! Only the [`StoredRule`] and the removal of [`Victim`]s are replicated behaviour. The count and the
//! choice are each member's own, and apply reads neither.
//!
//! | part | job |
//! | --- | --- |
//! | `rule` | the policies, the prefixes, and the rule that is in force |
//! | `meter` | counts the bytes of the evictable keys, and walks over them |
//! | `scan` | reads and weighs the records for that |
//! | `roster` | keeps the evictable keys in memory, so that the walk passes no others |
//! | `chooser` | picks the oldest keys of that walk |
//! | `victims` | their encoding, and their removal at apply |

mod chooser;
mod meter;
mod roster;
mod rule;
mod scan;
#[cfg(test)]
mod tests;
mod victims;

pub use self::chooser::{Chooser, Chosen};
pub use self::meter::{CacheMeter, WalkStep};
pub use self::rule::{Pause, Policy, Prefixes, RULE_KEY, Scope, StoredRule};
pub use self::scan::{Candidate, Census};
pub use self::victims::{Victim, evict};
