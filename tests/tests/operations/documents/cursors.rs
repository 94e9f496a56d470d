//! The cursors of FT.AGGREGATE.

use kvd::resp::Reply;
use kvd_tests::{Client, assert_error, cluster, shared, until, words};

use crate::dialogue::Dialogue as _;
use crate::durability::disk::on_volume;

const OPEN: &str = "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 100";
const DOCUMENTS: usize = 500;

fn fill(client: &mut Client) {
    client.asks("FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC", "OK");
    let pad = "x".repeat(500);
    (0..DOCUMENTS).for_each(|n| client.say(&format!("HSET d:{n} n {n} pad {pad}")));
    (0..DOCUMENTS).for_each(|_| client.hears("2"));
}

/// The rows, and the id.
fn page(client: &mut Client, request: &str) -> (Vec<Reply>, i64) {
    split(&client.run(request))
}

fn split(page: &Reply) -> (Vec<Reply>, i64) {
    match page {
        Reply::Array(parts) if let [Reply::Array(rows), Reply::Int(id)] = &parts[..] => {
            (rows[1..].to_vec(), *id)
        }
        other => panic!("no page: {other:?}"),
    }
}

#[test]
fn a_cursor_gives_the_rows_of_one_view_to_any_connection_of_its_user() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut client = node.client();
    fill(&mut client);
    let (all, none) = page(&mut client, "FT.AGGREGATE i * LOAD * WITHCURSOR");
    assert_eq!((all.len(), none), (DOCUMENTS, 0));
    let (mut rows, id) = page(&mut client, OPEN);
    client.asks("FLUSHALL", "OK");
    for (option, count, next) in [("", 100, id), (" COUNT 150", 150, id), ("", 150, 0)] {
        let (more, left) = page(
            &mut node.client(),
            &format!("FT.CURSOR READ i {id}{option}"),
        );
        assert_eq!((more.len(), left), (count, next));
        rows.extend(more);
    }
    assert!(rows == all);
    client.asks(&format!("FT.CURSOR READ i {id}"), "-Cursor");
}

#[test]
fn a_cursor_that_is_gone_or_anothers_is_an_error() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = &mut cluster(temp.path(), &["redb"])[0];
    let (mut admin, mut user) = (node.client(), node.client());
    fill(&mut admin);
    user.asks("ACL SETUSER u on nopass ~d:* +@read; AUTH u any", "OK; OK");
    let read = |id| format!("FT.CURSOR READ i {id}");

    let (_, id) = page(&mut user, &format!("{OPEN} MAXIDLE 1"));
    until("its rows are freed", || {
        node.info_number("reply_spool_bytes") == 0
    });
    user.asks(&read(id), "-Cursor");

    let (_, id) = page(&mut user, OPEN);
    assert!(node.info_number("reply_spool_bytes") > 0);
    admin.asks(&read(id), "-Cursor");
    assert_eq!(page(&mut user, &read(id)).1, id);
    admin.asks("ACL SETUSER u resetkeys", "OK");
    user.asks(&read(id), "-NOPERM");

    let (_, id) = page(&mut admin, OPEN);
    admin.asks(
        &format!("FT.CURSOR DEL i {id}; {}", read(id)),
        "OK; -Cursor",
    );

    let (_, id) = page(&mut admin, OPEN);
    node.kill();
    node.start();
    node.client().asks(&read(id), "-Cursor");
}

/// A transaction builds its reply in memory.
#[test]
fn a_streamed_page_equals_that_of_a_transaction_in_both_protocols() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    fill(&mut node.client());
    for protocol in ["2", "3"] {
        let read = || {
            format!(
                "FT.CURSOR READ i {} COUNT 400",
                page(&mut node.client(), OPEN).1
            )
        };
        let mut client = node.client();
        client.call(&["HELLO", protocol]);
        let streamed = client.run(&read());
        client.asks(&format!("MULTI; {}", read()), "OK; QUEUED");
        assert!(
            client.run("EXEC") == Reply::Array(vec![streamed]),
            "RESP{protocol}"
        );
    }
}

const CURSORS_MAX: usize = 1024;
const OPEN_SHORT: &str = "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 2";

fn fill_short(client: &mut Client) {
    client.asks("FT.CREATE i SCHEMA n NUMERIC", "OK");
    (0..9).for_each(|n| client.asks(&format!("HSET d:{n} n {n}"), "1"));
}

fn can_read(client: &mut Client, id: i64) -> bool {
    !client
        .call(&["FT.CURSOR", "READ", "i", &id.to_string()])
        .is_error()
}

#[test]
fn the_oldest_unread_cursor_of_the_same_user_makes_room() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = &cluster(temp.path(), &["redb"])[0];
    let (mut client, mut other) = (node.client(), node.client());
    fill_short(&mut client);
    other.asks("ACL SETUSER u on nopass ~* +@read; AUTH u any", "OK; OK");
    let (_, of_other) = page(&mut other, OPEN_SHORT);
    let (_, in_use) = page(&mut client, OPEN_SHORT);
    assert!(can_read(&mut client, in_use));

    let ids: Vec<_> = (0..1100).map(|_| page(&mut client, OPEN_SHORT).1).collect();
    for (newer, id) in ids.into_iter().rev().enumerate() {
        assert_eq!(can_read(&mut client, id), newer < CURSORS_MAX - 1);
    }
    assert_error(client.call(&words(OPEN_SHORT)), "too many open cursors");
    assert!(can_read(&mut client, in_use) && can_read(&mut other, of_other));
}

#[test]
fn the_limit_of_cursors_holds_within_one_transaction() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut client = node.client();
    fill_short(&mut client);
    client.asks("MULTI", "OK");
    (0..1030).for_each(|_| client.asks(OPEN_SHORT, "QUEUED"));
    let Reply::Array(replies) = client.run("EXEC") else {
        panic!("not executed")
    };
    assert_eq!(replies.len(), 1030);
    for (newer, reply) in replies.iter().rev().enumerate() {
        assert_eq!(can_read(&mut client, split(reply).1), newer < CURSORS_MAX);
    }
}

#[test]
fn unread_cursors_make_room_on_the_disk() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = on_volume(temp.path(), "node", 176 << 20);
    node.start();
    let mut client = node.client();
    fill_short(&mut client);
    for n in 0..9 {
        let set = ["HSET", &format!("d:{n}"), "pad", &"x".repeat(200_000)];
        assert_eq!(client.call(&set), Reply::Int(1));
    }
    let open = |_| page(&mut client, "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 1").1;
    let ids: Vec<_> = (0..60).map(open).collect();
    assert!(!can_read(&mut client, ids[0]) && can_read(&mut client, ids[59]));
}

#[test]
fn a_user_who_cannot_read_a_cursor_gets_the_whole_result() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = &cluster(temp.path(), &["redb"])[0];
    fill_short(&mut node.client());
    for (rules, rows) in [
        ("", 9),
        (" +ft.cursor|del", 9),
        (" (~other:* +ft.cursor)", 9),
        (" +ft.cursor|read", 2),
    ] {
        let mut client = node.client();
        let user = format!("ACL SETUSER u reset on nopass ~* +ft.aggregate{rules}; AUTH u any");
        client.asks(&user, "OK; OK");
        let (first, id) = page(&mut client, OPEN_SHORT);
        assert_eq!((first.len(), id == 0), (rows, rows == 9), "{rules}");
    }
}
