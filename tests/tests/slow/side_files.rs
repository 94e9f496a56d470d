//! Files that Raft does not need. When one hangs, only its own feature fails.

use std::path::Path;
use std::{fs, thread};

use kvd::resp::Reply;
use kvd_tests::s3::S3;
use kvd_tests::tls::authority;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, join, leader, shared, text, transfer_leadership, until,
};

use super::delays::{HANG, delay, delayable, release};
use crate::dialogue::Dialogue as _;
use crate::operations::archive::archived;

const CLIENTS: usize = 50;

/// Runs `scenario` in three clusters. It gets the members that are to hang: the leader, a follower,
/// or all. `configure` gets a folder that the members share.
fn in_each_role(
    configure: impl Fn(Node, &Path) -> Node + Sync,
    scenario: impl Fn(&mut [Node], &[usize]) + Sync,
) {
    let run = |after_leader: &[usize]| {
        let _shared = shared();
        let temp = tempfile::tempdir().unwrap();
        let side = temp.path().join("side");
        fs::create_dir(&side).unwrap();
        let mut nodes = ["node0", "node1", "node2"].map(|name| {
            configure(
                delayable(Node::new(temp.path(), name, "redb").with(&[QUICK_TIMEOUTS])),
                &side,
            )
        });
        join(&mut nodes);
        assert_serving(&nodes);
        let first = leader(&nodes);
        let hung: Vec<_> = after_leader.iter().map(|n| (first + n) % 3).collect();
        scenario(&mut nodes, &hung);
    };
    thread::scope(|scope| {
        for (role, members) in [
            ("leader", &[0][..]),
            ("follower", &[1]),
            ("all", &[0, 1, 2]),
        ] {
            let named = thread::Builder::new().name(format!("hung on: {role}"));
            named.spawn_scoped(scope, move || run(members)).unwrap();
        }
    });
}

fn each<'a>(nodes: &'a [Node], hung: &'a [usize]) -> impl Iterator<Item = &'a Node> {
    hung.iter().map(|n| &nodes[*n])
}

/// Waits until `node` has stored a value. With quick timeouts, a busy machine can cause an election,
/// which leaves the outcome of a write unknown.
fn await_set(node: &Node, key: &str, value: &str) {
    until("a write succeeds", || {
        matches!(node.client().try_call(&["SET", key, value]), Ok(Reply::Ok))
    });
}

/// Every member writes, reads on a worker, changes a setting and answers INFO.
fn assert_serving(nodes: &[Node]) {
    for node in nodes {
        await_set(node, "k", "v");
        node.client()
            .asks("KEYS k; CONFIG SET timeout 0", "[k]; OK");
        assert!(node.info_number("memory_budget") > 0);
    }
}

fn await_status(node: &Node, part: &str) {
    until(&format!("the status has '{part}'"), || {
        format!("{:?}", node.client().call(&["RAFT.STATUS"])).contains(part)
    });
}

fn await_info(node: &Node, field: &str, value: &str) {
    until(&format!("{field} is {value}"), || {
        node.info(field).as_deref() == Some(value)
    });
}

/// Many clients that have sent `requests`.
fn crowd(node: &Node, requests: &str) -> Vec<Client> {
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| node.client()).collect();
    clients.iter_mut().for_each(|client| client.say(requests));
    clients
}

fn assert_all_fail(clients: impl IntoIterator<Item = Client>, part: &str) {
    for mut client in clients {
        let reply = client.receive().unwrap();
        assert!(
            matches!(&reply, Reply::Error(text) if text.contains(part)),
            "{reply:?}"
        );
    }
}

fn restart(node: &mut Node) {
    assert_eq!(node.terminate(), Some(0));
    node.start();
}

#[test]
fn a_hung_backup_directory_is_reported_and_delays_neither_a_stop_nor_a_start() {
    let configure = |node: Node, side: &Path| node.with(&["--backup-dir", text(side)]);
    in_each_role(configure, |nodes, hung| {
        for node in each(nodes, hung) {
            delay(node, "all", HANG, "/side");
            node.client().asks("BGSAVE", "Background saving started");
            assert_all_fail(crowd(node, "BGSAVE"), "already in progress");
        }
        for n in hung {
            await_info(&nodes[*n], "rdb_last_bgsave_status", "err");
            let problem = format!("backups fail on node{n}: the backup directory has not answered");
            await_status(&nodes[(n + 1) % 3], &problem);
        }
        nodes[hung[0]].set_env("KVD_BACKUP_INTERVAL", Some("1h"));
        restart(&mut nodes[hung[0]]);
        assert_serving(nodes);
        for node in each(nodes, hung) {
            release(node);
            await_info(node, "rdb_saves", "1");
        }
        await_status(&nodes[0], "Healthy");
    });
}

fn await_archived(nodes: &[Node]) {
    let node = &nodes[leader(nodes)];
    archived(node);
    await_status(node, "Healthy");
}

#[test]
fn a_hung_archive_directory_is_reported_by_a_leader_even_while_idle() {
    let configure =
        |node: Node, side: &Path| node.with(&["--archive", text(side), "--archive-max-lag=1s"]);
    in_each_role(configure, |nodes, hung| {
        await_archived(nodes);
        each(nodes, hung).for_each(|node| delay(node, "all", HANG, "/side"));
        let n = hung[0];
        if leader(nodes) != n {
            // A follower does not use the archive.
            assert_serving(nodes);
            await_archived(nodes);
            transfer_leadership(nodes, n);
        }
        await_info(&nodes[n], "archive_last_status", "err");
        await_status(
            &nodes[(n + 1) % 3],
            "the archive's directory has not answered",
        );
        transfer_leadership(nodes, n);
        assert_serving(nodes);
        until("the lag grows", || {
            let lag = nodes[n].info("archive_lag_seconds").unwrap();
            lag.parse::<f64>().unwrap() > 0.0
        });
        restart(&mut nodes[n]);
        assert_serving(nodes);
        each(nodes, hung).for_each(release);
        await_archived(nodes);
    });
}

/// The members share the bucket, so it hangs for all, and each leads for a while.
#[test]
fn a_bucket_that_hangs_in_an_idle_listing_is_behind_after_the_next_write() {
    let (_shared, temp, s3) = (shared(), tempfile::tempdir().unwrap(), S3::start(None));
    let mut nodes = ["node0", "node1", "node2"].map(|name| {
        let flags = ["--archive=s3://backups/db", "--archive-max-lag=1s"];
        let node = Node::new(temp.path(), name, "redb").with(&flags);
        s3.variables()
            .iter()
            .fold(node, |node, (name, value)| node.env(name, value))
    });
    join(&mut nodes);
    assert_serving(&nodes);
    await_archived(&nodes);
    s3.state().hangs = true;
    until("a request hangs", || s3.state().unanswered > 0);
    assert_serving(&nodes);
    let first = leader(&nodes);
    await_status(&nodes[(first + 1) % 3], "Degraded: the archive is");
    restart(&mut nodes[first]);
    assert_serving(&nodes);
    await_status(&nodes[first], "Degraded: the archive");
}

#[test]
fn hung_tls_files_fail_only_their_reload() {
    in_each_role(
        |node, _| node.with_tls(),
        |nodes, hung| {
            let mut clients = Vec::new();
            for node in each(nodes, hung) {
                let file = node.tls_file("cert");
                delay(node, "all", HANG, text(&file));
                clients.extend(crowd(
                    node,
                    &format!("CONFIG SET tls-cert-file {}", text(&file)),
                ));
            }
            assert_serving(nodes);
            assert_all_fail(clients, "the TLS files do not answer");
            for node in each(nodes, hung) {
                node.await_log("the TLS files do not answer");
                node.tls_client().asks("GET k", "v");
                let (issued, other) = (authority().server(), node.tls_file("other"));
                fs::write(&other, issued.cert + &issued.key).unwrap();
                let change = format!(
                    "CONFIG SET tls-cert-file {0} tls-key-file {0}",
                    text(&other)
                );
                node.client().asks(&change, "OK");
            }
            assert_eq!(nodes[hung[0]].terminate(), Some(0));
        },
    );
}

#[test]
fn a_hung_log_file_and_standard_error_stop_no_election_exit_or_start() {
    // The first member logs only to standard error, which is a file too.
    let configure = |node: Node, side: &Path| {
        if node.dir.ends_with("node0") {
            return node.log_in(side);
        }
        node.log_in(side)
            .with(&["--logfile", text(&side.join("logfile"))])
    };
    in_each_role(configure, |nodes, hung| {
        for node in each(nodes, hung) {
            delay(node, "write", HANG, "/side/");
            // Each of these logs a warning.
            for mut client in crowd(node, "CONFIG SET locale-collate fr") {
                client.hears("OK");
            }
        }
        transfer_leadership(nodes, (hung[0] + 1) % 3);
        transfer_leadership(nodes, hung[0]);
        assert_serving(nodes);
        assert_eq!(nodes[hung[0]].terminate(), Some(0));
        delay(&nodes[hung[0]], "all", HANG, "/side/");
        nodes[hung[0]].start();
        assert_serving(nodes);
        let node = &nodes[hung[0]];
        release(node);
        until("the queued lines arrive", || {
            node.log().matches("kvd starts").count() == 2
        });
    });
}

#[test]
fn a_hung_reply_spool_refuses_only_what_does_not_fit_in_memory() {
    in_each_role(
        |node, _| node.with(&["--maxmemory=1mb"]),
        |nodes, hung| {
            let long = "x".repeat(600_000);
            await_set(&nodes[0], "long", &long);
            let (too_long, mut clients) =
                (["MGET", "long", "long", "long", "long", "long"], Vec::new());
            for node in each(nodes, hung) {
                delay(node, "all", HANG, "(deleted)");
                clients.extend(crowd(node, &too_long.join(" ")));
            }
            assert_all_fail(clients, "the disk of the reply spool does not answer");
            assert_serving(nodes);
            for node in each(nodes, hung) {
                assert!(node.client().call(&["GET", "long"]) == Reply::bulk(long.clone()));
            }
            assert_eq!(nodes[hung[0]].terminate(), Some(0));
            for node in each(nodes, &hung[1..]) {
                release(node);
                let whole = Reply::Array(vec![Reply::bulk(long.clone()); 5]);
                until("the spool works again", || {
                    node.client().call(&too_long) == whole
                });
            }
        },
    );
}

#[test]
fn hung_exports_take_few_threads_and_none_that_serves_clients() {
    // One stuck socket thread would stop this node.
    in_each_role(
        |node, _| node.env("TOKIO_WORKER_THREADS", "1"),
        |nodes, hung| {
            for node in each(nodes, hung) {
                let tasks = format!("/proc/{}/task", node.pid().unwrap());
                let threads = || fs::read_dir(&tasks).unwrap().count();
                let (mut download, before) = (node.client(), threads());
                assert!(!download.call(&["BACKUP", "OPEN"]).is_error());
                delay(node, "all", HANG, "/out-");
                drop(download);
                let mut clients = crowd(node, "REPLCONF rdb-only 1");
                for client in &mut clients {
                    client.hears("OK");
                    client.say("SYNC");
                }
                for client in clients {
                    let (socket, mut first) = (client.split_writer(), [0]);
                    until("the client is kept waiting", || {
                        socket.peek(&mut first).is_ok()
                    });
                    assert_eq!(first, *b"\n");
                }
                assert!(threads() < before + CLIENTS / 2);
            }
            assert_serving(nodes);
            assert_eq!(nodes[hung[0]].terminate(), Some(0));
        },
    );
}
