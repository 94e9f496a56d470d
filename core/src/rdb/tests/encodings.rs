//! The encodings of the oldest and the newest servers, in payloads and in files.

use super::*;
use crate::keyspace::Limits;
use crate::level::REDIS_8_LEVEL;
use crate::rdb::file::{FileReader, Record};
use crate::rdb::{Item, Output};

/// A listpack as a string of the format.
fn packed(elements: &[&str]) -> Vec<u8> {
    let (mut backlens, mut bytes) = (listpack::Backlens::default(), Vec::new());
    let mut node = listpack::Builder::new(&mut backlens);
    for element in elements {
        match element.parse() {
            Ok(integer) => node.integer(integer),
            Err(_) => node.string(element.as_bytes()),
        }
    }
    Output::new(&mut bytes, 999)
        .string(&node.finish().unwrap())
        .unwrap();
    bytes
}

/// A line for each key's items, refusal and warning; the last one may be an error.
fn read_file(version: u16, records: &[&[u8]]) -> Vec<String> {
    let checksum = &[0; 8][..if version < 5 { 0 } else { 8 }];
    let file = [
        format!("REDIS{version:04}").as_bytes(),
        &records.concat(),
        b"\xff",
        checksum,
    ]
    .concat();
    let (mut reader, mut lines) = (
        FileReader::open(&file[..], Limits::default()).unwrap(),
        Vec::new(),
    );
    loop {
        let result = match reader.record() {
            Ok(Record::Key(_, mut value)) => {
                let warning = value.warning();
                let misfit = value.read(|_, item| {
                    if let Item::Field(name, value, _) = item {
                        lines.push(format!("{}={}", name.escape_ascii(), value.escape_ascii()));
                    }
                    Ok(())
                });
                lines.extend(warning.get().cloned());
                misfit.map(|misfit| lines.extend(misfit))
            }
            Ok(Record::End { .. }) => return lines,
            other => other.map(drop),
        };
        if let Err(error) = result {
            lines.push(error.to_string());
            return lines;
        }
    }
}

#[test]
fn rare_encodings_are_restored_from_their_level_on() {
    let long = "x".repeat(300);
    let with_ttl = ["HSET k a 1 b 2", "HPEXPIREAT k 2000000 FIELDS 1 b"];
    for (body, commands) in [
        (
            b"\x03\x04\x01a\x031.5\x01b\xfe\x01c\xff\x01d\x171.0000000000000001e-300".to_vec(),
            &["ZADD k 1.5 a inf b -inf c 1.0000000000000001e-300 d"][..],
        ),
        (
            b"\x09\x0e\x02\x01a\x01\x021..\x01b\x01\x002\xff".to_vec(),
            &with_ttl[..1],
        ),
        (
            [
                b"\x09\x41\x36\xfe\x01a\xfe\x2c\x01\0\0\0",
                long.as_bytes(),
                b"\xff",
            ]
            .concat(),
            &[&format!("HSET k a {long}")],
        ),
        (
            b"\x16\x02\0\x01a\x011\x80\x00\x1e\x84\x80\x01b\x012".to_vec(),
            &with_ttl,
        ),
        (
            [b"\x17", &packed(&["a", "1", "0", "b", "2", "2000000"])[..]].concat(),
            &with_ttl,
        ),
        (
            [
                b"\x1d\0",
                &packed(&["a", "b"])[..],
                &packed(&["7", "1", "2"]),
            ]
            .concat(),
            &with_ttl[..1],
        ),
        (b"\x1f\x01\x02\x01a\x01b\x011\x012".to_vec(), &with_ttl[..1]),
    ] {
        let (payload, mut built) = (seal(body.clone(), 12), TestClient::new());
        commands.iter().for_each(|line| _ = built.run(line));
        let mut restored = TestClient::at_level(REDIS_8_LEVEL - 1);
        let refusal = format!(
            "ERR Bad data format: type {} of RDB version 12 is not supported",
            body[0]
        );
        assert_eq!(restore(&mut restored, &payload), Reply::error(refusal));
        restored.level = REDIS_8_LEVEL;
        assert_eq!(restore(&mut restored, &payload), Reply::Ok, "{body:x?}");
        assert_eq!(contents(&mut restored), contents(&mut built), "{body:x?}");
        for len in 1..body.len() {
            assert_eq!(
                restore(&mut restored, &seal(body[..len].into(), 12)),
                malformed()
            );
        }
    }
}

#[test]
fn invalid_values_in_rare_encodings_are_refused() {
    for (what, body) in [
        ("NaN", b"\x03\x01\x01a\xfd".to_vec()),
        ("no number", b"\x03\x01\x01a\x01x".to_vec()),
        ("wrong count", b"\x09\x07\x02\x01a\x01\x001\xff".to_vec()),
        ("no template", b"\x20\x07\x011".to_vec()),
        (
            "repeated name",
            b"\x1f\x01\x02\x01a\x01a\x011\x012".to_vec(),
        ),
        (
            "surplus value",
            [b"\x1d\0", &packed(&["a"])[..], &packed(&["7", "1", "2"])].concat(),
        ),
    ] {
        let reply = restore(&mut TestClient::at_level(REDIS_8_LEVEL), &seal(body, 15));
        assert_eq!(reply, malformed(), "{what}");
    }
}

#[test]
fn a_payload_may_omit_its_checksum_from_the_level_on() {
    let payload = b"\0\x01a\x0f\0\0\0\0\0\0\0\0\0";
    assert!(restore(&mut TestClient::at_level(REDIS_8_LEVEL - 1), payload).is_error());
    assert_eq!(
        restore(&mut TestClient::at_level(REDIS_8_LEVEL), payload),
        Reply::Ok
    );
}

#[test]
fn a_file_of_redis_8_10_shares_templates_between_hashes() {
    let lines = read_file(
        15,
        &[
            b"\xf2\x07\x02\x01a\x01b\xf2\x08\x01\x01c",
            b"\x1e\x01h",
            &packed(&["7", "1", "x"]),
            b"\x20\x01i\x08\x01y",
            b"\x20\x01j\x09\x01y",
        ],
    );
    assert_eq!(lines, ["a=1", "b=x", "c=y", "the value is malformed"]);
}

#[test]
fn types_that_kvd_lacks_are_named() {
    let array = b"\x1c\x01k\x03\x01\x05\0\0\x01x\x01\x0112345678\x40\xff\x03\x01y";
    assert_eq!(
        read_file(15, &[array, b"\x04\x01h\x01\x01a\x01b", b"\x21\x01k"]),
        [
            "the array type is not supported",
            "a=b",
            "the GCRA type is not supported"
        ]
    );
    assert_eq!(
        read_file(15, &[b"\x63\x01k"]),
        ["type 99 of RDB version 15 is not supported"]
    );
    let module = read_file(8, &[b"\x06\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x00"]);
    assert!(
        module[0].starts_with("the module type ReJSON-RL"),
        "{module:?}"
    );
}

#[test]
fn a_wrong_stream_length_is_corrected_with_a_warning() {
    let mut client = TestClient::at_level(REDIS_8_LEVEL);
    client.run("XADD k 1 a b");
    client.run("XADD k 2 a b");
    let (expected, payload) = (contents(&mut client), dump(&mut client));
    let mut body = unseal(&payload).unwrap().0.to_vec();
    let at = memchr::memmem::rfind(&body, b"\xff\x02").unwrap() + 1;
    assert!(read_file(10, &[b"\x13\x01k", &body[1..]]).is_empty());
    for stored in [0, 5] {
        body[at] = stored;
        assert_eq!(restore(&mut client, &seal(body.clone(), 10)), Reply::Ok);
        assert_eq!(contents(&mut client), expected);
        assert_eq!(client.run("XLEN k"), Reply::Int(2));
        assert_eq!(
            read_file(10, &[b"\x13\x01k", &body[1..]]),
            [format!(
                "the stream has 2 entries, but its stored length is {stored}; the length is corrected"
            )]
        );
    }
}

#[test]
fn the_tokens_of_producers_are_restored_from_their_level_on() {
    // An empty stream whose producer p has called the entry 999999-0 t.
    let body = b"\x1a\0\0\x80\0\x0f\x42\x3f\0\0\0\0\0\x01\0\x05\x09\x01\x01p\x01\x01t\x80\0\x0f\x42\x3f\0\x01\0";
    for (level, id) in [
        (REDIS_8_LEVEL - 1, "1000000-0"),
        (REDIS_8_LEVEL, "999999-0"),
    ] {
        let mut client = TestClient::at_level(level);
        assert_eq!(restore(&mut client, &seal(body.to_vec(), 13)), Reply::Ok);
        assert_eq!(client.run("XADD k IDMP p t * a b"), Reply::bulk(id));
    }
}
