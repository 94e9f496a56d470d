//! The append-only files that real servers write.

use kvd::resp::Reply;
use kvd_tests::importer::Importer;
use kvd_tests::{Client, cluster, info_of, shared, text, until};

use super::{assert_equal, run, write_all_forms};
use crate::programs::Redis;

fn imports_the_aof(program: &str) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    for preamble in ["yes", "no"] {
        let dir = tempfile::tempdir().unwrap();
        let flags = ["--appendonly", "yes", "--aof-use-rdb-preamble", preamble];
        let redis = Redis::start_with(program, dir.path(), &flags);
        let mut source = Client::connect(&redis.addr).unwrap();
        run(&mut source, "CONFIG SET aof-timestamp-enabled yes");
        write_all_forms(&mut source, "old");
        assert!(!run(&mut source, "BGREWRITEAOF").is_error());
        until("the rewrite ends", || {
            info_of(&redis.addr, "aof_rewrite_in_progress").unwrap() == "0"
        });
        write_all_forms(&mut source, "new");
        // With this, the writes are in the file before the reply.
        run(&mut source, "CONFIG SET appendfsync always; SET last 1");
        // The control is a server that has loaded the file, which drops a pending deleted entry.
        drop(redis);
        let redis = Redis::start_with(program, dir.path(), &flags);
        let mut source = Client::connect(&redis.addr).unwrap();

        let output = Importer::start(node, &[text(dir.path()), "--replace", "--verify"]).ends(0);
        assert!(output.contains("--cluster-enabled no"), "{output}");
        assert_equal(&mut source, node);
        // Without --replace this only compares, also TTLs and functions.
        let url = format!("redis://{}", redis.addr);
        if program != "redis-server-6" {
            Importer::start(node, &[&url, "--verify"]).ends(0);
            assert_eq!(run(&mut node.client(), "FCALL newf 0"), Reply::Int(7));
        }
    }
}

#[test]
fn the_aof_of_redis_6_2_is_imported() {
    imports_the_aof("redis-server-6");
}

#[test]
fn the_aof_of_redis_7_0_is_imported() {
    imports_the_aof("redis-server");
}

#[test]
fn the_aof_of_redis_8_is_imported() {
    imports_the_aof("redis-server-8");
}

#[test]
fn the_aof_of_valkey_9_is_imported() {
    imports_the_aof("valkey-server");
}
