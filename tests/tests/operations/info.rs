//! INFO and CLIENT LIST report measured values.

use std::collections::BTreeMap;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, shared, until};

use crate::dialogue::shown;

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
        assert_eq!(node.info_number("client_recent_max_input_buffer"), 90_000);
        assert!(node.info_number("mem_clients_normal") >= 90_000);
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
        until("INFO has the largest output", || {
            node.info_number("client_recent_max_output_buffer") > 0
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

/// The fields that Zabbix's template reads of every server.
const MONITORED_FIELDS: &str = "
    used_cpu_sys used_cpu_sys_children used_cpu_user used_cpu_user_children
    blocked_clients client_recent_max_input_buffer client_recent_max_output_buffer connected_clients
    cluster_enabled
    used_memory used_memory_lua used_memory_peak used_memory_rss mem_fragmentation_ratio
    aof_current_rewrite_time_sec aof_enabled aof_last_bgrewrite_status aof_last_rewrite_time_sec
    aof_last_write_status aof_rewrite_in_progress aof_rewrite_scheduled loading
    rdb_bgsave_in_progress rdb_changes_since_last_save rdb_current_bgsave_time_sec
    rdb_last_bgsave_status rdb_last_bgsave_time_sec rdb_last_save_time
    connected_slaves repl_backlog_active repl_backlog_first_byte_offset repl_backlog_histlen
    repl_backlog_size role master_repl_offset
    process_id redis_mode redis_version tcp_port uptime_in_seconds
    evicted_keys expired_keys instantaneous_input_kbps instantaneous_ops_per_sec
    instantaneous_output_kbps keyspace_hits keyspace_misses latest_fork_usec migrate_cached_sockets
    pubsub_channels pubsub_patterns rejected_connections sync_full sync_partial_err sync_partial_ok
    total_commands_processed total_connections_received total_net_input_bytes total_net_output_bytes";

#[test]
fn info_has_the_fields_that_zabbix_reads() {
    with_node(|node| {
        let mut client = node.client();
        client.run("SET k v");
        assert!(client.call(&["PSYNC", "0123", "5"]).is_error());
        let mut replica = node.client();
        assert_eq!(replica.run("REPLCONF rdb-only 1"), Reply::Ok);
        replica.send(&["SYNC"]).unwrap();
        until("the file is sent", || node.info_number("sync_full") == 1);
        let info = shown(&client.run("INFO"));
        let fields: BTreeMap<_, _> = info
            .lines()
            .filter_map(|line| line.split_once(':'))
            .collect();
        for name in MONITORED_FIELDS.split_whitespace() {
            assert!(fields.contains_key(name), "{name}");
        }
        let number = |name| fields[name].parse::<u64>().unwrap();
        assert_eq!(
            [number("sync_partial_ok"), number("sync_partial_err")],
            [0, 1]
        );
        assert_eq!(
            number("repl_backlog_first_byte_offset") + number("repl_backlog_histlen"),
            number("master_repl_offset") + 1
        );
    });
}
