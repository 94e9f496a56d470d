//! A data directory that disappears under a running node.

use std::fs;
use std::path::Path;

use kvd::exit;
use kvd_tests::{Node, copy_folder, shared, until};

#[test]
fn a_node_stops_when_its_files_lose_their_names() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let losses: [fn(&Path); 5] = [
        |dir| until("it is removed", || fs::remove_dir_all(dir).is_ok()),
        |dir| fs::remove_file(dir.join("NODE")).unwrap(),
        |dir| fs::remove_dir_all(dir.join("groups/0/log/chunks")).unwrap(),
        |dir| fs::remove_dir_all(dir.join("groups/0/engine")).unwrap(),
        |dir| {
            let moved = dir.with_extension("moved");
            fs::rename(dir, &moved).unwrap();
            copy_folder(&moved, dir);
        },
    ];
    let mut nodes = Vec::new();
    for (n, lose) in losses.into_iter().enumerate() {
        let mut node = Node::new(temp.path(), &format!("node{n}"), "redb");
        node.start();
        // That update runs in the background, and would write a removed NODE file again.
        until("the node has recorded its membership", || {
            let identity = fs::read_to_string(node.dir.join("NODE")).unwrap();
            identity.contains(r#""member": true"#)
        });
        lose(&node.dir);
        nodes.push(node);
    }
    for mut node in nodes {
        until("the node stops", || node.exited().is_some());
        assert_eq!(node.exited().unwrap().code(), Some(exit::CONFIG));
        assert!(node.log().contains("the data directory was removed"));
    }
}
