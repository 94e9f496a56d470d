//! Every command on large data, pipelined and from many clients. The core's test of the same table
//! checks the size of each command's entries.

#[path = "../../../core/tests/large_commands/table.rs"]
mod table;

use std::thread;

use kvd::resp::Reply;
use kvd_tests::{rounds, shared, words};

use super::heavy_writes::{assert_fits, small_node};

/// What a command may answer because another client has just run it.
const REPEATED: [&str; 5] = [
    "no such key",
    "already exists",
    "Duplicate",
    "does not exist",
    "Unknown",
];

#[test]
fn every_command_on_large_data_fits_the_container() {
    let (size, clients, depth) = (rounds(200, 4000), rounds(8, 50), rounds(2, 4));
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    let mut admin = node.client();
    for request in table::keys(size) {
        assert!(!admin.call(&request).is_error());
    }
    let (Reply::Bulk(dump), Reply::Array(keys)) = (admin.run("DUMP zset"), admin.run("KEYS *"))
    else {
        panic!("no keys")
    };
    let keys: Vec<_> = keys.iter().map(crate::dialogue::shown).collect();
    for key in &keys {
        assert_eq!(admin.run(&format!("COPY {key} saved:{key}")), Reply::Int(1));
    }
    let mut clients: Vec<_> = (0..clients).map(|_| node.client()).collect();
    for line in table::section("commands") {
        let pipeline = kvd_tests::request(&table::request(line, size, &dump)).repeat(depth);
        thread::scope(|scope| {
            for client in &mut clients {
                scope.spawn(|| {
                    client.send_raw(&pipeline).unwrap();
                    for _ in 0..depth {
                        if let Reply::Error(text) = client.receive().expect(line) {
                            assert!(
                                REPEATED.iter().any(|it| text.contains(it)),
                                "{line}: {text}"
                            );
                        }
                    }
                });
            }
        });
        assert_fits(&node, line);
        admin.run("DEL out");
        for key in keys
            .iter()
            .filter(|key| words(line).contains(&key.as_str()))
        {
            assert_eq!(
                admin.run(&format!("COPY saved:{key} {key} REPLACE")),
                Reply::Int(1)
            );
        }
    }
}
