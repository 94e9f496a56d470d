//! INFO and CLIENT LIST report measured values.

use kvd::resp::Reply;
use kvd_tests::{Client, Node, shared, until};

fn with_node(test: impl FnOnce(&Node)) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    test(&node);
}

fn observed_client(node: &Node) -> Client {
    let mut client = node.client();
    assert_eq!(client.call(&["CLIENT", "SETNAME", "observed"]), Reply::Ok);
    client
}

/// A field of the observed client's line in CLIENT LIST.
fn field(node: &Node, name: &str) -> String {
    let Reply::Bulk(list) = node.client().call(&["CLIENT", "LIST"]) else {
        panic!("CLIENT LIST is not text");
    };
    let mut lines = str::from_utf8(&list).unwrap().lines();
    let line = lines.find(|line| line.contains(" name=observed ")).unwrap();
    let mut fields = line.split(' ').filter_map(|field| field.split_once('='));
    fields.find(|(key, _)| *key == name).unwrap().1.to_owned()
}

fn number(node: &Node, name: &str) -> usize {
    field(node, name).parse().unwrap()
}

#[test]
fn client_list_follows_the_buffers_and_the_last_command() {
    with_node(|node| {
        let (mut client, long) = (observed_client(node), "x".repeat(100_000));
        assert!(number(node, "fd") > 2);
        client.call(&["PING"]);
        assert_eq!(field(node, "cmd"), "ping");
        client.call(&["MULTI"]);
        let request = kvd_tests::request(&["SET", "k", &long]);
        client.send_raw(&request[..90_000]).unwrap();
        until("the partial request counts", || {
            number(node, "qbuf") == 90_000
        });
        assert!(number(node, "tot-mem") >= 90_000);
        client.send_raw(&request[90_000..]).unwrap();
        client.receive().unwrap();
        assert!(number(node, "multi-mem") > 100_000);
        client.call(&["EXEC"]);
        assert_eq!((number(node, "qbuf"), number(node, "multi-mem")), (0, 0));
        client.send(&["BLPOP", &long[..1000], "0"]).unwrap();
        until("the client blocks", || field(node, "flags") == "b");
        assert!(number(node, "argv-mem") > 1000);
        node.client().call(&["LPUSH", &long[..1000], "v"]);
        client.receive().unwrap();
        client.send_raw(&b"GET k\r\n".repeat(500)).unwrap();
        until("unread replies count", || {
            field(node, "events") == "rw" && number(node, "omem") > 0
        });
    });
}

#[test]
fn client_flags_show_pauses_and_monitors() {
    with_node(|node| {
        let (mut client, mut operator) = (observed_client(node), node.client());
        operator.call(&["CLIENT", "PAUSE", "600000", "WRITE"]);
        client.send(&["SET", "k", "v"]).unwrap();
        until("the client is blocked", || {
            node.info_number("blocked_clients") == 1
        });
        assert_eq!([field(node, "flags"), field(node, "cmd")], ["b", "set"]);
        let unblock = ["CLIENT", "UNBLOCK", &field(node, "id")];
        assert_eq!(operator.call(&unblock), Reply::Int(0));
        operator.call(&["CLIENT", "UNPAUSE"]);
        assert_eq!(client.receive().unwrap(), Reply::Ok);
        assert_eq!(node.info_number("blocked_clients"), 0);
        client.call(&["MONITOR"]);
        assert_eq!(field(node, "flags"), "O");
    });
}

#[test]
fn avg_ttl_is_exact_for_few_keys_and_unbiased_for_many() {
    with_node(|node| {
        let hours = || {
            let line = node.info("db0").unwrap();
            line.rsplit_once('=').unwrap().1.parse::<f64>().unwrap() / 3.6e6
        };
        let mut client = node.client();
        client.call(&["SET", "lasting", "v"]);
        client.call(&["HSET", "hash", "a", "1", "b", "2"]);
        client.call(&["HEXPIRE", "hash", "3600", "FIELDS", "1", "a"]);
        assert_eq!(hours(), 0.0);
        let mut fill = |keys: u32| {
            let sets = (1..=keys).map(|n| format!("SET {n} v EX {}\r\n", n * 3600));
            client
                .send_raw(sets.collect::<String>().as_bytes())
                .unwrap();
            for _ in 0..keys {
                assert_eq!(client.receive().unwrap(), Reply::Ok);
            }
        };
        fill(3);
        assert_eq!(hours().round(), 2.0);
        fill(2000);
        assert!((900.0..1100.0).contains(&hours()), "{}", hours());
    });
}

#[test]
fn an_error_counts_whatever_its_prefix() {
    with_node(|node| {
        node.client().call(&["EVAL", "return {err = 'a:b c'}", "0"]);
        assert_eq!(node.info_number("total_error_replies"), 1);
    });
}
