//! Background work: checkpoints, log purges, compaction, disk space and exports.

pub(super) mod budgets;
pub(super) mod compaction;
pub(super) mod disk;
pub(super) mod export;
pub(super) mod maintain;
