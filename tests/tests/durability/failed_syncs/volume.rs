//! ext4 on a block device whose writes can fail, and that can lose power.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kvd_tests::{kit, leave_out, once_per_run, repository, text, until};
use tempfile::TempDir;

const VOLUME_BYTES: u64 = 1 << 30;

/// Only the thread that has created it can use it, and the processes that this thread starts.
pub(super) struct Volume {
    server: Child,
    temp: TempDir,
}

impl Volume {
    /// `None` if this machine cannot mount one.
    pub(super) fn new() -> Option<Self> {
        let needs = [
            "/dev/fuse",
            "/dev/loop-control",
            "/usr/include/fuse3/fuse.h",
        ];
        if !needs.iter().all(|path| Path::new(path).exists()) || !enter_own_mounts() {
            let reason = "it needs root, loop devices, FUSE and libfuse3-dev";
            leave_out("a block device that fails", reason);
            return None;
        }
        let temp = tempfile::tempdir().unwrap();
        let [image, fuse, data] = ["image", "fuse", "data"].map(|name| temp.path().join(name));
        File::create(&image).unwrap().set_len(VOLUME_BYTES).unwrap();
        fs::create_dir(&fuse).unwrap();
        fs::create_dir(data).unwrap();
        let options = "assume_storage_prezeroed=1";
        run(&["mkfs.ext4", "-q", "-E", options, text(&image)]);
        let server = Command::new(server())
            .args([&image, &fuse, &temp.path().join("pattern")])
            .spawn()
            .unwrap();
        let volume = Volume { server, temp };
        until("the device is there", || fuse.join("image").exists());
        volume.mount();
        Some(volume)
    }

    /// The root of its file system.
    pub(super) fn root(&self) -> PathBuf {
        self.temp.path().join("data")
    }

    /// A folder that is not on it.
    pub(super) fn outside(&self) -> &Path {
        self.temp.path()
    }

    /// Fails the writes that contain `pattern`, so that the file system's own blocks are still written.
    pub(super) fn fail_writes_of(&self, pattern: &[u8]) {
        let partial = self.outside().join("partial");
        fs::write(&partial, pattern).unwrap();
        fs::rename(partial, self.outside().join("pattern")).unwrap();
    }

    pub(super) fn recover(&self) {
        fs::remove_file(self.outside().join("pattern")).unwrap();
    }

    /// Discards the page cache without writing it. No process may have a file open.
    pub(super) fn lose_power(&self) {
        self.fail_writes_of(b"");
        // Another thread's child has a copy of each descriptor until it calls exec.
        until("the volume is unmounted", || {
            succeeds(&["umount", text(&self.root())])
        });
        self.recover();
        self.mount();
    }

    fn mount(&self) {
        let device = self.outside().join("fuse/image");
        run(&["mount", "-o", "loop", text(&device), text(&self.root())]);
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        for mount in [self.root(), self.outside().join("fuse")] {
            succeeds(&["umount", "--lazy", text(&mount)]);
        }
        drop(self.server.kill());
        drop(self.server.wait());
    }
}

/// Gives this thread its own mount namespace. Another test's namespace can then hold no copy of the
/// mount, which would keep its cache alive.
pub(in crate::durability) fn enter_own_mounts() -> bool {
    #[expect(unsafe_code, reason = "the standard library lacks the call")]
    // SAFETY: the call takes no memory, and leaves the table of descriptors shared.
    let result = unsafe { libc::unshare(libc::CLONE_NEWNS) };
    result == 0 && succeeds(&["mount", "--make-rprivate", "/"])
}

fn server() -> PathBuf {
    let program = kit().join("failing_device");
    once_per_run("failing_device", || {
        let source = repository().join("tests/tests/durability/failed_syncs/device.c");
        let partial = program.with_extension("partial");
        let (source, output) = (text(&source), text(&partial));
        run(&[
            "cc",
            "-I/usr/include/fuse3",
            "-o",
            output,
            source,
            "-lfuse3",
        ]);
        fs::rename(&partial, &program).unwrap();
    });
    program
}

fn succeeds(command: &[&str]) -> bool {
    let status = Command::new(command[0]).args(&command[1..]).status();
    status.is_ok_and(|status| status.success())
}

fn run(command: &[&str]) {
    assert!(succeeds(command), "{command:?}");
}
