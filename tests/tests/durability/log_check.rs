//! A start and every offline tool agree on whether a log is damaged.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use kvd::exit;
use kvd::keyspace::Limits;
use kvd::offline::scan_log;
use kvd::raft::entry::{self, FEATURE_LEVEL, GroupBuilder, Rule, Stamp};
use kvd::raft::log::{self, Body, Contents, FileJournal, Journal as _, JournalState};
use kvd::raft::{LogId, Proposal, Vote, log_id};
use kvd::resp::Reply;
use kvd_tests::{Node, done, refused, shared, text, until};
use openraft::EntryPayload;
use tempfile::TempDir;

/// A stopped node whose engine and log end with entry `applied`.
struct Stopped {
    node: Node,
    applied: LogId,
    temp: TempDir,
}

impl Stopped {
    fn new(backend: &str) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let mut node = Node::new(temp.path(), "node0", backend);
        node.start();
        // A purge of this much closes the chunk.
        let set = node.client().call(&["SET", "early", &"v".repeat(2 << 20)]);
        assert_eq!(set, Reply::Ok);
        assert_eq!(node.terminate(), Some(exit::OK));
        let (_, scan) = scan_log(&node.dir, &mut |_| {}).unwrap();
        Stopped {
            node,
            applied: scan.state.last.unwrap(),
            temp,
        }
    }

    /// With `applied` as N: the log is purged up to N, its first chunk ends with N+1, and its second
    /// holds N+2 and N+3. Each of them sets `key:1` and so on, and the engine has none.
    fn rotated() -> Self {
        let stopped = Self::new("redb");
        stopped.change_log(|journal| {
            journal.append(stopped.after(1), set("key:1")).unwrap();
            journal.purge(stopped.applied).unwrap();
            journal.append(stopped.after(2), set("key:2")).unwrap();
            journal.append(stopped.after(3), set("key:3")).unwrap();
            journal.save_committed(stopped.after(3)).unwrap();
        });
        assert_eq!(stopped.chunks().len(), 2);
        stopped
    }

    fn after(&self, entries: u64) -> LogId {
        log_id(self.applied.leader_id.term, self.applied.index + entries)
    }

    fn dir(&self) -> &str {
        text(&self.node.dir)
    }

    fn log(&self) -> PathBuf {
        self.node.dir.join("groups/0/log")
    }

    fn change_log(&self, change: impl FnOnce(&mut FileJournal)) {
        let mut journal = FileJournal::open(&self.log().join("chunks")).unwrap();
        change(&mut journal);
        let (done, wait) = mpsc::channel();
        let done = Box::new(move |result| done.send(result).unwrap());
        journal.flush(done).unwrap();
        wait.recv().unwrap().unwrap();
    }

    fn chunks(&self) -> Vec<PathBuf> {
        let files = fs::read_dir(self.log().join("chunks")).unwrap();
        let mut files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "wal"));
        files.sort();
        files
    }

    /// Flips a bit in the value that an entry sets `key` to.
    fn corrupt(&self, key: &str) {
        let value = value_of(key);
        edit(self.chunks().last().unwrap(), |bytes| {
            let mut windows = bytes.windows(value.len());
            let at = windows.position(|bytes| bytes == value.as_bytes()).unwrap();
            bytes[at] ^= 1;
        });
    }

    fn start_is_refused(&mut self, reason: &str) {
        let before = self.node.log().len();
        self.node.spawn();
        until("the node exits or serves", || {
            self.node.exited().is_some() || self.node.log()[before..].contains("Ready to accept")
        });
        let code = self.node.exited().and_then(|status| status.code());
        assert_eq!(code, Some(exit::CONFIG), "a start with: {reason}");
        assert!(self.node.log()[before..].contains(reason), "{reason}");
        self.node.kill();
    }

    /// A start and the tools that apply or copy the log fail, and leave it as it is.
    fn use_is_refused(&mut self, reason: &str) {
        let contents = |files: Vec<PathBuf>| files.into_iter().map(|file| fs::read(file).unwrap());
        let before: Vec<_> = contents(self.chunks()).collect();
        let (dir, new) = (self.dir(), self.temp.path().join("new"));
        for args in [
            &["recover", "--force-new-cluster", dir][..],
            &["snapshot", "save", text(&new), "--from", dir],
            &["data", "compact", dir],
        ] {
            refused(args, exit::CONFIG, reason);
        }
        let migrate = ["backend", "migrate", "--backend", "fjall", "--from", dir];
        let migrate = [&migrate[..], &["--to", text(&new)]].concat();
        refused(&migrate, exit::CONFIG, reason);
        assert!(!new.exists());
        self.start_is_refused(reason);
        assert!(contents(self.chunks()).eq(before));
    }

    fn everything_is_refused(&mut self, reason: &str) {
        let dir = self.dir();
        for args in [
            &["log", "verify", dir][..],
            &["log", "inspect", dir],
            &["log", "inspect", "--json", dir],
            &["log", "repair", "--drop-tail", dir],
            &["data", "verify", dir],
        ] {
            refused(args, exit::CONFIG, reason);
        }
        self.use_is_refused(reason);
    }

    fn drop_from<'a>(&'a self, index: &'a str) -> [&'a str; 6] {
        let accept = "--accept-data-loss";
        ["log", "repair", "--drop-from", index, accept, self.dir()]
    }

    /// Forces a new cluster that must end with `last`, and returns its keys.
    fn recover(&mut self, last: LogId) -> Vec<String> {
        let said = done(&["recover", "--force-new-cluster", self.dir()]);
        let expected = format!("with data up to entry {}\n", last.index);
        assert!(said.contains(&expected), "{said}");
        self.keys()
    }

    fn keys(&mut self) -> Vec<String> {
        self.node.start();
        let mut client = self.node.client();
        let mut keys = ["early", "key:1", "key:2", "key:3"]
            .map(String::from)
            .to_vec();
        keys.retain(|key| client.call(&["EXISTS", key]) == Reply::Int(1));
        assert_eq!(self.node.terminate(), Some(exit::OK));
        keys
    }
}

fn value_of(key: &str) -> String {
    format!("the value of {key}")
}

/// The payload of an entry that sets `key`.
fn set(key: &str) -> Body {
    let mut group = GroupBuilder::new(Rule::Each);
    group.command(&["SET", key, &value_of(key)]);
    let stamp = Stamp {
        level: FEATURE_LEVEL,
        time_ms: 1,
        seed: 1,
        limits: Limits::default(),
    };
    let proposal = Proposal::new(entry::encode(stamp, &[group.finish()]));
    Body::of(&EntryPayload::Normal(proposal))
}

fn edit(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes);
    fs::write(file, bytes).unwrap();
}

#[test]
fn a_lost_first_chunk_is_refused_with_the_missing_entry_and_can_be_repaired() {
    let _shared = shared();
    let mut stopped = Stopped::rotated();
    done(&["data", "verify", stopped.dir()]);
    fs::remove_file(&stopped.chunks()[0]).unwrap();
    let missing = stopped.after(1).index;
    stopped.everything_is_refused(&format!("entry {missing} is missing"));

    let unreadable = format!("entry {missing} cannot be read");
    for too_late in [missing + 1, missing + 3] {
        let index = too_late.to_string();
        refused(&stopped.drop_from(&index), exit::CONFIG, &unreadable);
    }
    let said = done(&stopped.drop_from(&missing.to_string()));
    assert!(said.starts_with("3 entries were dropped"), "{said}");
    assert_eq!(stopped.recover(stopped.applied), ["early"]);
}

/// As a leader, the node could not send the entry to a follower.
#[test]
fn a_lost_first_chunk_is_refused_even_if_the_engine_has_its_entries() {
    let _shared = shared();
    let mut stopped = Stopped::rotated();
    assert_eq!(stopped.keys(), ["early", "key:1", "key:2", "key:3"]);
    fs::remove_file(&stopped.chunks()[0]).unwrap();
    stopped.everything_is_refused(&format!("entry {} is missing", stopped.after(1).index));
}

#[test]
fn a_lost_first_chunk_of_a_log_that_was_never_purged_is_refused() {
    let _shared = shared();
    let mut stopped = Stopped::new("redb");
    stopped.change_log(|journal| {
        // Four of these fill a chunk.
        for n in 1..=4 {
            let key = "k".repeat(2 << 20);
            journal.append(stopped.after(n), set(&key)).unwrap();
        }
    });
    // The first one has the format of an earlier feature level.
    assert_eq!(stopped.chunks().len(), 3);
    for chunk in &stopped.chunks()[..2] {
        fs::remove_file(chunk).unwrap();
    }
    let last = stopped.after(4).index;
    stopped.everything_is_refused(&format!("entry 0 is missing, as are those up to {last}"));
}

#[test]
fn a_short_or_lost_chunk_before_one_without_a_header_is_refused() {
    let _shared = shared();
    let mut stopped = Stopped::rotated();
    let chunks = stopped.chunks();
    edit(&chunks[0], |bytes| bytes.truncate(bytes.len() / 2));
    fs::write(&chunks[1], "").unwrap();
    stopped.everything_is_refused(text(&chunks[0]));
    fs::remove_file(&chunks[0]).unwrap();
    stopped.everything_is_refused("the file before it was lost");
}

#[test]
fn a_chunk_that_is_cut_between_records_is_refused_with_the_missing_entry() {
    let _shared = shared();
    let mut stopped = Stopped::rotated();
    let (missing, mut offset) = (stopped.after(1), 0);
    let scanned = scan_log(&stopped.node.dir, &mut |record| {
        if matches!(record.change, log::Change::Append(id, _) if id == missing) {
            offset = record.offset as usize;
        }
    });
    drop(scanned.unwrap());
    edit(&stopped.chunks()[0], |bytes| bytes.truncate(offset));
    stopped.everything_is_refused(&format!("entry {} is missing", missing.index));
}

#[test]
fn a_member_without_log_files_fails_verification() {
    let _shared = shared();
    let mut stopped = Stopped::new("redb");
    for chunk in stopped.chunks() {
        fs::remove_file(chunk).unwrap();
    }
    for tool in ["log", "data"] {
        refused(&[tool, "verify", stopped.dir()], exit::CONFIG, "lost");
    }
    stopped.start_is_refused("lost");
    assert_eq!(stopped.recover(stopped.applied), ["early"]);
}

#[test]
fn the_log_of_another_node_is_refused_and_a_lost_format_file_can_be_repaired() {
    let _shared = shared();
    let mut stopped = Stopped::rotated();
    let file = stopped.log().join("FORMAT");
    edit(&file, |bytes| {
        let mut format: serde_json::Value = serde_json::from_slice(bytes).unwrap();
        format["node"] = "0123456789abcdef".into();
        *bytes = format.to_string().into_bytes();
    });
    let foreign = "node is 0123456789abcdef, expected";
    stopped.everything_is_refused(foreign);
    let end = stopped.after(4).index.to_string();
    refused(&stopped.drop_from(&end), exit::CONFIG, foreign);

    fs::remove_file(&file).unwrap();
    stopped.everything_is_refused("it has files but no FORMAT");
    let said = done(&stopped.drop_from(&end));
    assert!(said.starts_with("0 entries were dropped"), "{said}");
    assert_eq!(stopped.recover(stopped.after(3)).len(), 4);
}

#[test]
fn a_corrupt_last_record_is_dropped_only_on_request() {
    let _shared = shared();
    let mut stopped = Stopped::new("redb");
    stopped.change_log(|journal| journal.append(stopped.after(1), set("key:1")).unwrap());
    stopped.corrupt("key:1");
    for tool in ["log", "data"] {
        let verify = [tool, "verify", stopped.dir()];
        refused(&verify, exit::TORN, "an unfinished record");
    }
    stopped.use_is_refused("--drop-tail");
    done(&["log", "repair", "--drop-tail", stopped.dir()]);
    assert_eq!(stopped.recover(stopped.applied), ["early"]);
}

#[test]
fn a_repair_does_not_take_a_purged_chunk_for_lost_if_the_purge_follows_the_damage() {
    let _shared = shared();
    let mut stopped = Stopped::rotated();
    assert_eq!(stopped.keys().len(), 4);
    let (_, scan) = scan_log(&stopped.node.dir, &mut |_| {}).unwrap();
    let (purged, last) = (stopped.after(1), scan.state.last.unwrap());
    let later = |n| log_id(last.leader_id.term, last.index + n);
    stopped.change_log(|journal| {
        journal.append(later(1), set("kept")).unwrap();
        journal.append(later(2), set("corrupt")).unwrap();
        journal.purge(purged).unwrap();
    });
    assert_eq!(stopped.chunks().len(), 1);
    done(&["log", "verify", stopped.dir()]);
    stopped.corrupt("corrupt");
    done(&stopped.drop_from(&later(2).index.to_string()));
    assert_eq!(stopped.recover(later(1)).len(), 4);
}

/// A crash after a snapshot was installed, and before the log was truncated, leaves such entries.
#[test]
fn recovery_does_not_apply_entries_that_an_installed_snapshot_contradicts() {
    let _shared = shared();
    let mut stopped = Stopped::new("memory");
    let applied = stopped.applied;
    stopped.change_log(|journal| journal.save_committed(applied).unwrap());
    // A volatile engine's state goes into a snapshot file.
    done(&["data", "compact", stopped.dir()]);
    let (dir, _) = scan_log(&stopped.node.dir, &mut |_| {}).unwrap();
    let (cluster, node) = (dir.identity().cluster, dir.identity().node);
    let (term, index) = (applied.leader_id.term, applied.index);
    let stale = [0, 1].map(|n| (log_id(term + 1, index + n), set("key:1")));
    let contents = Contents {
        state: JournalState {
            vote: Some(Vote::new(term + 2, node)),
            purged: Some(log_id(term, index - 1)),
            ..JournalState::default()
        },
        entries: &mut stale.into_iter(),
    };
    let identity = log::Identity {
        cluster,
        group: 0,
        node,
    };
    log::rebuild(&stopped.log(), identity, contents).unwrap();
    drop(dir);
    assert_eq!(stopped.recover(applied), ["early"]);
}
