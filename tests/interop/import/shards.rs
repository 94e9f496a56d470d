//! A Redis Cluster of three shards.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::importer::Importer;
use kvd_tests::{Client, Node, cluster, done, free_port, info_of, pause, shared, text, until};

use super::{contents, run, strings};
use crate::programs::Redis;

/// A hash tag in each shard.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
const SLOT_OF_B: u16 = 3300;

const LIBRARY: &str =
    "FUNCTION LOAD \"#!lua name=f\\nredis.register_function('f', function() return 7 end)\"";

struct Member {
    redis: Redis,
    client: Client,
    dir: PathBuf,
    id: String,
}

impl Member {
    /// Starts a node, which meets `first`.
    fn start(program: &str, dir: PathBuf, first: Option<&mut Member>) -> Self {
        std::fs::create_dir(&dir).unwrap();
        let bus = free_port();
        let flags = format!(
            "--cluster-enabled yes --cluster-port {bus} --cluster-node-timeout 5000 --appendonly yes \
             --repl-diskless-sync-delay 0 --cluster-require-full-coverage no"
        );
        let redis = Redis::start_with(program, &dir, &Vec::from_iter(flags.split(' ')));
        let mut client = Client::connect(&redis.addr).unwrap();
        let id = strings(&run(&mut client, "CLUSTER MYID")).concat();
        if let Some(first) = first {
            first.ok(&format!(
                "CLUSTER MEET {} {bus}",
                redis.addr.replace(':', " ")
            ));
        }
        Member {
            redis,
            client,
            dir,
            id,
        }
    }

    #[track_caller]
    fn ok(&mut self, line: &str) -> String {
        let reply = run(&mut self.client, line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
        strings(&reply).join(" ")
    }

    fn url(&self) -> String {
        format!("redis://{}", self.redis.addr)
    }

    fn awaits(&mut self, line: &str, part: &str) {
        until(part, || self.ok(line).contains(part));
    }

    /// Waits until the importer has committed its writes.
    fn awaits_importer(&mut self, tag: &str) {
        assert_eq!(self.ok(&format!("INCR {tag}waits; WAIT 1 50000")), "Int(1)");
    }
}

/// Three primaries with data.
fn shards(program: &str, dir: &Path) -> Vec<Member> {
    let mut shards = Vec::new();
    for (n, range) in ["0 5000", "5001 10000", "10001 16383"].iter().enumerate() {
        let mut member = Member::start(program, dir.join(n.to_string()), shards.first_mut());
        member.ok(&format!("CLUSTER ADDSLOTSRANGE {range}; {LIBRARY}"));
        shards.push(member);
    }
    for (shard, tag) in shards.iter_mut().zip(TAGS) {
        shard.awaits("CLUSTER INFO", "cluster_slots_ok:16384");
        shard.awaits("CLUSTER INFO", "cluster_state:ok");
        shard.ok(&format!(
            "RPUSH {tag}list a b; HSET {tag}hash a 1; SET {tag}ttl 1 EX 900"
        ));
        for n in 0..20 {
            shard.ok(&format!("SET {tag}{n} {n}"));
        }
    }
    shards
}

#[track_caller]
fn assert_equal(shards: &mut [Member], node: &Node) {
    let parts = shards
        .iter_mut()
        .flat_map(|shard| contents(&mut shard.client));
    let (expected, found) = (BTreeMap::from_iter(parts), contents(&mut node.client()));
    // Where SELECT fails, the keys of database 0 appear in all.
    let first =
        |keys: BTreeMap<(u8, _), _>| Vec::from_iter(keys.into_iter().filter(|key| key.0.0 == 0));
    assert_eq!(first(found), first(expected));
    assert_eq!(run(&mut node.client(), "FCALL f 0"), Reply::Int(7));
}

fn cut_over(importer: Importer, shards: &mut [Member], node: &Node) -> String {
    done(&["import", "--cutover", "--addr", &node.addr()]);
    let output = importer.ends(0);
    assert!(output.contains("no differences"), "{output}");
    assert_equal(shards, node);
    output
}

#[test]
fn a_cluster_is_scanned_into_shards_with_other_slots() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let targets = kvd_tests::shards::even(temp.path(), 2, 1, &[]);
    let shards = shards("redis-server", temp.path());
    let args = [&shards[0].url(), "--scan", "--verify"];
    let output = Importer::start(&targets[1][0], &args).ends(0);
    assert!(
        output.contains("no differences; keys compared: 69"),
        "{output}"
    );
    for (target, keys) in targets.iter().zip([46, 23]) {
        let mut client = target[0].client();
        assert_eq!(run(&mut client, "DBSIZE"), Reply::Int(keys));
        assert_eq!(run(&mut client, "FCALL f 0"), Reply::Int(7));
    }
}

#[test]
fn a_cluster_under_load_moves_in_with_no_difference() {
    const LOAD: &str = "INCR @n; RPUSH @log #; LTRIM @log -300 -1; SADD @set # -#; SPOP @set; \
        SET @brief# 1 PX 5; XADD @stream * n #; MULTI; HINCRBY @hash a 1; ZINCRBY @zset 1 a; EXEC";
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut shards = shards("redis-server", temp.path());
    let connect = |shard: &Member| Client::connect(&shard.redis.addr).unwrap();
    let (mut writers, (running, stop)) = (
        Vec::from_iter(shards.iter().map(connect)),
        mpsc::channel::<()>(),
    );
    let load = std::thread::spawn(move || {
        for n in (0_u64..).take_while(|_| stop.try_recv() == Err(TryRecvError::Empty)) {
            for (writer, tag) in writers.iter_mut().zip(TAGS) {
                let reply = run(writer, &LOAD.replace('#', &n.to_string()).replace('@', tag));
                assert!(!reply.is_error());
            }
            pause(
                "a constant rate would outrun a debug build",
                Duration::from_millis(10 + n / 2),
            );
        }
    });
    let catch_up = |shards: &mut [Member]| {
        (shards.iter_mut().zip(TAGS)).for_each(|(shard, tag)| shard.awaits_importer(tag));
    };
    let url = shards[1].url();
    let mut importer = Importer::start(node, &[&url]);
    importer.says("loaded the snapshot");
    catch_up(&mut shards);

    drop(importer);
    let mut importer = Importer::start(node, &[&url, "--replace", "--verify"]);
    importer.repeats("resumed at offset", 3);
    shards[2].ok("CLIENT KILL TYPE replica");
    catch_up(&mut shards);

    drop(running);
    load.join().unwrap();
    let output = cut_over(importer, &mut shards, node);
    assert!(!output.contains("--cluster-enabled"), "{output}");
    for shard in &shards {
        assert_eq!(info_of(&shard.redis.addr, "sync_full").unwrap(), "1");
    }
}

#[test]
fn a_cluster_is_copied_from_its_files_and_by_a_scan() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut shards = shards("valkey-server", temp.path());
    for (shard, tag) in shards.iter_mut().zip(TAGS) {
        shard.ok(&format!(
            "CONFIG SET appendfsync always; SET {tag}last 1; SAVE"
        ));
    }
    let paths = |name| {
        Vec::from_iter(
            shards
                .iter()
                .map(|shard| text(&shard.dir.join(name)).to_owned()),
        )
    };
    let url = shards[2].url();
    for source in [
        paths("dump.rdb"),
        paths("appendonlydir"),
        vec![url.clone(), "--scan".into()],
    ] {
        let source = Vec::from_iter(source.iter().map(String::as_str));
        for flag in ["--dry-run", "--verify"] {
            Importer::start(node, &[&source[..], &["--replace", flag]].concat()).ends(0);
        }
        assert_equal(&mut shards, node);
    }
    run(&mut node.client(), "SET {b}surplus 1; DEL {c}1");
    let output = Importer::start(node, &[&url, "--verify"]).ends(1);
    assert!(output.contains("differences: 2"), "{output}");

    shards[2].ok("ACL SETUSER default -info -cluster");
    let output = Importer::start(node, &[&url, "--scan", "--replace"]).ends(78);
    assert!(output.contains("CLUSTER NODES"), "{output}");
    Importer::start(node, &[&url, "--scan", "--replace", "--single-node"]).ends(0);
    assert_equal(&mut shards[2..], node);
}

#[test]
fn a_flush_a_full_sync_or_a_failover_of_one_shard_keeps_the_others() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut shards = shards("redis-server", temp.path());
    let mut replica = Member::start(
        "redis-server",
        temp.path().join("replica"),
        shards.first_mut(),
    );
    let mut importer = Importer::start(node, &[&shards[0].url(), "--verify"]);
    importer.says("loaded the snapshot");

    shards[1].ok("FLUSHALL; SET {c}after 1; FUNCTION DELETE f");
    importer.repeats("loaded the snapshot", 2);
    assert_equal(&mut shards, node);
    shards[2].ok("DEBUG CHANGE-REPL-ID; CLIENT KILL TYPE replica; DEL {a}1");
    importer.repeats("loaded the snapshot", 3);
    assert_equal(&mut shards, node);

    replica.awaits("CLUSTER NODES", &shards[0].id);
    replica.ok(&format!("CLUSTER REPLICATE {}", shards[0].id));
    replica.awaits("INFO replication", "master_link_status:up");
    replica.awaits("CLUSTER INFO", "cluster_slots_ok:16384");
    assert_eq!(shards[0].ok("SET {b}before 1; WAIT 2 50000"), "Int(2)");
    // The node that the importer was given dies.
    shards[0] = replica;
    shards[0].ok("CLUSTER FAILOVER TAKEOVER");
    until("the replica takes writes", || {
        !run(&mut shards[0].client, "SET {b}after 1").is_error()
    });
    assert!(cut_over(importer, &mut shards, node).contains("as a primary"));
}

#[test]
fn a_slot_that_migrates_to_a_new_shard_holds_the_cutover_and_arrives() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut shards = shards("redis-server", temp.path());
    let url = shards[0].url();
    let mut importer = Importer::start(node, &[&url, "--verify"]);
    importer.says("loaded the snapshot");

    let mut new = Member::start("redis-server", temp.path().join("new"), shards.first_mut());
    new.awaits("CLUSTER INFO", "cluster_slots_ok:16384");
    new.awaits("CLUSTER INFO", "cluster_state:ok");
    shards[0].awaits("CLUSTER NODES", &new.id);
    // The new node's arrival can make the importer wait for the cluster to settle.
    shards[0].ok("SET {b}joined 1");
    until("the importer replicates", || {
        run(&mut node.client(), "EXISTS {b}joined") == Reply::Int(1)
    });
    let set_slot = |state, id: &str| format!("CLUSTER SETSLOT {SLOT_OF_B} {state} {id}");
    new.ok(&set_slot("IMPORTING", &shards[0].id));
    shards[0].ok(&set_slot("MIGRATING", &new.id));
    let keys = shards[0].ok(&format!("CLUSTER GETKEYSINSLOT {SLOT_OF_B} 999"));
    let to = new.redis.addr.replace(':', " ");
    shards[0].ok(&format!("MIGRATE {to} \"\" 0 50000 KEYS {keys}"));
    assert_eq!(run(&mut node.client(), "IMPORT CUTOVER"), Reply::Ok);
    importer.says("the cutover waits");
    let scan = ["import", &url, "--dry-run", "--addr", &node.addr()];
    kvd_tests::refused(&scan, 78, "slot 3300 is migrating");

    let owner = set_slot("NODE", &new.id);
    new.ok(&owner);
    shards[0].ok(&owner);
    assert!(importer.ends(0).contains("no differences"));
    shards.push(new);
    assert_equal(&mut shards, node);
}

#[test]
fn an_atomic_slot_migration_loses_no_key() {
    for program in ["redis-server-8", "valkey-server"] {
        let _shared = shared();
        let temp = tempfile::tempdir().unwrap();
        let node = &cluster(temp.path(), &["redb"])[0];
        let mut shards = shards(program, temp.path());
        let mut importer = Importer::start(node, &[&shards[0].url(), "--verify"]);
        importer.says("loaded the snapshot");
        let (range, id) = (format!("{SLOT_OF_B} {SLOT_OF_B}"), shards[1].id.clone());
        match program {
            "valkey-server" => shards[0].ok(&format!(
                "CLUSTER MIGRATESLOTS SLOTSRANGE {range} NODE {id}"
            )),
            _ => shards[1].ok(&format!("CLUSTER MIGRATION IMPORT {range}")),
        };
        until("the slot has moved", || {
            !run(&mut shards[1].client, "INCR {b}1").is_error()
        });
        cut_over(importer, &mut shards, node);
    }
}
