//! The cursors of FT.AGGREGATE.

use kvd::resp::Reply;
use kvd_tests::{Client, cluster, shared, until};

use crate::dialogue::Dialogue as _;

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
    match &client.run(request) {
        Reply::Array(parts) if let [Reply::Array(rows), Reply::Int(id)] = &parts[..] => {
            (rows[1..].to_vec(), *id)
        }
        other => panic!("{request}: {other:?}"),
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

#[test]
fn the_limit_of_cursors_holds_within_one_transaction() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut client = node.client();
    client.asks(
        "FT.CREATE i SCHEMA n NUMERIC; HSET a n 1; HSET b n 2; MULTI",
        "OK; 1; 1; OK",
    );
    (0..1030).for_each(|_| client.asks("FT.AGGREGATE i * WITHCURSOR COUNT 1", "QUEUED"));
    let Reply::Array(replies) = client.run("EXEC") else {
        panic!("not executed")
    };
    assert_eq!(
        replies.iter().filter(|reply| !reply.is_error()).count(),
        1024
    );
}
