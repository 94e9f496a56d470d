//! Background work: checkpoints, merges, log purges, compaction, search indexes, exports and the archive.

pub(super) mod archive;
pub(super) mod budgets;
pub(super) mod compaction;
pub(super) mod export;
pub(super) mod indexes;
pub(super) mod log_format;
pub(super) mod maintain;
mod plan;
mod retention;
mod survey;
pub(super) mod turns;
pub(super) mod warm_up;
