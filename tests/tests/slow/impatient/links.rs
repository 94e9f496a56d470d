//! A link that a follower has abandoned delivers no pop later.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Node, assert_equal_replicas, pause, shared, until};

use super::stall::{answered, waiting};
use crate::dialogue::Dialogue as _;

/// A follower abandons a link after four of these.
const TIMEOUT: &str = "--election-timeout=1s";

/// A pop of the queue is longer than this, and the read before it is shorter.
const NAME_BYTES: usize = 4000;

/// Stands before a leader's Raft port. Unlike the harness's proxy it can lose packets, so that the
/// dialer's kernel keeps the bytes and sends them again.
struct Relay {
    port: u16,
    connections: Arc<Mutex<Vec<Relayed>>>,
}

struct Relayed {
    dialer: TcpStream,
    carrier: JoinHandle<()>,
}

impl Relay {
    fn to(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Relay {
            port: listener.local_addr().unwrap().port(),
            connections: Arc::default(),
        };
        let connections = relay.connections.clone();
        thread::spawn(move || {
            for dialer in listener.incoming().map_while(Result::ok) {
                let Ok(acceptor) = TcpStream::connect(&target) else {
                    continue;
                };
                carry(&acceptor, &dialer);
                let carrier = carry(&dialer, &acceptor);
                let relayed = Relayed { dialer, carrier };
                connections.lock().unwrap().push(relayed);
            }
        });
        relay
    }
}

fn carry(source: &TcpStream, sink: &TcpStream) -> JoinHandle<()> {
    let mut source = source.try_clone().unwrap();
    let mut sink = sink.try_clone().unwrap();
    thread::spawn(move || {
        while carry_frame(&mut source, &mut sink).is_ok() {}
        drop(sink.shutdown(Shutdown::Both));
    })
}

fn carry_frame(source: &mut TcpStream, sink: &mut TcpStream) -> io::Result<()> {
    let mut len = [0; 4];
    source.read_exact(&mut len)?;
    let mut frame = len.to_vec();
    frame.resize(len.len() + u32::from_le_bytes(len) as usize, 0);
    source.read_exact(&mut frame[len.len()..])?;
    sink.write_all(&frame)?;
    if frame.windows(5).any(|word| word == b"BLPOP") {
        let round_trip = Duration::from_millis(300);
        pause("TCP first repeats only one packet", round_trip);
    }
    Ok(())
}

/// Makes the kernel discard the packets for this socket that are longer than `bytes_max`.
#[expect(unsafe_code, reason = "rustix lacks socket filters")]
fn lose_packets_above(socket: &TcpStream, bytes_max: u32) {
    let step = |code: u32, k, jt| libc::sock_filter {
        code: code as u16,
        jt,
        jf: 0,
        k,
    };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_LEN, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K, bytes_max, 1),
        step(libc::BPF_RET | libc::BPF_K, u32::MAX, 0),
        step(libc::BPF_RET | libc::BPF_K, 0, 0),
    ];
    let program = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    // SAFETY: the program and its steps outlive the call, which copies them.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_FILTER,
            (&raw const program).cast(),
            size_of_val(&program) as libc::socklen_t,
        )
    };
    assert_eq!(result, 0, "{}", io::Error::last_os_error());
}

/// The dialer's end of a TCP connection.
struct Sender {
    port: u16,
    is_established: bool,
    /// The bytes that the other end has not acknowledged.
    unsent_bytes: usize,
}

fn senders_to(port: u16) -> Vec<Sender> {
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let port_of = |addr: &str| u16::from_str_radix(&addr[addr.len() - 4..], 16).unwrap();
    let mut senders = Vec::new();
    for line in table.lines().skip(1) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if port_of(fields[2]) == port {
            senders.push(Sender {
                port: port_of(fields[1]),
                is_established: fields[3] == "01",
                unsent_bytes: usize::from_str_radix(&fields[4][..8], 16).unwrap(),
            });
        }
    }
    senders
}

#[test]
fn a_pop_that_a_cut_has_held_up_takes_no_job_after_its_link_was_abandoned() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [leader, follower] =
        ["node0", "node1"].map(|name| Node::new(temp.path(), name, "redb").with(&[TIMEOUT]));
    let relay = Relay::to(leader.raft_addr());
    let announced = format!("--announce-raft-addr=127.0.0.1:{}", relay.port);
    let mut nodes = [leader.with(&[&announced]), follower];
    nodes.iter_mut().for_each(Node::start);
    let [leader, follower] = &nodes;
    let join = ["JOIN", "node1", &follower.raft_addr()];
    assert_eq!(leader.client().call(&join), Reply::Ok);
    let queue = "q".repeat(NAME_BYTES);
    assert_eq!(
        answered(follower, &format!("RPUSH {queue} job")),
        Reply::Int(1)
    );
    assert_equal_replicas(&nodes);

    let links = std::mem::take(&mut *relay.connections.lock().unwrap());
    let mut ports = BTreeSet::new();
    for link in &links {
        // Some links have ended already.
        ports.extend(link.dialer.peer_addr().map(|addr| addr.port()));
        lose_packets_above(&link.dialer, NAME_BYTES as u32);
    }
    let senders = || {
        let mut senders = senders_to(relay.port);
        senders.retain(|sender| ports.contains(&sender.port) && sender.unsent_bytes > NAME_BYTES);
        senders
    };
    let worker = waiting(follower, &[&format!("BLPOP {queue} 0")]);
    until("the follower has sent the pop", || !senders().is_empty());
    // The link is now cut altogether, so that a reset does not arrive either.
    let port = senders()[0].port;
    let is_cut = |link: &Relayed| {
        link.dialer
            .peer_addr()
            .is_ok_and(|addr| addr.port() == port)
    };
    let link = links.into_iter().find(is_cut).unwrap();
    lose_packets_above(&link.dialer, 0);
    drop(worker);
    until("the follower has abandoned the link", || {
        senders().iter().all(|sender| !sender.is_established)
    });
    lose_packets_above(&link.dialer, u32::MAX);
    until("the kernel has nothing left to send", || {
        senders().is_empty()
    });
    drop(link.dialer.shutdown(Shutdown::Read));
    link.carrier.join().unwrap();

    answered(leader, "SET settled 1");
    leader
        .client()
        .asks(&format!("LRANGE {queue} 0 -1"), "[job]");
}
