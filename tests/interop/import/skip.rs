//! `--skip-incompatible` with a running server.

use kvd::resp::Reply;
use kvd_tests::importer::Importer;
use kvd_tests::{Client, Node, shared};

use super::{run, strings};
use crate::programs::Redis;

#[test]
fn skipped_keys_stay_out_of_a_scan_and_of_a_live_import() {
    const SKIP: &str = "--skip-incompatible";
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").with(&["--max-entry-bytes", "2048"]);
    node.start();
    let flags = ["--databases", "20", "--repl-diskless-sync-delay", "0"];
    let redis = Redis::start_with("redis-server", temp.path(), &flags);
    let (mut source, url) = (
        Client::connect(&redis.addr).unwrap(),
        format!("redis://{}", redis.addr),
    );
    let mut write = |line: &str| run(&mut source, &line.replace('@', &"x".repeat(3000)));
    let keys = || {
        let mut keys = strings(&run(&mut node.client(), "KEYS *"));
        keys.sort();
        keys.join(" ")
    };
    write("MSET a 1 b 1 big @ @ 1; RPUSH list 1 @; SELECT 17; SET far 1; SELECT 0");
    for flags in [&[&*url, "--scan"], &[&url, "--cutover"]] {
        assert!(Importer::start(&node, flags).ends(78).contains(SKIP));
    }
    let output = Importer::start(&node, &[&url, "--scan", SKIP, "--verify"]).ends(0);
    assert_eq!(output.matches("skipped: 127.").count(), 4, "{output}");
    assert_eq!(keys(), "a b");

    let mut importer = Importer::start(&node, &[&url, SKIP, "--replace"]);
    importer.says("loaded the snapshot");
    let lines =
        "RPUSH list 2; SET big 1; INCR @; SETRANGE a 3000 x; COPY a copy; INCR b; WAIT 1 50000";
    assert_eq!(write(lines), Reply::Int(1));
    importer.says("key \"a\" in database 0");
    assert_eq!(keys(), "b big");

    // Another importer does not know the skipped keys.
    drop(importer);
    write("RPUSH list 3");
    let mut importer = Importer::start(&node, &[&url, SKIP, "--replace", "--verify"]);
    importer.says("loaded the snapshot");
    write("LTRIM list 2 -1; HSET hash f 1; HSET hash g @; DEL a; INCR a; SELECT 17; MOVE far 0");
    assert_eq!(run(&mut node.client(), "IMPORT CUTOVER"), Reply::Ok);
    assert!(importer.ends(0).contains("no differences"));
    assert_eq!(keys(), "a b big");
}
