//! The collections, databases, scripts and users that `write_level_4` in
//! `tests/releases/data/create` wrote.

use kvd::resp::Reply;
use kvd_tests::{Client, Node};

/// Checks the data whose names start with `prefix`. It was swapped from `flushed` to `database`.
pub(super) fn check(node: &Node, prefix: &str, flushed: u8, database: u8) {
    let mut session = Session(node.client());
    session.expect(&format!("SELECT {flushed}"), "OK");
    session.expect("DBSIZE", "0");
    session.expect(&format!("SELECT {database}"), "OK");
    // New pages must not take the place of old ones.
    session.expect(&format!("COPY {prefix}:paged:zset copy"), "1");
    session.expect("DEL copy", "1");
    for (size, count) in [("inline", 4), ("paged", 300)] {
        collections(&mut session, &format!("{prefix}:{size}"), count);
    }
    let digits: String = (1..=9000).map(|n| n.to_string()).collect();
    session.expect(&format!("HGET {prefix}:overflow field"), &digits);
    session.expect("DBSIZE", "19");

    session.expect("SELECT 15", "OK");
    session.expect("DBSIZE", "6");
    scripts(&mut session, prefix);
    users(node, prefix);
}

pub(super) fn collections(session: &mut Session, key: &str, count: u64) {
    let each = |template| numbered(template, 1..=count);
    session.expect(&format!("LRANGE {key}:list 0 -1"), &each("element-#"));
    session.expect(&format!("EXPIRETIME {key}:list"), "32503680002");

    session.expect(&format!("SCARD {key}:set"), &count.to_string());
    let members = each("member-#");
    session.expect(&format!("SMISMEMBER {key}:set {members}"), &each("1"));

    let zset = format!("{key}:zset");
    session.expect(&format!("ZRANGE {zset} 0 -1"), &members);
    session.expect(&format!("ZMSCORE {zset} {members}"), &each("#.5"));

    let hash = format!("{key}:hash");
    let fields = each("field-#");
    session.expect(&format!("HLEN {hash}"), &count.to_string());
    session.expect(&format!("HMGET {hash} {fields}"), &each("value-#"));
    session.expect(
        &format!("HEXPIRETIME {hash} FIELDS 4 field-1 field-2 field-{count} expired"),
        "32503680001 -1 32503680001 -2",
    );

    let stream = format!("{key}:stream");
    session.expect(&format!("XRANGE {stream} - +"), &each("#-1 field value-#"));
    let (pending, delivered) = (count - 2, count - 1);
    session.expect(
        &format!("XPENDING {stream} group"),
        &format!("{pending} 2-1 {delivered}-1 consumer {pending}"),
    );
    let groups = session.call(&format!("XINFO GROUPS {stream}"));
    let position = format!("last-delivered-id {delivered}-1 ");
    assert!(groups.contains(&position), "{stream}: {groups}");
    let info = session.call(&format!("XINFO STREAM {stream}"));
    let added = count + 1;
    let history = format!(
        "last-generated-id {added}-1 max-deleted-entry-id {added}-1 entries-added {added} "
    );
    assert!(info.contains(&history), "{stream}: {info}");

    let padding = "\0".repeat(count as usize * 20 - 4);
    session.expect(&format!("GET {key}:string"), &format!("head{padding}tail"));
    session.expect(&format!("BITCOUNT {key}:bitmap"), "1");
    let bit = (count * 200).to_string();
    session.expect(&format!("BITPOS {key}:bitmap 1"), &bit);

    let sketch = format!("{key}:hyperloglog");
    session.expect(&format!("PFADD {sketch} {}", each("element-#")), "0");
    let estimate: u64 = session.call(&format!("PFCOUNT {sketch}")).parse().unwrap();
    assert!(estimate.abs_diff(count) <= count / 50, "{estimate}");

    session.expect(&format!("ZCARD {key}:geo"), &count.to_string());
    let near = format!("GEOSEARCH {key}:geo FROMLONLAT 13.4 38.4 BYRADIUS 1 m ASC");
    let found = session.call(&near);
    assert!(found.split(' ').any(|name| name == "place-4"), "{found}");
}

fn scripts(session: &mut Session, prefix: &str) {
    let sha = match prefix {
        "early" => "897217222b653139caeb9252b43137ffa3826ed1",
        _ => "972995b158119a4346c5b0284d13fc13b0ed1654",
    };
    session.expect(&format!("EVALSHA {sha} 0"), &format!("{prefix} loaded"));
    session.expect(&format!("GET {prefix}:evaluated"), "7");
    session.expect(&format!("FCALL {prefix}_add 1 {prefix}:called"), "2");
    session.expect(&format!("DECR {prefix}:called"), "1");
}

fn users(node: &Node, prefix: &str) {
    let mut session = Session(node.client());
    session.expect(
        "ACL USERS",
        "default early early-disabled late late-disabled",
    );
    for login in [
        format!("{prefix} wrong"),
        format!("{prefix}-disabled {prefix}-password"),
        format!("{prefix}-deleted {prefix}-password"),
    ] {
        session.expect(&format!("AUTH {login}"), "WRONGPASS");
    }
    session.expect(&format!("AUTH {prefix} {prefix}-password"), "OK");
    session.expect("SELECT 15", "OK");
    session.expect(&format!("GET {prefix}:last"), "x");
    session.expect(&format!("PUBLISH {prefix}.news x"), "0");
    session.expect("STRLEN selector:key", "0");
    for denied in [
        "GET other",
        "PUBLISH other x",
        &format!("STRLEN {prefix}:last"),
        &format!("DEL {prefix}:last"),
    ] {
        session.expect(denied, "NOPERM");
    }
}

/// `template` for each number, which replaces its `#`.
fn numbered(template: &str, numbers: impl Iterator<Item = u64>) -> String {
    let words = numbers.map(|n| template.replace('#', &n.to_string()));
    words.collect::<Vec<_>>().join(" ")
}

/// A connection whose commands and replies are words, separated by spaces.
pub(super) struct Session(pub(super) Client);

impl Session {
    pub(super) fn call(&mut self, line: &str) -> String {
        words(&self.0.call(&line.split(' ').collect::<Vec<_>>()))
    }

    #[track_caller]
    pub(super) fn expect(&mut self, line: &str, expected: &str) {
        assert_eq!(self.call(line), expected, "{line}");
    }
}

/// A reply with its arrays flattened. An error is its prefix.
fn words(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => items.iter().map(words).collect::<Vec<_>>().join(" "),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Ok => "OK".to_owned(),
        other => (other.error_prefix()).map_or_else(|| format!("{other:?}"), str::to_owned),
    }
}
