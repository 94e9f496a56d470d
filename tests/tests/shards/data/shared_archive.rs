//! One archive for several histories of shards: rehearsals, abandoned rebuilds, and other sets.

use std::fs;
use std::path::Path;

use kvd::exit;
use kvd_tests::shards::{start, status};
use kvd_tests::{Node, assert_says, copy_folder, done, shared, text, until};

use super::all_shards::{before_flushall, time_ms};
use super::{run, two};
use crate::dialogue::Dialogue as _;
use crate::shards::cli::shard;

/// A key of each of two shards.
const KEYS: [&str; 2] = ["b", "a"];

struct Site {
    temp: tempfile::TempDir,
    archive: String,
}

impl Site {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let archive = text(&temp.path().join("archive")).to_owned();
        Site { temp, archive }
    }

    fn flags(&self) -> [&str; 3] {
        ["--archive", &self.archive, "--archive-max-lag=1s"]
    }

    fn shards(&self, name: &str) -> Vec<Node> {
        two(&self.temp.path().join(name), &self.flags())
    }

    fn back_up(&self, nodes: &[Node]) {
        let set = self.temp.path().join("set");
        run(
            &nodes[0],
            &["snapshot", "save", text(&set), "--all-shards"],
            0,
            &[],
        );
    }

    fn restore(&self, name: &str, number: usize) -> Node {
        let (root, shard) = (self.temp.path(), format!("--shard=shard{number}"));
        let mut copy = Node::new(root, &format!("{name}{number}"), "redb").with(&self.flags());
        done(&[
            "snapshot",
            "restore",
            text(&root.join("set")),
            text(&copy.dir),
            &shard,
        ]);
        copy.start();
        archived(std::slice::from_ref(&copy));
        copy
    }

    fn rebuild(&self, name: &str) -> [Node; 2] {
        let copies = [0, 1].map(|number| self.restore(name, number));
        shard(&copies[0], &format!("replace {}", copies[1].addr()));
        copies
    }

    #[track_caller]
    fn load(&self, nodes: &[Node], flags: &[&str], code: i32) -> String {
        let load = ["archive", "load", &self.archive, "--replace"];
        run(&nodes[0], &[&load, flags].concat(), code, &[])
    }

    fn find(&self, flags: &[&str]) -> String {
        done(
            &[
                &["archive", "find", &self.archive, "--command=FLUSHALL"],
                flags,
            ]
            .concat(),
        )
    }

    fn time_for(&self, flags: &[&str]) -> String {
        let found = self.find(flags);
        format!(
            "--time={}",
            found.rsplit_once("--time ").expect(&found).1.trim()
        )
    }
}

fn archived(nodes: &[Node]) {
    for node in nodes {
        until("the archive has caught up", || {
            node.info_number("archive_index") >= node.info_number("raft_applied_index")
                && node.info_number("archive_last_base_time") > 0
        });
    }
}

/// Returns the flag for a time at which both keys had the value.
fn set(nodes: &[Node], value: &str) -> String {
    for (node, key) in nodes.iter().zip(KEYS) {
        node.client().asks(&format!("SET {key} {value}"), "OK");
    }
    archived(nodes);
    let now_ms = time_ms(&nodes[0]);
    until("that time has passed", || {
        nodes.iter().all(|it| time_ms(it) > now_ms)
    });
    format!("--time={}", kvd::date::iso(now_ms))
}

fn flush(nodes: &[Node]) {
    nodes
        .iter()
        .for_each(|it| it.client().asks("FLUSHALL", "OK"));
    archived(nodes);
}

#[track_caller]
fn assert_has(nodes: &[Node], value: &str) {
    for (node, key) in nodes.iter().zip(KEYS) {
        node.client().asks(&format!("GET {key}"), value);
    }
}

fn timelines(nodes: &[Node]) -> String {
    let mut ids: Vec<_> = status(&nodes[0])
        .shards
        .into_iter()
        .map(|it| it.cluster_id)
        .collect();
    ids.sort();
    ids.join(",")
}

#[test]
fn production_never_gets_the_data_of_a_rehearsal() {
    let (_shared, site) = (shared(), Site::new());
    let mut production = site.shards("production");
    site.back_up(&production);
    // On other machines, the rehearsal would not reach it.
    production.iter_mut().for_each(Node::kill);
    let rehearsal = site.rebuild("rehearsal");
    production.iter_mut().for_each(Node::start);
    set(&production, "real");
    let idle = set(&rehearsal, "rehearsed");
    set(&rehearsal, "rehearsed");
    site.load(&production, &[&idle, "--shard=shard0"], exit::CONFIG);
    flush(&production);
    site.load(&production, &[&before_flushall(&site.archive)], 0);
    assert_has(&production, "real");

    let choices = [timelines(&production), timelines(&rehearsal)];
    drop(rehearsal);
    archived(&production);
    site.load(&production, &[], 0);
    assert_has(&production, "real");

    let stranger = start(site.temp.path(), 9, 1, &[]);
    let refusal = site.load(&stranger, &[], exit::CONFIG);
    assert_says(&refusal, &[&choices[0], &choices[1], &production[0].addr()]);
    site.load(&stranger, &["--timeline", &choices.join(",")], exit::CONFIG);
    stranger[0].client().asks("DBSIZE", "0");
    site.load(&stranger, &["--timeline", &choices[1]], 0);
    stranger[0]
        .client()
        .asks("MGET a b", "[rehearsed rehearsed]");
}

#[test]
fn a_repeated_rebuild_gets_its_own_past_and_nothing_of_an_abandoned_one() {
    let (_shared, site) = (shared(), Site::new());
    let lost = site.shards("lost");
    site.back_up(&lost);
    let before_loss = set(&lost, "original");
    drop(lost);
    let abandoned = site.rebuild("abandoned");
    let (meanwhile, choice) = (set(&abandoned, "abandoned"), timelines(&abandoned));
    drop(abandoned);
    let nodes = site.rebuild("repeated");
    set(&nodes, "repeated");
    for (flags, value) in [
        (&[][..], "repeated"),
        (&[&*before_loss], "original"),
        (&[&*meanwhile, "--timeline", &*choice], "abandoned"),
        (&[&*meanwhile], "original"),
    ] {
        site.load(&nodes, flags, 0);
        assert_has(&nodes, value);
    }
}

#[test]
fn a_replaced_shard_is_part_of_the_past() {
    let (_shared, site) = (shared(), Site::new());
    let mut nodes = site.shards("ours");
    site.back_up(&nodes);
    let mut times = Vec::new();
    for name in ["first", "second"] {
        times.push((set(&nodes, name), name));
        nodes[1].kill();
        nodes[1] = site.restore(name, 1);
        shard(&nodes[0], &format!("replace {}", nodes[1].addr()));
    }
    archived(&nodes);
    for (time, value) in times {
        site.load(&nodes, &[&time], 0);
        assert_has(&nodes, value);
    }
}

#[test]
fn the_mistake_of_another_set_gives_no_time_for_ours() {
    let (_shared, site) = (shared(), Site::new());
    let (ours, theirs) = (site.shards("ours"), site.shards("theirs"));
    set(&ours, "old");
    set(&theirs, "theirs");
    flush(&theirs);
    set(&ours, "new");
    flush(&ours);
    let found = site.find(&["--quick"]);
    assert!(!found.contains("--time "), "{found}");
    assert_says(&found, &[&timelines(&ours), &timelines(&theirs)]);
    let time = site.time_for(&["--addr", &ours[1].addr()]);
    assert_eq!(time, site.time_for(&["--timeline", &timelines(&ours)]));
    site.load(&ours, &[&time], 0);
    assert_has(&ours, "new");
}

#[test]
fn a_hole_in_the_timeline_of_another_set_refuses_no_load() {
    let (_shared, site) = (shared(), Site::new());
    let (ours, theirs) = (site.shards("ours"), site.shards("theirs"));
    let time = set(&ours, "ours");
    for value in ["1", "2"] {
        set(&theirs, value);
    }
    let folder = Path::new(&site.archive).join(&timelines(&theirs)[..32]);
    drop(theirs);
    fs::remove_dir_all(folder.join("base")).unwrap();
    let pieces = fs::read_dir(folder.join("log")).unwrap();
    fs::remove_file(pieces.map(|it| it.unwrap().path()).min().unwrap()).unwrap();
    site.load(&ours, &[], 0);
    flush(&ours);
    site.load(&ours, &[&time], 0);
    assert_has(&ours, "ours");
}

#[test]
fn shards_that_were_rolled_back_use_the_branches_that_they_write() {
    let (_shared, site) = (shared(), Site::new());
    let mut nodes = site.shards("ours");
    archived(&nodes);
    for node in &mut nodes {
        node.kill();
        copy_folder(&node.dir, &node.dir.with_extension("copy"));
        node.start();
    }
    set(&nodes, "abandoned");
    flush(&nodes);
    for node in &mut nodes {
        node.kill();
        node.change_to(node.dir.with_extension("copy"), "redb");
        node.start();
    }
    set(&nodes, "ours");
    flush(&nodes);
    assert_says(&site.find(&[]), &["the first match is after a fork"]);
    site.load(&nodes, &[&site.time_for(&["--addr", &nodes[0].addr()])], 0);
    assert_has(&nodes, "ours");
}
