//! The ballast file: space that is set aside, and released when the disk is almost out of it.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

const NAME: &str = "BALLAST";
const BYTES_MAX: u64 = 8 << 20;

/// Creates or deletes the ballast in `dir`, according to the free space.
pub(super) fn adjust(dir: &Path, free: u64, floor: u64) {
    let path = dir.join(NAME);
    let bytes = (floor / 4).min(BYTES_MAX);
    let result = match path.exists() {
        true if free < floor / 4 => {
            tracing::warn!(bytes, "releasing the ballast file");
            fs::remove_file(&path)
        }
        false if bytes > 0 && free > floor.saturating_add(2 * bytes) => {
            create(&path, bytes).inspect_err(|_| drop(fs::remove_file(&path)))
        }
        _ => Ok(()),
    };
    if let Err(error) = result {
        tracing::debug!(%error, "cannot adjust the ballast file");
    }
}

fn create(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    if fallocate(&file, FallocateFlags::empty(), 0, bytes).is_err() {
        // Not every file system or sandbox offers the call.
        io::copy(&mut io::repeat(0).take(bytes), &mut file)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballast_is_created_and_released_with_free_space() {
        let temp = tempfile::tempdir().unwrap();
        for (free, bytes) in [
            (1 << 21, Some(1 << 18)),
            (1 << 17, None),
            (1 << 20, None),
            (1 << 21, Some(1 << 18)),
        ] {
            adjust(temp.path(), free, 1 << 20);
            assert_eq!(
                fs::metadata(temp.path().join(NAME))
                    .ok()
                    .map(|meta| meta.len()),
                bytes
            );
        }
    }
}
