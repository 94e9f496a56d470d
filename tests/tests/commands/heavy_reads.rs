//! Many clients whose reads, replies or messages take much memory.

use std::io::Read as _;
use std::net::Shutdown;
use std::thread;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, alone, assert_error, shared, until, words};
use rustix::net::sockopt;

use super::heavy_writes::{assert_fits, repeated, small_node};
use crate::dialogue::{Dialogue as _, shown};

const MB: usize = 1_000_000;

fn at_once(node: &Node, clients: usize, each: impl Fn(Client) + Sync) {
    thread::scope(|scope| {
        for client in (0..clients).map(|_| node.client()).collect::<Vec<_>>() {
            scope.spawn(|| each(client));
        }
    });
}

/// Creates the index `i`, whose hashes have 1 MB each.
fn large_hashes(node: &Node, count: usize) {
    let (mut client, body) = (node.client(), "x".repeat(MB));
    client.asks("FT.CREATE i SCHEMA n NUMERIC", "OK");
    for n in 0..count {
        assert_eq!(
            client.call(&["HSET", &format!("h{n}"), "n", "1", "body", &body]),
            Reply::Int(2)
        );
    }
}

#[test]
fn forty_readers_of_a_large_document_fit_the_container() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = small_node(temp.path());
    let element = format!(r#"{{"a":"{}"}}"#, "x".repeat(190));
    let document = format!(r#"{{"l":[{}],"n":7}}"#, vec![element; 25_000].join(","));
    assert_eq!(
        node.client().call(&["JSON.SET", "d", "$", &document]),
        Reply::Ok
    );
    // Each reader now gets the document from the engine.
    assert_eq!(node.terminate(), Some(0));
    node.start();
    for (read, reply) in [("JSON.GET d $.n", "[7]"), ("JSON.TYPE d $..n", "[integer]")] {
        at_once(&node, 40, |mut client| client.asks(read, reply));
        assert_fits(&node, read);
    }
}

#[test]
fn a_dozen_searches_with_large_results_fit_the_container() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    large_hashes(&node, 60);
    // The queries wait for each other's memory, which a busy machine stretches beyond the default limit.
    let query = "FT.SEARCH i * LIMIT 0 60 TIMEOUT 0";
    at_once(&node, 12, |mut client| {
        assert_eq!(client.run(query).bytes() / MB, 60);
    });
    assert_fits(&node, "FT.SEARCH");
}

#[test]
fn unread_replies_of_transactions_and_writes_fit_the_container() {
    const CLIENTS: u64 = 30;
    // Only a deferred batch waits for the spool. On a busy machine each transaction can get an entry of
    // its own, so that none is deferred and their replies pile up.
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    node.client().call(&["SET", "k", &"x".repeat(MB)]);
    for read in ["GET k", "GETEX k"] {
        let mut clients: Vec<_> = (0..CLIENTS).map(|_| node.client()).collect();
        for client in &mut clients {
            client.asks("MULTI", "OK");
            client.asks(
                &repeated(16, |_| read.into()),
                &repeated(16, |_| "QUEUED".into()),
            );
        }
        clients.iter_mut().for_each(|client| client.say("EXEC"));
        for client in &clients {
            let socket = client.split_writer();
            until("the reply begins", || socket.peek(&mut [0]).is_ok());
        }
        for client in &mut clients {
            assert_eq!(client.receive().unwrap().bytes() / MB, 16);
        }
        assert_fits(&node, read);
    }
}

/// Waits behind [`endless_query`] until its time limit.
const WAITING_QUERY: &str = "FT.SEARCH i * LIMIT 0 20 TIMEOUT 1500";

/// Starts an oversized query on twenty [`large_hashes`], which lasts for minutes.
fn endless_query(node: &Node) -> Client {
    endless_query_between(node, "", "")
}

fn endless_query_between(node: &Node, before: &str, after: &str) -> Client {
    let mut client = node.client();
    let steps = " APPLY strlen(upper(lower(upper(lower(upper(@body)))))) AS a".repeat(200);
    client.say(&format!(
        "{before}FT.AGGREGATE i * TIMEOUT 0 LOAD 2 @n @body SORTBY 1 @n MAX 20{steps}{after}"
    ));
    until("the query is oversized", || {
        node.info_number("oversized_reads") == 1
    });
    client
}

fn reset(client: Client) {
    sockopt::set_socket_linger(client.split_writer(), Some(Duration::ZERO)).unwrap();
}

#[test]
fn an_oversized_query_holds_up_only_its_like_and_ends_with_a_reset() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    large_hashes(&node, 20);
    let endless = endless_query(&node);
    let mut other = node.client();
    assert_eq!(other.run("FT.SEARCH i * LIMIT 0 2").bytes() / MB, 2);
    assert_error(other.call(&words(WAITING_QUERY)), "Timeout limit");
    reset(endless);
    assert_eq!(other.run("FT.SEARCH i * LIMIT 0 20").bytes() / MB, 20);
    assert_eq!(node.info("cmdstat_ft.aggregate"), None);
}

#[test]
fn a_reset_ends_a_query_in_a_transaction_and_the_other_commands_take_effect() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    large_hashes(&node, 20);
    reset(endless_query_between(
        &node,
        "CLIENT REPLY OFF; WATCH w; MULTI; ",
        "; SELECT 1; EXEC; SET k 1",
    ));
    until("the query has ended", || {
        node.info_number("oversized_reads") == 0
    });
    let mut client = node.client();
    client.asks("SELECT 1", "OK");
    until("the write is applied", || {
        client.run("EXISTS k") == Reply::Int(1)
    });
}

#[test]
fn a_client_that_ends_its_input_during_a_query_gets_its_replies_and_no_other_byte() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    large_hashes(&node, 20);
    let _endless = endless_query(&node);
    let mut client = node.client();
    let mut socket = client.split_writer();
    sockopt::set_socket_oobinline(&socket, true).unwrap();
    client.say(&format!("{WAITING_QUERY}; INCR n"));
    socket.shutdown(Shutdown::Write).unwrap();
    let mut received = String::new();
    socket.read_to_string(&mut received).unwrap();
    assert_eq!(received, "-Timeout limit was reached\r\n:1\r\n");
}

#[test]
fn a_write_behind_a_query_is_applied_after_its_client_has_gone() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    large_hashes(&node, 20);
    let _endless = endless_query(&node);
    for (key, leave) in [("closed", drop as fn(Client)), ("reset", reset)] {
        let mut client = node.client();
        let waits = node.info_number("read_memory_waits");
        client.say(&format!("CLIENT REPLY OFF; {WAITING_QUERY}; SET {key} 1"));
        until("the query waits", || {
            node.info_number("read_memory_waits") > waits
        });
        leave(client);
        until(&format!("the key '{key}' is set"), || {
            node.client().call(&["EXISTS", key]) == Reply::Int(1)
        });
    }
}

#[test]
fn read_only_scripts_that_build_large_tables_fit_the_container() {
    // Lua hashes a sample of each string. Strings that differ only at one end would all collide.
    const SCRIPT: &str = "local t = {} for n = 1, 34000 do t[n] = string.rep(tostring(10000 + n), 400) end for n = 1, 3e6 do end return #t";
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    at_once(&node, 4, |mut client| {
        assert_eq!(client.call(&["EVAL_RO", SCRIPT, "0"]), Reply::Int(34_000));
    });
    assert_fits(&node, "EVAL_RO");
}

#[test]
fn a_large_entry_for_many_blocked_readers_fits_the_container() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    let mut readers: Vec<_> = (0..40).map(|_| node.client()).collect();
    readers
        .iter_mut()
        .for_each(|it| it.say("XREAD BLOCK 0 STREAMS other s $ $"));
    until("all are blocked", || {
        node.info_number("blocked_clients") == 40
    });
    node.client()
        .call(&["XADD", "s", "*", "f", &"x".repeat(6 * MB)]);
    for reader in &mut readers {
        assert_eq!(reader.receive().unwrap().bytes() / MB, 6);
    }
    assert_fits(&node, "XREAD");
}

fn subscriber(node: &Node, channel: &str) -> Client {
    let mut client = node.client();
    client.asks(
        &format!("SUBSCRIBE {channel}"),
        &format!("[subscribe {channel} 1]"),
    );
    client
}

#[test]
fn on_a_full_disk_the_slowest_of_many_lagging_subscribers_are_closed() {
    const LAGGING: usize = 20;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = Node::new(temp.path(), "node0", "redb")
        .with(&["--maxmemory=128mb", "--min-free-bytes=1000000000000000"]);
    node.start();
    let lagging: Vec<_> = (0..LAGGING)
        .map(|n| subscriber(&node, &n.to_string()))
        .collect();
    let (mut prompt, mut publisher) = (subscriber(&node, "0"), node.client());
    let message = "x".repeat(MB / 4);
    for _ in 0..100 {
        for n in 0..LAGGING {
            publisher.call(&["PUBLISH", &n.to_string(), &message]);
        }
        assert!(prompt.receive().unwrap().bytes() > message.len());
    }
    assert_fits(&node, "PUBLISH");
    node.await_log("closing a slow subscriber");
    drop(lagging);
    until("no message is left", || {
        node.info_number("push_memory_bytes") == 0
    });
}

#[test]
fn lagging_subscribers_of_one_channel_share_its_messages_and_lose_none() {
    const MESSAGES: usize = 2000;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    let mut lagging: Vec<_> = (0..20).map(|_| subscriber(&node, "c")).collect();
    let (mut publisher, pad) = (node.client(), "x".repeat(12_000));
    for n in 0..MESSAGES {
        assert_eq!(
            publisher.call(&["PUBLISH", "c", &format!("{n}{pad}")]),
            Reply::Int(20)
        );
    }
    for n in 0..MESSAGES {
        for client in &mut lagging {
            assert!(shown(&client.receive().unwrap()).starts_with(&format!("[message c {n}x")));
        }
    }
    assert_fits(&node, "PUBLISH");
}

#[test]
fn slow_queries_beside_scans_hold_up_no_other_scan_or_query() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    let mut light = node.client();
    light.asks("FT.CREATE i SCHEMA n NUMERIC SORTABLE", "OK");
    let fill = "for n = 1, 20000 do redis.call('HSET', n, 'n', n) end";
    assert_eq!(light.call(&["EVAL", fill, "0"]), Reply::Null);
    let slow = format!(
        "FT.AGGREGATE i * APPLY {}1 AS z GROUPBY 0 REDUCE SUM 1 @z TIMEOUT 0\r\n",
        "@n+".repeat(1000)
    )
    .repeat(500);
    let _heavy = [(); 3].map(|()| {
        let mut client = node.client();
        client
            .send_raw(format!("MULTI\r\nKEYS none\r\n{slow}EXEC\r\n").as_bytes())
            .unwrap();
        client
    });
    until("the transactions have begun", || {
        shown(&light.run("CLIENT LIST")).matches("cmd=exec").count() == 3
    });
    for _ in 0..3 {
        light.asks("KEYS 7; FT.SEARCH i * LIMIT 0 0", "[7]; [20000]");
    }
}

#[test]
fn lagging_subscribers_under_their_limit_get_every_message_through_the_spool() {
    const MESSAGES: usize = 500;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    let mut lagging: Vec<_> = (0..12).map(|n| subscriber(&node, &n.to_string())).collect();
    let mut publisher = node.client();
    let message = |n| format!("{n}{}", "x".repeat(50_000));
    let mut publish = |channel: usize, n| {
        assert_eq!(
            publisher.call(&["PUBLISH", &channel.to_string(), &message(n)]),
            Reply::Int(1)
        );
    };
    for n in 0..MESSAGES {
        (0..lagging.len()).for_each(|channel| publish(channel, n));
    }
    assert!(node.info_number("reply_spool_bytes") > 0);
    // More arrive while the first are read back.
    for n in 0..MESSAGES + 100 {
        for (channel, client) in lagging.iter_mut().enumerate() {
            assert!(
                shown(&client.receive().unwrap()) == format!("[message {channel} {}]", message(n))
            );
            if n < 100 {
                publish(channel, MESSAGES + n);
            }
        }
    }
    assert_fits(&node, "PUBLISH");
    until("no message is left", || {
        node.info_number("push_memory_bytes") + node.info_number("reply_spool_bytes") == 0
    });
}

#[test]
fn a_large_value_is_read_beside_an_oversized_query() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    large_hashes(&node, 20);
    let mut client = node.client();
    client.call(&["SET", "large", &"x".repeat(10 * MB)]);
    let _endless = endless_query(&node);
    assert_eq!(client.run("GET large").bytes() / MB, 10);
    assert_eq!(node.info("cmdstat_ft.aggregate"), None);
}

#[test]
fn the_time_limit_ends_a_costly_expression_within_its_row() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    large_hashes(&node, 1);
    let sum = ["strlen(upper(lower(@body)))"; 100].join("+");
    for step in [format!("APPLY {sum} AS a"), format!("FILTER {sum}")] {
        let query = format!("FT.AGGREGATE i * TIMEOUT 100 LOAD 1 @body {step}");
        assert_error(node.client().call(&words(&query)), "Timeout limit");
    }
}

#[test]
fn twenty_large_pages_of_cursors_fit_the_container() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    let mut admin = node.client();
    admin.asks("FT.CREATE i SCHEMA n NUMERIC", "OK");
    for n in 0..1010 {
        admin.run(&format!("HSET h{n} n 1 body {}", "x".repeat(15_000)));
    }
    let all_open = std::sync::Barrier::new(20);
    at_once(&node, 20, |mut client| {
        let first = client.call(&words(
            "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 1 TIMEOUT 0",
        ));
        all_open.wait();
        let Reply::Array(first) = first else {
            panic!("{first:?}")
        };
        let page = client.run(&format!("FT.CURSOR READ i {} COUNT 1000", shown(&first[1])));
        assert_eq!(page.bytes() / MB, 15);
    });
    assert_fits(&node, "FT.CURSOR READ");
}
