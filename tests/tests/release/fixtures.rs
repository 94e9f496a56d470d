//! Opens the data directories and backups in `tests/releases/data`, which
//! `tests/releases/data/create` wrote with each release's own binaries.

use std::fs;
use std::process::Command;
use std::time::UNIX_EPOCH;

use kvd::resp::Reply;
use kvd_tests::{Node, done, in_pairs, repository, shared, text};
use serde_json::Value;
use tempfile::TempDir;

use super::{level_4, level_9, level_10, level_12};
use crate::preload::preload;

/// Each release with the feature level of its data.
const RELEASES: [(&str, u16); 7] = [
    ("0.1.0", 1),
    ("0.2.0", 4),
    ("0.3.0", 9),
    ("0.4.0", 10),
    ("0.5.0", 11),
    ("0.6.0", 12),
    ("0.7.0", 13),
];
pub(super) const ENGINES: [&str; 3] = ["redb", "sled", "fjall"];

/// An unpacked archive.
pub(super) struct Fixture(TempDir);

impl Fixture {
    pub(super) fn unpack(release: &str, name: &str) -> Self {
        eprintln!("fixture {release}/{name}");
        let temp = tempfile::tempdir().unwrap();
        let archive = repository().join(format!("tests/releases/data/{release}/{name}.tar.gz"));
        let args = ["-xmzf", text(&archive), "-C", text(temp.path())];
        assert!(Command::new("tar").args(args).status().unwrap().success());
        Fixture(temp)
    }

    pub(super) fn path(&self, name: &str) -> String {
        text(&self.0.path().join(name)).to_owned()
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name))
            .unwrap()
            .trim()
            .to_owned()
    }

    /// A node on one of its directories, not started yet.
    pub(super) fn node(&self, name: &str, engine: &str) -> Node {
        let mut node = Node::new(self.0.path(), name, engine);
        for (variable, value) in self.clock_variables() {
            node.set_env(variable, Some(&value));
        }
        node
    }

    /// Sets a node's clock to an hour after the fixture was made, because ONCE tokens expire.
    pub(super) fn clock_variables(&self) -> [(&'static str, String); 2] {
        let created: i64 = self.read("unix-time").parse().unwrap();
        let offset_s = created + 3600 - UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
        if !fs::exists(self.path("clock")).unwrap() {
            fs::write(self.path("clock"), (offset_s * 1000).to_string()).unwrap();
        }
        [
            ("LD_PRELOAD", text(&preload("clock")).to_owned()),
            ("KVD_CLOCK", self.path("clock")),
        ]
    }

    /// Checks a node that has all the data, and the key `starts`.
    pub(super) fn check(&self, node: &Node, level: u16) {
        check_contents(node, &self.read("token"));
        if level >= 4 {
            level_4::check(node, "early", 1, 2);
            level_4::check(node, "late", 3, 4);
        }
        if level >= 9 {
            for prefix in ["early", "late"] {
                level_9::check(node, prefix, &self.read(&format!("{prefix}-token")));
            }
        }
        if level >= 10 {
            level_10::check(node, "early");
            level_10::check(node, "late");
        }
        if level >= 12 {
            level_12::check(node, "early");
            level_12::check(node, "late");
        }
    }

    /// Checks the stopped node's log, and that its engine has the recorded digest.
    pub(super) fn verify(&self) {
        done(&["log", "verify", &self.path("node0")]);
        let verified = done(&["data", "verify", &self.path("node0")]);
        let digest = verified
            .lines()
            .find_map(|line| line.strip_prefix("digest"));
        assert_eq!(digest.map(str::trim), Some(&*self.read("digest")));
    }

    /// How often a command, named in lower case, is in each log entry that has it.
    pub(super) fn logged(&self, command: &str) -> Vec<u64> {
        let log = done(&["log", "inspect", &self.path("node0"), "--json"]);
        let counts = log.lines().filter_map(|line| {
            let record: Value = serde_json::from_str(&line.to_lowercase()).unwrap();
            record["commands"][command].as_u64()
        });
        counts.collect()
    }

    /// Starts a node on the data, checks it, writes to it, and does so again after a crash.
    pub(super) fn serve(&self, engine: &str, level: u16) {
        let mut node = self.node("node0", engine);
        for starts in 1..=2 {
            node.start();
            assert_eq!(node.client().call(&["INCR", "starts"]), Reply::Int(starts));
            self.check(&node, level);
            node.kill();
        }
    }
}

fn check_contents(node: &Node, token: &str) {
    let mut client = node.client();
    for (prefix, sequence) in [("early", "1"), ("late", "2")] {
        let once = format!("{prefix}:once");
        let retried = client.call(&["ONCE", token, sequence, "INCRBY", &once, "5"]);
        assert_eq!(retried, Reply::Int(5), "{once}");
        for (command, key, expected) in [
            ("GET", "text", Reply::bulk("hello world")),
            ("GET", "empty", Reply::bulk("")),
            ("GET", "\0\r\n", Reply::bulk(vec![0, 0xff])),
            ("GET", "deleted", Reply::Null),
            ("GET", "old", Reply::Null),
            ("GET", "new", Reply::bulk("renamed")),
            ("EXPIRETIME", "expiring", Reply::Int(32_503_680_000)),
            ("TTL", "persisted", Reply::Int(-1)),
            ("GET", "once", Reply::bulk("5")),
            ("GET", "committed", Reply::bulk("2")),
            ("GET", "watched", Reply::bulk("x")),
            ("GET", "aborted", Reply::Null),
        ] {
            let key = format!("{prefix}:{key}");
            assert_eq!(client.call(&[command, &key]), expected, "{command} {key:?}");
        }
    }
    assert_eq!(client.call(&["GET", "flushed"]), Reply::Null);
    assert!(client.call(&["GET", "large"]) == Reply::bulk("v".repeat(100_000)));
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(20));
}

fn directories_open(ending: &str) {
    let _shared = shared();
    in_pairs(RELEASES, |(release, level)| {
        for engine in ENGINES {
            let name = format!("{engine}-{ending}");
            Fixture::unpack(release, &name).serve(engine, level);

            let fixture = Fixture::unpack(release, &name);
            fixture.verify();
            if ending == "killed" {
                // The offline tools replay the log too.
                done(&["recover", "--force-new-cluster", &fixture.path("node0")]);
                fixture.serve(engine, level);
            }
        }
    });
}

#[test]
fn cleanly_stopped_directories_of_each_release_open() {
    directories_open("stopped");
}

#[test]
fn killed_directories_of_each_release_replay_their_log() {
    directories_open("killed");
}

#[test]
fn backups_of_each_release_restore_to_every_engine() {
    let _shared = shared();
    in_pairs(RELEASES, |(release, level)| {
        for engine in ENGINES {
            let fixture = Fixture::unpack(release, "backup");
            let (backup, dir) = (fixture.path("backup.snap"), fixture.path("node0"));
            done(&["snapshot", "verify", &backup]);
            done(&["snapshot", "restore", &backup, &dir, "--backend", engine]);
            fixture.serve(engine, level);
        }
    });
}
