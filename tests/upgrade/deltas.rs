//! Unmerged deltas across an upgrade and a rollback.

use kvd::resp::Reply;
use kvd_tests::{Node, built, shared, until};

use crate::{HOLD, level_of, release};

const KEYS: usize = 700;

/// The sizes fill chunks of 8, 16 and 32 KiB. The longest values bypass the deltas.
const VALUE_BYTES: [usize; 7] = [100, 400, 1000, 2500, 4266, 12_000, 30_000];

fn value(key: usize, round: usize) -> String {
    let bytes = VALUE_BYTES[key % VALUE_BYTES.len()];
    format!("{key}:{round}:")
        .chars()
        .cycle()
        .take(bytes)
        .collect()
}

fn write_round(node: &Node, round: usize) {
    let mut command = vec!["MSET".to_owned()];
    for key in 0..KEYS {
        command.push(format!("key:{key}"));
        command.push(value(key, round));
    }
    assert_eq!(node.client().call(&command), Reply::Ok);
}

fn expect_round(node: &Node, round: usize) {
    let mut client = node.client();
    for key in 0..KEYS {
        let reply = client.call(&["GET", &format!("key:{key}")]);
        assert!(reply == Reply::bulk(value(key, round)), "key:{key}");
    }
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(KEYS as i64));
}

#[test]
fn the_release_and_this_version_read_and_merge_each_others_deltas() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node =
        Node::new(temp.path(), "node0", "redb").with(&["--backend-opt", "delta_changes=100"]);
    let old = release();
    node.run_from(&old);
    node.start();
    node.set_env(HOLD, Some(&level_of(&node).to_string()));
    // The first round goes to the tree, which the deltas then overlay.
    write_round(&node, 0);
    assert_eq!(node.terminate(), Some(0));

    for (round, writer, reader) in [(1, old.as_path(), built()), (2, built(), old.as_path())] {
        // A node merges its deltas after a few quiet seconds, which a busy machine can take for this.
        until("the reader starts with the writer's delta", || {
            node.run_from(writer);
            node.start();
            write_round(&node, round);
            assert_eq!(node.terminate(), Some(0));
            node.run_from(reader);
            node.start();
            let has_delta = node.info_number("backend_deltas") > 0;
            if !has_delta {
                assert_eq!(node.terminate(), Some(0));
            }
            has_delta
        });
        expect_round(&node, round);
        until("the deltas are merged", || {
            node.info_number("backend_deltas") == 0
        });
        // A new process has no value in its memory.
        assert_eq!(node.terminate(), Some(0));
        node.start();
        expect_round(&node, round);
        assert_eq!(node.terminate(), Some(0));
    }
}
