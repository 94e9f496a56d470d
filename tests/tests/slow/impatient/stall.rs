//! Holds the writes of a cluster until the test lets them go.

use std::io::ErrorKind;
use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, assert_equal_replicas, assert_error, join, leader, request, until, words,
};

use crate::dialogue::shown;
use crate::slow::delays::{HANG, delay, delayable, release};

/// With these flags a stall causes no refusal.
pub(crate) const PATIENT: &[&str] = &["--hold=60s", "--busy-reply-threshold=0"];

const SCRIPT_RUNS: &str = "the endless script runs";

/// Members whose disks can be delayed. The first one leads.
pub(crate) fn members(root: &Path, count: usize, flags: &[&str]) -> Vec<Node> {
    let node = |n| delayable(Node::new(root, &format!("node{n}"), "redb")).with(flags);
    let mut nodes: Vec<Node> = (0..count).map(node).collect();
    join(&mut nodes);
    assert_equal_replicas(&nodes);
    let first = leader(&nodes);
    nodes.swap(0, first);
    nodes
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum StallCause {
    Script,
    HungSync,
}

pub(crate) struct Stall<'n> {
    cause: StallCause,
    leader: &'n Node,
    /// The client whose command causes it.
    client: Client,
}

impl<'n> Stall<'n> {
    /// Returns when the writes of the last node's clients have to wait. The first node leads.
    pub(crate) fn begin(cause: StallCause, nodes: &'n [Node]) -> Self {
        let leader = &nodes[0];
        let mut client = leader.client();
        match cause {
            StallCause::Script => {
                let runs = || leader.log().matches(SCRIPT_RUNS).count();
                let before = runs();
                let script = "redis.log(redis.LOG_WARNING, ARGV[1]) while true do end";
                client.send(&["EVAL", script, "0", SCRIPT_RUNS]).unwrap();
                until(SCRIPT_RUNS, || runs() > before);
                until_no_write_is_queued(leader);
            }
            StallCause::HungSync => {
                delay(leader, "sync", HANG, "/");
                until_read(leader, || send(&mut client, &["SET stalled 1"]));
            }
        }
        Stall {
            cause,
            leader,
            client,
        }
    }

    pub(crate) fn end(mut self) {
        match self.cause {
            StallCause::Script => {
                until("the script is killed", || {
                    self.leader.client().call(&["SCRIPT", "KILL"]) == Reply::Ok
                });
                assert_error(self.client.receive().unwrap(), "killed by user");
            }
            StallCause::HungSync => release(self.leader),
        }
    }
}

pub(crate) fn has_queued_writes(node: &Node) -> bool {
    let queue = node.info("queuestat_writes").unwrap();
    !queue.starts_with("waiting=0,")
}

/// The queue's length is sampled, so it may still count writes that have left. Once it has been 0, it
/// counts only later ones.
pub(crate) fn until_no_write_is_queued(node: &Node) {
    until("no earlier write is queued", || !has_queued_writes(node));
}

/// Sends a pipeline, and returns its size in bytes. Spaces separate the words of a command.
pub(crate) fn send(client: &mut Client, commands: &[&str]) -> usize {
    let bytes: Vec<u8> = commands
        .iter()
        .flat_map(|command| request(&words(command)))
        .collect();
    client.send_raw(&bytes).unwrap();
    bytes.len()
}

/// Waits until the node has read the bytes that `sending` counts. No other client may send meanwhile.
pub(crate) fn until_read(node: &Node, sending: impl FnOnce() -> usize) {
    let mut monitor = node.client();
    let mut own_bytes = 0;
    let mut bytes_of_others = || {
        own_bytes += send(&mut monitor, &["INFO stats"]);
        let info = shown(&monitor.receive().unwrap());
        let total = info
            .lines()
            .find_map(|line| line.strip_prefix("total_net_input_bytes:"));
        total.unwrap().parse::<usize>().unwrap() - own_bytes
    };
    let expected = bytes_of_others() + sending();
    until("the node has read the requests", || {
        bytes_of_others() >= expected
    });
}

/// A new client whose pipeline the node has wholly read.
pub(crate) fn waiting(node: &Node, commands: &[&str]) -> Client {
    let mut client = node.client();
    until_read(node, || send(&mut client, commands));
    client
}

/// Asserts that the node closes the connection without a further reply.
#[track_caller]
pub(crate) fn assert_closed(client: &mut Client) {
    let error = client.receive().expect_err("the connection is closed");
    let closes = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset];
    assert!(closes.contains(&error.kind()), "{error}");
}

/// Repeats a command on new connections until its reply is no error.
pub(crate) fn answered(node: &Node, command: &str) -> Reply {
    let mut answer = None;
    until(&format!("{command} is answered"), || {
        let reply = node.client().try_call(&words(command));
        answer = reply.ok().filter(|reply| !reply.is_error());
        answer.is_some()
    });
    answer.unwrap()
}
