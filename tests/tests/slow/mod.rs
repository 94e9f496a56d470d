//! Outside calls that are slow or hang: on the leader, on a follower and on all members.

mod bulk_writes;
mod cold;
pub(crate) mod delays;
mod directory;
pub(crate) mod disks;
mod idle_workers;
pub(crate) mod impatient;
mod leaders;
mod progress;
mod resolver;
mod side_files;
mod stops;
mod workers;
