//! Shards in `kvd status`, INFO and the metrics, and those of `kvd dev`.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::http::{get, listening};
use kvd_tests::shards::{add, start};
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, built, done, free_port, info_of, refused, repository, shared,
    text, until,
};
use rustix::process::{Pid, Signal, kill_process};

use super::cli::{says, shard};
use super::hang_target;
use crate::dialogue::Dialogue as _;

#[test]
fn status_info_and_metrics_show_every_shard() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (mut first, port) = listening(
        Node::new(temp.path(), "node0", "redb").with(&[QUICK_TIMEOUTS]),
        "127.0.0.1",
    );
    first.start();
    first.client().asks("SET a 1", "OK");
    let status = || done(&["status", "--addr", &first.addr()]);
    for text in [status(), get(port, "/v1/status").body] {
        assert!(!text.to_lowercase().contains("shard"), "{text}");
    }
    assert_eq!(first.info("shard_name"), None);

    let mut second = start(temp.path(), 1, 1, &[QUICK_TIMEOUTS]).remove(0);
    add(&first, &second);
    shard(&first, "move 12288-16383 --to shard1");
    until("all is well", || {
        let status = Vec::from_iter(status().split_whitespace()).join(" ");
        status.starts_with("Healthy: all members of 2 shards are up.")
            && status.contains("shard1 up 4096 25.0% 1 node0")
    });
    // Unlike the status, INFO has a count that is up to a second old.
    until("INFO has the key", || {
        first.info("shardstat_shard1").unwrap()
            == "up=1,slots=4096,lost_slots=0,moving_slots=0,members=1,members_down=0,keys=1"
    });
    let metrics = get(port, "/metrics").body;
    says(&metrics, r#"kvd_shard_slots{shard="shard0"} 12288"#);
    says(&metrics, "kvd_shard_moved_keys_total 1");
    let page = std::fs::read_to_string(repository().join("docs/operate/shards.md")).unwrap();
    for name in page.split('`').filter(|word| word.starts_with("kvd_")) {
        assert!(metrics.contains(&format!("\n{name}")), "{name}");
    }
    assert_eq!(get(port, "/shards.js").status, 200);

    second.kill();
    until("it is missed", || {
        status().starts_with("Degraded: shard1 is down.")
    });
    let metrics = get(port, "/metrics").body;
    says(&metrics, r#"kvd_shard_up{shard="shard1"} 0"#);
    says(&metrics, "kvd_shards_down 1");
    assert_eq!(get(port, "/readyz").status, 200);
}

#[test]
fn a_move_that_cannot_end_is_shown() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [first, second] = [0, 1].map(|n| start(temp.path(), n, 1, &[QUICK_TIMEOUTS]).remove(0));
    add(&first, &second);
    let _client = hang_target(&first, &second, "");
    says(
        &first.info("shard_move0").unwrap(),
        "from=shard0,to=shard1,first=15495",
    );
    let status = done(&["status", "--addr", &first.addr()]);
    says(&status, "moving: slot 15495 from shard0 to shard1");
}

/// A running `kvd dev`, stopped when it is dropped.
struct Dev {
    child: Child,
    /// What it printed before it was ready.
    output: String,
}

impl Dev {
    /// Returns once it has printed `ready`.
    fn start(directory: &Path, ports: [u16; 2], flags: &str, ready: &str) -> Self {
        Dev::with_variables(&[], directory, ports, flags, ready)
    }

    fn with_variables(
        variables: &[(&str, &str)],
        directory: &Path,
        [port, raft_port]: [u16; 2],
        flags: &str,
        ready: &str,
    ) -> Self {
        let child = Command::new(built().join("kvd"))
            .envs(variables.iter().copied())
            .args(["dev", text(directory)])
            .args(flags.split_whitespace())
            .args([format!("--port={port}"), format!("--raft-port={raft_port}")])
            .stdout(Stdio::piped())
            .spawn();
        let mut dev = Dev {
            child: child.unwrap(),
            output: String::new(),
        };
        let mut stdout = BufReader::new(dev.child.stdout.as_mut().unwrap());
        while !dev.output.contains(ready) {
            let bytes = stdout.read_line(&mut dev.output).unwrap();
            assert!(bytes > 0, "no '{ready}' in:\n{}", dev.output);
        }
        dev
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            // It may exit in the meantime.
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
        self.child.wait().unwrap();
    }
}

/// The first of `count` consecutive free ports.
fn free_ports(count: u16) -> u16 {
    loop {
        let first = free_port();
        if (1..count).all(|n| free_port() == first + n) {
            return first;
        }
    }
}

#[test]
fn the_nodes_of_dev_share_one_default_memory_budget() {
    const BUDGET: &str = "backend_memory_budget_bytes";
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let whole = start(temp.path(), 0, 1, &[])[0].info_number(BUDGET);
    let (directory, ports) = (temp.path().join("dev"), [free_ports(4), free_ports(4)]);
    for (variables, each) in [
        (&[][..], whole / 4),
        (&[("KVD_MAXMEMORY", "100m")], 100_000_000),
    ] {
        let flags = "--shards=2 --nodes=2";
        let _dev = Dev::with_variables(variables, &directory, ports, flags, "redis-cli -c");
        for port in ports[0]..ports[0] + 4 {
            let budget = info_of(&format!("127.0.0.1:{port}"), BUDGET);
            assert_eq!(budget, Some(each.to_string()));
        }
    }
}

#[test]
fn dev_grows_its_cluster_into_shards_and_keeps_them_as_they_are() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let ports = [free_ports(6), free_ports(6)];
    let [first, last] = [0, 5].map(|n| format!("127.0.0.1:{}", ports[0] + n));
    let dev = Dev::start(temp.path(), ports, "--nodes=2", "a cluster of 2 serves");
    Client::connect(&first).unwrap().asks("SET a 1", "OK");
    drop(dev);

    let connect = format!("redis-cli -c -p {}", ports[0]);
    let is_refused = |flags: &str, part| {
        let mut args = vec!["dev", text(temp.path())];
        let ports = [
            format!("-p{}", ports[0]),
            format!("--raft-port={}", ports[1]),
        ];
        args.extend(flags.split(' ').chain(ports.iter().map(String::as_str)));
        refused(&args, exit::USAGE, part);
    };
    is_refused("--shards=3 --nodes=1", "a cluster of 2 nodes");
    // As a directory of an earlier release.
    std::fs::remove_file(temp.path().join("layout")).unwrap();
    is_refused("--shards=3 --nodes=1", "a cluster of 2 nodes");
    let dev = Dev::start(temp.path(), ports, "--shards=3 --nodes=2", &connect);
    let list = || done(&["shard", "list", "--addr", &last]);
    says(&list(), "shard1 up 5461 33.3% 0");
    says(&list(), "shard2 up 5461 33.3% 1");
    done(&["shard", "move", "0-9", "--to", "shard1", "--addr", &first]);
    drop(dev);

    for flags in ["--shards=2", "--nodes=3"] {
        is_refused(flags, "3 shards of 2 nodes");
    }
    let dev = Dev::start(temp.path(), ports, "", &connect);
    says(&list(), "0-9,5462-10922");
    Client::connect(&last).unwrap().asks("GET a", "1");
    done(&["shard", "remove", "shard2", "--addr", &first]);
    drop(dev);

    let dev = Dev::start(temp.path(), ports, "", &connect);
    assert_eq!(
        done(&["shard", "list", "--addr", &first])
            .matches(" up ")
            .count(),
        2
    );
    drop(dev);
    for node in ["node4", "node5"] {
        std::fs::remove_dir_all(temp.path().join(node)).unwrap();
    }
    Dev::start(temp.path(), ports, "", "connect to the 2 shards");
}

#[test]
fn dev_says_which_flags_an_existing_directory_overrides() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let ports = [free_ports(2), free_ports(2)];
    let check = |directory: &str, flags: &str, overrides: &[&str]| {
        let mut dev = Dev::start(&temp.path().join(directory), ports, flags, "Ctrl-C");
        let output = &dev.output;
        let count = output.matches("the existing directory").count();
        assert_eq!(count, overrides.len(), "{output}");
        for part in overrides {
            says(output, &format!("overrides {part}"));
        }
        let has_advice = output.contains("for a new cluster, stop this one");
        assert_eq!(has_advice, !overrides.is_empty(), "{output}");
        kill_process(Pid::from_child(&dev.child), Signal::TERM).unwrap();
        assert_eq!(dev.child.wait().unwrap().code(), Some(exit::OK));
    };

    // Neither a new directory nor a restart with the same flags gets a notice.
    for _ in 0..2 {
        check("shards", "--shards=2 --nodes=1 --backend=fjall", &[]);
    }
    let defaults = [
        "the default --shards 1 with 2",
        "the default --nodes 3 with 1",
        "the default --backend redb with fjall",
    ];
    check("shards", "", &defaults);

    check("cluster", "--nodes=2", &[]);
    let members = "--nodes 1: its cluster keeps 2 members";
    check("cluster", "--nodes=1", &[members]);

    let other_ports = [ports[0], free_ports(2)];
    let remedy = format!("give --raft-port {}", ports[1]);
    Dev::start(
        &temp.path().join("cluster"),
        other_ports,
        "--nodes=2",
        &remedy,
    );
}

#[test]
fn dev_reconnects_its_shards_on_other_ports() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [before, after] = [(); 2].map(|()| [free_ports(2), free_ports(2)]);
    Dev::start(temp.path(), before, "--shards=2 --nodes=1", "redis-cli -c");
    let _dev = Dev::start(temp.path(), after, "", "redis-cli -c");
    let mut client = Client::connect(&format!("127.0.0.1:{}", after[0])).unwrap();
    let moved = Reply::error(format!("MOVED 15495 localhost:{}", after[0] + 1));
    until("it redirects to the new port", || {
        client.call(&["GET", "a"]) == moved
    });
}

#[test]
fn dev_names_a_shard_that_serves_once_the_first_is_removed() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let ports = [free_ports(3), free_ports(3)];
    let dev = Dev::start(temp.path(), ports, "--shards=3 --nodes=1", "redis-cli -c");
    done(&["shard", "remove", "shard0", "-p", &ports[0].to_string()]);
    drop(dev);
    std::fs::remove_dir_all(temp.path().join("node0")).unwrap();
    let connect = format!("the 2 shards: redis-cli -c -p {}", ports[0] + 1);
    Dev::start(temp.path(), ports, "", &connect);
}
