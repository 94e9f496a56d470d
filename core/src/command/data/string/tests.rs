//! Events, feature levels and the cost of partial writes.

use crate::command::test_client::TestClient;
use crate::command::{Call, lookup, required_level, run_write};
use crate::level::DATA_TYPES_LEVEL;
use crate::resp::Reply;

#[test]
fn conditional_writes_emit_events_only_when_they_happen() {
    TestClient::new().assert_events(&[
        (
            "MSETEX 2 a 1 b 2 EX 9",
            "new:a set:a expire:a new:b set:b expire:b",
        ),
        ("MSETEX 2 c 1 b 2 NX", ""),
        ("SET a 2 IFEQ 2", ""),
        ("SET a 2 IFEQ 1", "set:a"),
        ("DELIFEQ a 1", ""),
        ("DELIFEQ a 2", "del:a"),
    ]);
}

#[test]
fn ifeq_needs_the_new_feature_level() {
    for (line, level) in [
        ("SET k v GET ifeq w", DATA_TYPES_LEVEL),
        ("ONCE t 1 SET k v IFEQ w", DATA_TYPES_LEVEL),
        ("SET IFEQ IFEQ EX 1", 1),
        ("SET", 1),
    ] {
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        assert_eq!(
            required_level(lookup(&args).unwrap(), &args),
            level,
            "{line}"
        );
    }
}

#[test]
fn partial_writes_change_few_chunks() {
    let mut client = TestClient::new();
    client.run(&format!("APPEND s {}", "x".repeat(200_000)));
    for line in ["APPEND s y", "SETRANGE s 959 yy", "SETBIT s 800000 1"] {
        client.run(line);
        assert!((1..5000).contains(&client.changed_bytes), "{line}");
    }
}

#[test]
fn strings_stay_flat_below_the_new_feature_level() {
    TestClient::new().transact(|txn| {
        txn.set_level(DATA_TYPES_LEVEL - 1);
        let args = ["SETRANGE", "s", "9999", "x"].map(str::as_bytes);
        let reply = run_write(lookup(&args).unwrap(), &Call::new(&args, 0), txn);
        assert_eq!(reply.unwrap(), Reply::Int(10_000));
        assert_eq!(txn.view().value_bytes(b"s").unwrap(), Some(10_000));
    });
}

#[test]
fn an_entry_keeps_no_pages_of_a_value_that_it_replaced() {
    let mut client = TestClient::new();
    client.run(&format!("SET s {}", "x".repeat(50_000)));
    client.transact(|txn| {
        for _ in 0..20 {
            txn.copy(b"s", b"copy").unwrap();
            txn.patch_string(b"s", &[(7, b"y")]).unwrap();
        }
        let savepoint = txn.savepoint();
        txn.delete(b"s").unwrap();
        txn.rollback(savepoint);
    });
    assert!(client.changed_bytes < 150_000, "{}", client.changed_bytes);
    assert_eq!(client.run("GET s"), client.run("GET copy"));
}
