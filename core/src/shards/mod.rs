//! The replicated state of a shard, and the steps that change it.
//!
//! Each shard is a Raft cluster of its own. Its [`ShardState`] says which slots it owns, and holds its
//! copy of the [`Map`] of all shards. A slot changes hands in a move:
//!
//! ```text
//! source   Begin            Freeze                   Decide             Close  Discard...
//! target          Prepare           Load...  Ready           Conclude
//! ```
//!
//! Every [`Step`] is one log entry, and does nothing when it is repeated or comes late. The first
//! `Decide` in the source's log is the only decision. The source stops serving with it, and the target
//! starts only once it has heard it, so no slot is ever served twice.
//!
//! An epoch orders the owners of a slot only within one history. A restore, a disk that is put back and
//! an empty disk each begin another. `evidence` notices that, and `succession` decides which copy of
//! each slot is served afterwards.

mod copy;
mod doubts;
mod evidence;
mod label;
mod map;
mod membership;
#[cfg(test)]
mod model;
mod moves;
mod replacement;
mod requests;
mod state;
mod step;
mod stock;
mod succession;
#[cfg(test)]
mod tests;

pub use self::copy::{Chunk, Copier, survey};
pub use self::evidence::stand_in_map;
pub use self::label::{Label, parse_ranges, show_ranges};
pub use self::map::{Map, Member, Run, Shard, ShardId, joined};
pub use self::membership::{Definitions, check_vacant, is_importing, libraries_digest};
pub use self::replacement::{Admission, Resumption};
pub use self::state::{Move, ShardState};
pub use self::step::{Handover, MoveId, Step};
pub use self::stock::{Holdings, Stock};
pub use self::succession::{Conflict, Plan, Running, Succession};
use crate::command::Failure;

type Outcome<T = ()> = Result<T, Failure>;
