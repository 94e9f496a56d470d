//! Strings, which RESTORE must treat alike at every feature level.

use proptest::prelude::*;

use super::*;

fn encode(value: &[u8]) -> Vec<u8> {
    let mut client = TestClient::new();
    client.run_args(&[b"SET", b"k", value]);
    dump(&mut client)
}

fn read(payload: &[u8]) -> Result<Vec<u8>, Reply> {
    let mut client = TestClient::new();
    match (restore(&mut client, payload), client.run("GET k")) {
        (Reply::Ok, Reply::Bulk(value)) => Ok(value.into()),
        (reply, _) => Err(reply),
    }
}

#[test]
fn replies_are_the_same_at_every_level_and_version() {
    let too_long = || Reply::error("ERR value is longer than 9 bytes");
    for (body, reply) in [
        (&b""[..], malformed()),
        (b"\x00\x03ab", malformed()),
        (b"\x00\xc4", malformed()),
        (b"\x00\x01a and more", Reply::Ok),
        (b"\x00\x0aab", too_long()),
        (b"\x00\xc2\x00\x00\x00\x80", too_long()),
        (b"\x00\xc3\x05\x43\xe8\x00a\xe0\xff\x00", too_long()),
        (b"\x00\xc3\x06\x43\xe8\x00a\xe0\xff\x00", malformed()),
        (b"\x00\xc3\x05\x09\x00a\xe0\xff\x00", malformed()),
    ] {
        for level in 1..=3 {
            let mut client = TestClient::new();
            (client.level, client.limits.value_bytes_max) = (level, 9);
            assert_eq!(
                restore(&mut client, &seal(body.into(), 999)),
                reply,
                "{body:x?}"
            );
        }
    }
}

#[test]
fn other_types_are_refused_below_their_level() {
    let mut client = TestClient::at_level(2);
    for number in 1..=u8::MAX {
        let reply = restore(&mut client, &seal(vec![number, 1, 1, b'a'], 10));
        assert_eq!(
            reply,
            Reply::error("ERR Bad data format: only strings can be restored")
        );
    }
}

#[test]
fn values_are_written_as_redis_writes_them() {
    // What redis-server 7.0.15 gives.
    for (value, payload) in [
        ("", &b"\x00\x00\n\x00]\x9b\\@\x0f\x7f\xa2\xda"[..]),
        ("a", b"\x00\x01a\n\x00\xbf\xfe\xef\x9b\x8f6}\xb4"),
        ("-128", b"\x00\xc0\x80\n\x00\x99f2m/\x0c[\xd9"),
        ("-129", b"\x00\xc1\x7f\xff\n\x00\x17`\x82(T\x80\x84\x80"),
        (
            "32768",
            b"\x00\xc2\x00\x80\x00\x00\n\x00E\xd8.\xed\xd5\xbd\xa9\x10",
        ),
        (
            "2147483648",
            b"\x00\n2147483648\n\x00\xe7\xb1)\xa3L\x1dv\xee",
        ),
        ("01", b"\x00\x0201\n\x00l\xdd\xc4A\x14L}\xa4"),
    ] {
        assert_eq!(encode(value.as_bytes()), payload, "{value:?}");
        assert_eq!(read(payload), Ok(value.into()));
    }
}

#[test]
fn strings_compressed_by_redis_are_decoded() {
    let payload = b"\x00\xc3\x0b@Z\x03abca\xe0K\x02\x01bc\n\x00#\x806\xf9\xe2\xd0\xc7\x80";
    assert_eq!(read(payload), Ok(b"abc".repeat(30)));
    let payload = b"\x00\xc3\x06\x15\x01aa\xe0\n\x00\n\x00\xfd\x0c\xb3h\x07A?h";
    assert_eq!(read(payload), Ok(b"a".repeat(21)));
}

#[test]
fn lengths_are_read_in_each_form() {
    for len in [0x3f, 0x40, 0x3fff, 0x4000, 70_000] {
        let value = vec![b'x'; len];
        assert_eq!(read(&encode(&value)), Ok(value));
    }
}

proptest! {
    #[test]
    fn any_string_round_trips(value: Vec<u8>) {
        prop_assert_eq!(read(&encode(&value)), Ok(value));
    }

}

#[test]
fn only_the_size_errors_of_max_entry_bytes_name_it() {
    let mut client = TestClient::at_level(crate::level::REDIS_8_LEVEL);
    (client.limits.key_bytes_max, client.limits.value_bytes_max) = (2, 9);
    let named = Reply::error("ERR value is longer than 9 bytes (max-entry-bytes)");
    assert_eq!(client.run("SET k 0123456789"), named);
    for body in [&b"\x00\x0a0123456789"[..], b"\x02\x01\x0a0123456789"] {
        assert_eq!(restore(&mut client, &seal(body.into(), 9)), named);
    }
    let plain = Reply::error("ERR key is longer than 2 bytes");
    assert_eq!(client.run("SET key v"), plain);
}
