//! Simulated power loss: a node is killed, and its files are rolled back to their last sync.
//!
//! `preload/lose_unsynced.c` records each completed sync. The log, the identity file and the
//! snapshots are truncated to their synced length, and unsynced writes into preallocated space lose
//! random sectors. A file that was never synced is removed, as is any directory entry created after
//! its parent's last sync.
//!
//! Removals, renames and other overwrites are not undone. Engines overwrite their files in place,
//! so those stay as the kill left them. The memory engine has no files, which shows that the log
//! and the snapshots suffice.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kvd::resp::Reply;
use kvd_tests::{Client, Node, StopAtEnd, rounds, shared, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::preload::preload;

const WRITERS: u64 = 4;

/// The durable state of the disk, according to the sync notes.
#[derive(Default)]
pub(crate) struct Disk {
    /// Each file's state at its last completed sync.
    synced: HashMap<PathBuf, Synced>,
    /// Files whose directory entries were synced.
    named: HashSet<PathBuf>,
    /// No sector of the unsynced data survives.
    keeps_no_sector: bool,
}

#[derive(Clone, Copy)]
struct Synced {
    length: usize,
    /// After this there were zeros only.
    used: usize,
}

impl Synced {
    fn of(bytes: &[u8]) -> Self {
        let last = bytes.iter().rposition(|byte| *byte != 0);
        Synced {
            length: bytes.len(),
            used: last.map_or(0, |last| last + 1),
        }
    }
}

impl Disk {
    /// Reads the notes of all runs. Later notes override earlier ones.
    pub(crate) fn read(notes: &Path) -> Self {
        let mut disk = Disk::default();
        for line in fs::read_to_string(notes).unwrap_or_default().lines() {
            let (kind, rest) = line.split_once(' ').expect("a note has a kind");
            match kind {
                "S" => {
                    let mut parts = rest.splitn(3, ' ');
                    let mut number = || parts.next()?.parse().ok();
                    let (length, used) = (number(), number());
                    let synced = length
                        .zip(used)
                        .map(|(length, used)| Synced { length, used });
                    let path = parts.next().expect("a note has a path");
                    disk.synced
                        .insert(path.into(), synced.expect("a note has numbers"));
                }
                "N" => {
                    disk.named.insert(rest.into());
                }
                other => panic!("a note of unknown kind {other}"),
            }
        }
        disk
    }

    /// Notes that everything under `dir` is on the disk, as after a power loss.
    pub(crate) fn note_all(notes: &Path, dir: &Path) {
        let (mut lines, mut dirs) = (String::new(), vec![dir.to_owned()]);
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                lines += &format!("N {}\n", path.display());
                if path.is_dir() {
                    dirs.push(path);
                } else if !replaced_as_a_whole(&path) {
                    let Synced { length, used } = Synced::of(&fs::read(&path).unwrap());
                    lines += &format!("S {length} {used} {}\n", path.display());
                }
            }
        }
        fs::write(notes, lines).unwrap();
    }

    /// A disk that keeps none of its unsynced sectors. A log then ends at its last true sync, and does
    /// not show that later syncs were skipped.
    pub(crate) fn keeping_no_sector(self) -> Self {
        Disk {
            keeps_no_sector: true,
            ..self
        }
    }

    /// Discards the unsynced data of the files under `dir`, and returns how many bytes were lost.
    pub(crate) fn lose(&self, dir: &Path, engine: &Path) -> u64 {
        let mut lost = 0;
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path == engine {
                continue;
            }
            if path.is_dir() {
                if !self.named.contains(&path) {
                    fs::remove_dir_all(&path).unwrap();
                    continue;
                }
                lost += self.lose(&path, engine);
                continue;
            }
            let contents = fs::read(&path).unwrap();
            let now = Synced::of(&contents);
            let keep = match self.synced.get(&path) {
                _ if !self.named.contains(&path) => None,
                // The file was synced under its temporary name before the rename.
                None if replaced_as_a_whole(&path) => continue,
                synced => synced.copied(),
            };
            let Some(keep) = keep else {
                fs::remove_file(&path).unwrap();
                lost += now.length as u64;
                continue;
            };
            lost += now.used.saturating_sub(keep.used) as u64;
            // Modify the file in place, since the disk may be full.
            let file = File::options().write(true).open(&path).unwrap();
            if keep.length < now.length {
                file.set_len(keep.length as u64).unwrap();
            }
            let unsynced = keep.used..now.used.min(keep.length);
            // Without flush marks the log writes no long flush over zeros, so that is lost whole.
            let is_appended = !contents.starts_with(b"kvdF") && unsynced.len() > 16 << 10;
            let parts = if self.keeps_no_sector || is_appended {
                vec![unsynced]
            } else {
                lost_sectors(unsynced)
            };
            for part in parts {
                file.write_all_at(&vec![0; part.len()], part.start as u64)
                    .unwrap();
            }
        }
        lost
    }
}

/// The lost ranges of an unsynced write over preallocated zeros: any of its sectors.
fn lost_sectors(unsynced: Range<usize>) -> Vec<Range<usize>> {
    let mut random = StdRng::seed_from_u64(unsynced.end as u64);
    let (mut from, mut parts) = (unsynced.start, Vec::new());
    while from < unsynced.end {
        let to = unsynced.end.min((from / 512 + 1) * 512);
        if random.next_u64().is_multiple_of(2) {
            parts.push(from..to);
        }
        from = to;
    }
    parts
}

/// Whether the file is replaced atomically: written under another name, synced, and renamed.
fn replaced_as_a_whole(path: &Path) -> bool {
    let name = path.file_name().unwrap().to_string_lossy();
    name == "NODE" || name == "FORMAT" || name.ends_with(".snap")
}

/// The value of `key:N`. Every fourth one has a size that is stored in another way: in its record, in
/// a page, in a page with a tail, or in several pages, with and without a place in deltas.
fn value_of(key: &str) -> String {
    const SIZES: [usize; 7] = [1200, 1201, 4266, 16_256, 17_000, 25_000, 100_000];
    let number: usize = key.trim_start_matches("key:").parse().unwrap();
    if !number.is_multiple_of(4) {
        return key.to_owned();
    }
    key.chars()
        .cycle()
        .take(SIZES[number % SIZES.len()])
        .collect()
}

/// The acknowledged writes.
#[derive(Default)]
struct Acknowledged {
    keys: Mutex<Vec<String>>,
    next: AtomicU64,
}

impl Acknowledged {
    fn write(&self, addr: &str, stop: &AtomicBool) {
        let Ok(mut client) = Client::connect(addr) else {
            return;
        };
        while !stop.load(Ordering::Relaxed) {
            let key = format!("key:{}", self.next.fetch_add(1, Ordering::Relaxed));
            match client.try_call(&["SET", &key, &value_of(&key)]) {
                Ok(Reply::Ok) => self.keys.lock().unwrap().push(key),
                // The write was not acknowledged.
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }

    fn count(&self) -> usize {
        self.keys.lock().unwrap().len()
    }

    /// The number of acknowledged writes that the node lacks.
    fn missing(&self, node: &Node) -> usize {
        let mut client = node.client();
        let keys = self.keys.lock().unwrap();
        let absent = |key: &&String| client.call(&["GET", key]) != Reply::bulk(value_of(key));
        keys.iter().filter(absent).count()
    }
}

/// Kills the node in the middle of writes.
fn kill_while_writing(node: &mut Node, acknowledged: &Acknowledged) {
    let (addr, stop) = (node.addr(), AtomicBool::new(false));
    let enough = acknowledged.count() + 100;
    std::thread::scope(|scope| {
        let _stop = StopAtEnd(&stop);
        for _ in 0..WRITERS {
            scope.spawn(|| acknowledged.write(&addr, &stop));
        }
        until("writes are acknowledged", || acknowledged.count() >= enough);
        node.kill();
    });
}

struct Powered {
    node: Node,
    notes: PathBuf,
    engine: PathBuf,
}

fn powered(root: &Path, backend: &str) -> Powered {
    let root = root.canonicalize().unwrap();
    let mut node = Node::new(&root, "node", backend);
    let (notes, dir) = (root.join("notes"), node.dir.clone());
    node.set_env("LD_PRELOAD", preload("lose_unsynced").to_str());
    node.set_env("KVD_POWER_DIR", dir.to_str());
    node.set_env("KVD_POWER_NOTES", notes.to_str());
    let engine = dir.join("groups/0/engine");
    Powered {
        node,
        notes,
        engine,
    }
}

fn acknowledged_writes_survive(backend: &str) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut powered = powered(temp.path(), backend);
    let acknowledged = Acknowledged::default();
    for round in 0..rounds(2, 10) {
        powered.node.start();
        assert_eq!(
            acknowledged.missing(&powered.node),
            0,
            "after {round} losses of power"
        );
        kill_while_writing(&mut powered.node, &acknowledged);
        Disk::read(&powered.notes).lose(&powered.node.dir, &powered.engine);
    }
    powered.node.start();
    assert_eq!(acknowledged.missing(&powered.node), 0);
}

#[test]
fn acknowledged_writes_survive_a_loss_of_power_on_redb() {
    acknowledged_writes_survive("redb");
}

#[test]
fn acknowledged_writes_survive_a_loss_of_power_on_sled() {
    acknowledged_writes_survive("sled");
}

#[test]
fn acknowledged_writes_survive_a_loss_of_power_on_fjall() {
    acknowledged_writes_survive("fjall");
}

/// Only the log holds the data here, so it alone must restore it.
#[test]
fn acknowledged_writes_survive_a_loss_of_power_on_a_volatile_engine() {
    acknowledged_writes_survive("memory");
}

/// Shows that the tests above can fail: a disk that skips its syncs loses writes.
#[test]
fn ignored_syncs_are_detected_as_lost_writes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut powered = powered(temp.path(), "memory");
    let acknowledged = Acknowledged::default();
    powered.node.start();
    kill_while_writing(&mut powered.node, &acknowledged);
    Disk::read(&powered.notes).lose(&powered.node.dir, &powered.engine);
    powered.node.set_env("KVD_POWER_LIE", Some("1"));
    powered.node.start();
    assert_eq!(acknowledged.missing(&powered.node), 0);
    kill_while_writing(&mut powered.node, &acknowledged);
    let disk = Disk::read(&powered.notes).keeping_no_sector();
    let lost = disk.lose(&powered.node.dir, &powered.engine);
    assert!(lost > 0, "nothing was unsynced");
    powered.node.set_env("KVD_POWER_LIE", None);
    powered.node.start();
    assert!(
        acknowledged.missing(&powered.node) > 0,
        "writes that were never synced survived"
    );
}
