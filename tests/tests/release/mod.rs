//! The data that released versions wrote still opens.

mod archive;
mod backup_set;
mod fixtures;
mod level_10;
mod level_11;
mod level_12;
mod level_13;
mod level_4;
mod level_9;
mod shards;
mod skipped_membership;
mod volumes;
