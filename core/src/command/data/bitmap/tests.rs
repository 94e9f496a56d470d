//! Events, limits and the cost of writes to long bitmaps.

use crate::command::test_client::TestClient;
use crate::keyspace::Limits;
use crate::resp::Reply;

#[test]
fn only_changes_emit_events() {
    TestClient::new().assert_events(&[
        ("SETBIT b 0 0", "new:b setbit:b"),
        ("SETBIT b 7 0", ""),
        ("SETBIT b 8 0", "setbit:b"),
        ("BITFIELD b SET u8 0 1 SET u8 8 1", "setbit:b"),
        ("BITFIELD b SET u8 0 1 GET u8 100", ""),
        ("BITOP NOT c b", "new:c set:c"),
        ("BITOP NOT c missing", "del:c"),
        ("BITOP NOT c missing", ""),
    ]);
}

#[test]
fn a_bitmap_reaches_the_value_limit_without_storing_its_zeros() {
    let (mut client, last) = (TestClient::new(), Limits::default().value_bytes_max * 8 - 1);
    assert_eq!(client.run(&format!("SETBIT b {last} 1")), Reply::Int(0));
    assert!(client.changed_bytes < 2000);
    assert_eq!(client.run("BITPOS b 1 -50000"), Reply::Int(last as i64));
    assert_eq!(
        client.run(&format!("BITFIELD b SET u1 0 1 SET u2 {last} 0")),
        Reply::error("ERR bit offset is not an integer or out of range")
    );
    assert_eq!(
        client.run(&format!("BITOP OR c{}", " b".repeat(33))),
        Reply::error("ERR sources of BITOP exceed 2147483648 bytes")
    );
}
