//! Disk faults: I/O errors, full disks, power loss and corruption.

use std::collections::BTreeMap;
use std::fs;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvd::exit;
use kvd_tests::{free_bytes, until};
use rand::Rng as _;
use rand::rngs::StdRng;

use super::cluster::Cluster;
use crate::durability::power::Disk;

/// The size of a member's disk, if it has its own.
const DISK_BYTES: u64 = 128 << 20;

/// Below this much free space, commands that grow the data are refused.
pub(super) const FLOOR_BYTES: u64 = 16 << 20;

/// A disk fault, in the syntax of `preload/fail_io.c`.
pub(super) struct Armed {
    once: bool,
    /// The process that had finished its start when the fault was injected.
    started_pid: Option<u32>,
    /// The one-shot sync failure has fired in that process. A start may survive one, because it takes
    /// the failure for that of an earlier process, and compares the file with the disk.
    pub(super) has_failed: bool,
}

/// A record's position in its file.
struct Record {
    offset: u64,
    bytes: u64,
    /// It may be the only record of the purge that deleted the files before.
    purges: bool,
}

/// A kind of log corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    /// One flipped bit before the tail.
    Flip,
    /// A file is missing, or is truncated and not the last.
    Hole,
    /// The end of the last file is missing.
    Tail,
}

impl Cluster<'_> {
    /// Injects a fault into a member's disk.
    pub(super) fn arm(&mut self, n: usize, what: &str) {
        let started_pid = self.started_pid(n);
        // Replace the file atomically, since the node may read it at any time.
        let (file, new) = (self.beside(n, "fails"), self.beside(n, "fails-new"));
        fs::write(&new, what).unwrap();
        fs::rename(&new, &file).unwrap();
        let state = &mut self.states[n];
        state.fallible = true;
        state.armed = Some(Armed {
            once: what.starts_with("sync-once"),
            started_pid,
            has_failed: false,
        });
    }

    /// A member's process, if it has finished its start. A paused one would answer no request.
    fn started_pid(&self, n: usize) -> Option<u32> {
        let pid = self.nodes[n].pid()?;
        let log = self.nodes[n].log();
        let (_, since_start) = log.rsplit_once(&format!(" pid={pid} "))?;
        since_start
            .contains("Ready to accept connections")
            .then_some(pid)
    }

    /// Whether the one-shot sync failure has fired.
    fn has_fired(&self, n: usize) -> bool {
        let armed = self.states[n].armed.as_ref();
        armed.is_some_and(|armed| armed.once) && !self.beside(n, "fails").exists()
    }

    /// Clears a fired one-shot fault after its process has exited.
    pub(super) fn forget_what_fired(&mut self, n: usize) {
        if self.has_fired(n) {
            self.states[n].armed = None;
            self.happened("syncs that failed once");
        }
    }

    /// Clears a member's disk fault and frees its space.
    pub(super) fn mend_disk(&mut self, n: usize) {
        self.end_delay(n);
        // Removing the file disarms the fault, including a one-shot that has not fired.
        let is_unfired = fs::remove_file(self.beside(n, "fails")).is_ok();
        let pid = self.nodes[n].pid();
        let armed = &mut self.states[n].armed;
        match armed {
            Some(armed) if armed.once && pid.is_some() && !is_unfired => {
                armed.has_failed = armed.started_pid == pid;
            }
            _ => *armed = None,
        }
        if let Some(filler) = self.states[n].filler.take() {
            fs::remove_file(filler).unwrap();
        }
    }

    /// Fills a member's disk until `left` bytes are free. Returns whether it has its own disk.
    pub(super) fn fill_disk(&mut self, n: usize, left: u64) -> bool {
        if self.mounts.is_empty() || self.states[n].filler.is_some() {
            return false;
        }
        let disk = self.nodes[n].dir.parent().unwrap();
        let filler = disk.join("filler");
        let file = File::create(&filler).unwrap();
        let taken = free_bytes(disk).saturating_sub(left);
        if taken > 0 {
            // The node may use space meanwhile, so the allocation can fail.
            let flags = rustix::fs::FallocateFlags::empty();
            let _ = rustix::fs::fallocate(&file, flags, 0, taken);
        }
        self.states[n].filler = Some(filler);
        self.states[n].fallible = true;
        true
    }

    /// Simulates a power loss, which discards the member's unsynced data.
    pub(super) fn lose_power(&mut self, n: usize) {
        self.lose_power_on(n, |disk| disk);
    }

    /// Loses the power of a member whose disk behaves as `adjust` makes it.
    pub(super) fn lose_power_on(&mut self, n: usize, adjust: fn(Disk) -> Disk) {
        self.kill(n);
        let dir = &self.nodes[n].dir;
        // A wiped member may not have restarted yet.
        if !dir.exists() {
            return;
        }
        let notes = self.beside(n, "notes");
        let lost = adjust(Disk::read(&notes)).lose(dir, &dir.join("groups/0/engine"));
        Disk::note_all(&notes, dir);
        let mut report = self.report.lock().unwrap();
        report.happened("bytes lost in power losses", lost);
    }

    /// The files of a member's log, in order.
    fn chunks(&self, n: usize) -> Vec<PathBuf> {
        let chunks = fs::read_dir(self.nodes[n].dir.join("groups/0/log/chunks"));
        let chunks = chunks
            .into_iter()
            .flatten()
            .map(|chunk| chunk.unwrap().path());
        let mut chunks: Vec<PathBuf> = chunks
            .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
            .collect();
        chunks.sort();
        chunks
    }

    /// All records of a stopped member's log, as `kvd log inspect` lists them.
    fn inspect(&self, n: usize) -> Vec<serde_json::Value> {
        let dir = self.nodes[n].dir.to_str().unwrap();
        let printed = kvd_tests::kvd(&["log", "inspect", "--json", dir]).stdout;
        let printed = String::from_utf8(printed).unwrap();
        let records = printed.lines().map(serde_json::from_str);
        records.collect::<Result<_, _>>().unwrap()
    }

    /// The records in the last file of a stopped member's log.
    fn records(&self, n: usize) -> Vec<Record> {
        let last = self.chunks(n).pop();
        let mut records = Vec::new();
        for record in self.inspect(n) {
            if record["file"].as_str() == last.as_deref().and_then(Path::to_str) {
                let number = |name: &str| record[name].as_u64().unwrap();
                records.push(Record {
                    offset: number("offset"),
                    bytes: number("bytes"),
                    purges: record["kind"] == "purged" || record["kind"] == "state",
                });
            }
        }
        records
    }

    /// The file with the first entry of a stopped member's log that is not purged. The files before
    /// it may be deleted at any time.
    fn first_needed(&self, n: usize) -> Option<PathBuf> {
        let mut live = BTreeMap::new();
        for record in self.inspect(n) {
            let number = |name: &str| record[name].as_u64().unwrap();
            match record["kind"].as_str().unwrap() {
                "entry" => drop(live.insert(number("index"), record["file"].clone())),
                "dropped" => drop(live.split_off(&(number("behind") + 1))),
                "purged" => live = live.split_off(&(number("upto") + 1)),
                _ => {}
            }
        }
        let (_, file) = live.pop_first()?;
        file.as_str().map(PathBuf::from)
    }

    /// Simulates a kill during a write: leaves a torn record at the end of the log, which the next
    /// start truncates.
    pub(super) fn tear_log(&mut self, n: usize, random: &mut StdRng) -> bool {
        if self.states[n].damaged {
            return false;
        }
        self.kill(n);
        let records = self.records(n);
        let (Some(last), false) = (self.chunks(n).pop(), records.is_empty()) else {
            return false;
        };
        let bytes = fs::read(&last).unwrap();
        // Append a prefix of a real record.
        let record = &records[random.next_u64() as usize % records.len()];
        let part = 1 + random.next_u64() % (record.bytes - 1);
        let begin = record.offset as usize;
        let (part, rest) = bytes[begin..begin + record.bytes as usize].split_at(part as usize);
        // Otherwise the result would look like a complete record, or like none.
        let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
        if is_zero(part) || is_zero(rest) {
            return false;
        }
        let end = records.last().map_or(0, |last| last.offset + last.bytes);
        // Writing to the log needs free space.
        self.mend_disk(n);
        let file = File::options().write(true).open(last).unwrap();
        file.write_all_at(part, end).unwrap();
        file.sync_all().unwrap();
        self.happened("torn tails made");
        self.answer_after_start(n);
        true
    }

    /// Starts a member with a healthy disk.
    fn answer_after_start(&mut self, n: usize) {
        self.mend_disk(n);
        self.states[n].armed = None;
        self.nodes[n].start();
        self.states[n].fallible = false;
    }

    /// Corrupts a stopped member's log. The member must refuse to start, and is then replaced,
    /// since it may have lost entries. Only one is corrupted at a time, so the others keep the
    /// acknowledged writes.
    pub(super) fn damage(&mut self, n: usize, how: Damage, random: &mut StdRng) -> bool {
        if self.change.is_some() || self.nodes[n].pid().is_none() {
            return false;
        }
        self.kill(n);
        self.mend_disk(n);
        let chunks = self.chunks(n);
        let hurt = match how {
            Damage::Flip => flip(&chunks, random),
            Damage::Hole => hole(&chunks, self.first_needed(n), random),
            Damage::Tail => cut_tail(chunks.last(), self.records(n).last(), random),
        };
        let Some(hurt) = hurt else {
            // Its log is too short for this fault.
            return false;
        };
        self.states[n].armed = None;
        let dir = self.nodes[n].dir.to_str().unwrap().to_owned();
        let verified = kvd_tests::kvd(&["log", "verify", &dir]).status.code();
        if how == Damage::Tail {
            // This looks like a torn write, which a start would accept, so do not start the node.
            assert_eq!(verified, Some(exit::TORN), "log verify after {hurt}");
        } else {
            assert_eq!(verified, Some(exit::CONFIG), "log verify after {hurt}");
            self.nodes[n].spawn();
            until("the damage is seen", || self.nodes[n].exited().is_some());
            let code = self.nodes[n].exited().unwrap().code();
            assert_eq!(code, Some(exit::CONFIG), "a start after {hurt}");
            self.nodes[n].kill();
            self.happened("refused to start on a damaged log");
        }
        self.states[n].damaged = true;
        self.begin_change(n);
        true
    }
}

/// Flips a bit in the first half of the longest file. Near the end, corruption is indistinguishable
/// from a torn write.
fn flip(chunks: &[PathBuf], random: &mut StdRng) -> Option<String> {
    let length = |path: &&PathBuf| fs::metadata(path).unwrap().len();
    let file = chunks.iter().max_by_key(length)?;
    let mut bytes = fs::read(file).unwrap();
    // Zeros may follow its records.
    let used = 1 + bytes.iter().rposition(|byte| *byte != 0)?;
    if used < 4096 {
        return None;
    }
    let at = random.next_u64() as usize % (used / 2);
    bytes[at] ^= 1 << (random.next_u64() % 8);
    fs::write(file, bytes).unwrap();
    Some(format!("a flip in byte {at} of {}", file.display()))
}

/// Removes a file, or truncates one that is not the last.
fn hole(chunks: &[PathBuf], first_needed: Option<PathBuf>, random: &mut StdRng) -> Option<String> {
    let at = random.next_u64() as usize % chunks.len().max(1);
    let file = chunks.get(at)?;
    let is_last = at + 1 == chunks.len();
    // A log that lacks only its last file looks like a valid older log.
    if is_last && at > 0 {
        return None;
    }
    let bytes = fs::metadata(file).unwrap().len();
    // A log is whole without a first file that holds only purged entries.
    let is_obsolete = at == 0 && first_needed.as_ref() != Some(file);
    if is_last || random.next_u64().is_multiple_of(2) && !is_obsolete {
        fs::remove_file(file).unwrap();
        return Some(format!("the removal of {}, {bytes} bytes", file.display()));
    }
    let keep = random.next_u64() % bytes;
    cut(file, keep);
    Some(format!(
        "a cut of {} from {bytes} to {keep} bytes",
        file.display()
    ))
}

/// Truncates the last file in the middle of its last record.
fn cut_tail(file: Option<&PathBuf>, last: Option<&Record>, random: &mut StdRng) -> Option<String> {
    // Without its purge record, a log has lost more than its tail.
    let (file, last) = (file?, last.filter(|last| !last.purges)?);
    let keep = last.offset + 1 + random.next_u64() % (last.bytes - 1);
    let kept = &fs::read(file).unwrap()[last.offset as usize..keep as usize];
    if kept.iter().all(|byte| *byte == 0) {
        // That would look like a valid log that ends one record earlier.
        return None;
    }
    cut(file, keep);
    Some(format!("a cut of {} to {keep} bytes", file.display()))
}

fn cut(file: &Path, keep: u64) {
    let file = File::options().write(true).open(file).unwrap();
    file.set_len(keep).unwrap();
}

/// A small in-memory file system that can fill up, if the machine allows mounts.
pub(super) struct Mount(PathBuf);

impl Mount {
    /// Whether this user may mount anything here.
    pub(super) fn is_possible() -> bool {
        let temp = tempfile::tempdir().unwrap();
        Self::over(temp.path()).is_some()
    }

    pub(super) fn over(dir: &Path) -> Option<Self> {
        let size = format!("size={DISK_BYTES}");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "kvd-chaos"])
            .arg(dir)
            .output();
        match mounted {
            Ok(output) if output.status.success() => Some(Mount(dir.to_owned())),
            _ => None,
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // If this fails, removing the parent directory reports it.
        drop(Command::new("umount").arg(&self.0).status());
    }
}
