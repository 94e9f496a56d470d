//! The space that files can take on a volume.

use std::io;
use std::path::Path;

use kvd_plugin_api::space::{self, Volume};

use super::memory::{MemoryLimits, free_memory};

/// The type of a tmpfs in `statfs`.
const TMPFS_MAGIC: u32 = 0x0102_1994;

pub(crate) fn is_in_memory(dir: &Path) -> bool {
    rustix::fs::statfs(dir).is_ok_and(|stat| u32::try_from(stat.f_type) == Ok(TMPFS_MAGIC))
}

/// Measures the volume of `dir`. Files on a tmpfs are memory, so they also have the process's limit.
///
/// # Errors
///
/// The volume cannot be measured, or reports no size.
pub(crate) fn usable_space(dir: &Path) -> io::Result<Volume> {
    let mut volume = space::volume(dir)?;
    if is_in_memory(dir) {
        let limit = MemoryLimits::current().cgroup;
        let free = free_memory(|| space::allocated_bytes(dir));
        volume.total_bytes = volume.total_bytes.min(limit.unwrap_or(u64::MAX));
        volume.free_bytes = volume.free_bytes.min(free.unwrap_or(u64::MAX));
    }
    Ok(volume)
}
