//! What the scripts cannot show: events, limits, RESP2 shapes and serialized documents.

use crate::command::lookup;
use crate::command::test_client::{TestClient, words};
use crate::level::DOCUMENTS_LEVEL;
use crate::rdb::seal;
use crate::resp::Reply;

fn with_document(text: &str) -> TestClient {
    let mut client = TestClient::at_level(DOCUMENTS_LEVEL);
    assert_eq!(client.run(&format!("JSON.SET k $ {text}")), Reply::Ok);
    client
}

#[test]
fn only_changes_have_events_and_all_keep_the_expiry() {
    let mut client = with_document("1");
    client.assert_events(&[
        ("PEXPIRE k 50", "expire:k"),
        ("JSON.SET k $ [1,[]]", "json.set:k"),
        ("JSON.NUMINCRBY k $[0] 1", "json.numincrby:k"),
        ("JSON.TOGGLE k $[0]", ""),
        ("JSON.ARRPOP k $[1]", ""),
        ("JSON.DEL k $[0]", "json.del:k"),
    ]);
    assert_eq!(client.run("PTTL k"), Reply::Int(50));
}

#[test]
fn a_change_cannot_outgrow_the_limits() {
    let mut client = with_document(&("[".repeat(128) + &"]".repeat(128)));
    let append = |value| format!("JSON.ARRAPPEND k ${} {value}", "[0]".repeat(127));
    assert_eq!(
        client.run(&append("[]")),
        Reply::error("ERR recursion limit exceeded")
    );
    assert_eq!(client.run(&append("1")), Reply::Array(vec![Reply::Int(1)]));
    let copies = format!(
        "JSON.SET k ${} \"{}\"",
        "[0,0]".repeat(12),
        "x".repeat(20_000)
    );
    assert!(client.run(&copies).is_error() && client.changed_bytes == 0);
    client.room = 1 << 20;
    let indented = format!("JSON.GET k INDENT {}", "x".repeat(1000));
    assert_eq!(client.run(&indented), crate::command::too_long());
}

#[test]
fn resp2_has_numbers_as_text_and_types_unwrapped() {
    let mut client = with_document("[1,2.5,null]");
    for (line, expected) in [
        ("JSON.NUMINCRBY k $[*] 1", Reply::bulk("[2,3.5,null]")),
        ("JSON.NUMMULTBY k [*] 2", Reply::bulk("7.0")),
        ("JSON.TYPE k", Reply::bulk("array")),
        ("JSON.TYPE absent", Reply::Null),
    ] {
        let args = words(line);
        assert_eq!(
            lookup(&args).unwrap().in_resp2(&args, client.run(line)),
            expected
        );
    }
}

#[test]
fn a_document_is_dumped_as_a_module_value_and_restored_from_its_level_on() {
    let payload = |text: &[u8]| {
        let head = b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05";
        seal([head, &[text.len() as u8][..], text, b"\0"].concat(), 10)
    };
    let restore = |client: &mut TestClient, text| {
        client.run_args(&[b"RESTORE", b"k", b"0", &payload(text), b"REPLACE"])
    };
    let mut client = with_document("1");
    assert_eq!(restore(&mut client, b"[1, 2]"), Reply::Ok);
    assert!(restore(&mut client, b"[1,").is_error());
    assert_eq!(client.run("DUMP k"), Reply::bulk(payload(b"[1,2]")));
    assert_eq!(
        restore(&mut TestClient::at_level(DOCUMENTS_LEVEL - 1), b"[]"),
        Reply::error("ERR Bad data format: module values are not supported")
    );
}
