//! JSON documents through a restart, an export, an import and a move between shards.

mod corpus;
mod cursors;
mod deferral;
mod indexes;
mod refills;
mod tools;

use kvd_tests::shards::{add, move_slots, start};
use kvd_tests::{cluster, done, shared, text};

use super::import::import;
use crate::dialogue::Dialogue as _;

#[test]
fn documents_survive_a_restart_an_export_and_an_import() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &mut cluster(temp.path(), &["redb"])[0];
    node.client().asks(
        "JSON.SET d $ [1,2.5]; MULTI; JSON.NUMINCRBY d $[*] 1; JSON.TYPE d; EXEC",
        "OK; OK; QUEUED; QUEUED; [[2,3.5] array]",
    );
    node.kill();
    node.start();
    let file = temp.path().join("dump.rdb");
    done(&["export", text(&file), "--addr", &node.addr()]);
    node.client().asks("JSON.DEL d", "1");
    let (file, said) = (
        std::fs::read(file).unwrap(),
        ["ReJSON-RL: 1", "no differences"],
    );
    import(node, &file, &["--verify", "--replace"], 0, &said);
    node.client().asks("JSON.GET d", "[2,3.5]");
}

#[test]
fn documents_move_between_shards() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (first, second) = (start(temp.path(), 0, 1, &[]), start(temp.path(), 1, 1, &[]));
    first[0].client().asks("JSON.SET d $ [1]", "OK");
    add(&first[0], &second[0]);
    move_slots(&first[0], 0, 16383, "shard1");
    second[0]
        .client()
        .asks("JSON.ARRAPPEND d $ 2; JSON.GET d", "[2]; [1,2]");
}
