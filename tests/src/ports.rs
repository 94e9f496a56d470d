//! Free ports for the servers of tests.
//!
//! A port is unused between its choice and a server's start, and while that server restarts. So a
//! process reserves whole blocks of ports until it exits, and other test processes avoid them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

const FIRST_PORT: u16 = 10_000;

/// Each block costs a file descriptor.
const BLOCK_PORTS: u16 = 200;

static PORTS: Mutex<Ports> = Mutex::new(Ports::new());

/// A free port outside the ephemeral range, so that no outgoing connection can take it while a node
/// restarts.
pub fn free_port() -> u16 {
    let mut ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    ports.next_free().expect("a port is free")
}

struct Ports {
    /// The rest of the current block.
    unused: Range<u16>,
    /// The first port of each reserved block, with the socket that holds it.
    reserved: Vec<(u16, UnixDatagram)>,
}

impl Ports {
    const fn new() -> Self {
        Ports {
            unused: 0..0,
            reserved: Vec::new(),
        }
    }

    fn next_free(&mut self) -> Option<u16> {
        let blocks = blocks();
        for _ in 0..=blocks.len() {
            if let Some(port) = self.unused.find(|port| is_free(*port)) {
                return Some(port);
            }
            let first = self.next_block(&blocks)?;
            self.unused = first..first + BLOCK_PORTS;
        }
        None
    }

    /// Reserves another block. If none is left, the process uses its oldest one again.
    fn next_block(&mut self, blocks: &[u16]) -> Option<u16> {
        match blocks.iter().find_map(|first| reserve(*first)) {
            Some(block) => self.reserved.push(block),
            None if self.reserved.is_empty() => return None,
            None => self.reserved.rotate_left(1),
        }
        self.reserved.last().map(|(first, _)| *first)
    }
}

/// The first port of each block below the ephemeral range.
fn blocks() -> Vec<u16> {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range");
    let end: u16 = range
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .filter(|end| *end >= FIRST_PORT + BLOCK_PORTS)
        .unwrap_or(32_768);
    let mut blocks: Vec<u16> = (FIRST_PORT..=end - BLOCK_PORTS)
        .step_by(BLOCK_PORTS.into())
        .collect();
    // The clients of an earlier process may still be calling its ports.
    let start = std::process::id() as usize % blocks.len();
    blocks.rotate_left(start);
    blocks
}

/// Like a port, an abstract socket's name is unique in its network namespace, and ends with its
/// process.
fn reserve(first: u16) -> Option<(u16, UnixDatagram)> {
    let name = unix::SocketAddr::from_abstract_name(format!("kvd-test-ports-{first}"));
    let socket = UnixDatagram::bind_addr(&name.expect("the name is short")).ok()?;
    Some((first, socket))
}

fn is_free(port: u16) -> bool {
    !is_taken(Ipv4Addr::LOCALHOST.into(), port) && !is_taken(Ipv6Addr::LOCALHOST.into(), port)
}

/// Binds without listening: a process that another test is spawning briefly holds a copy of the
/// socket, and a listening copy would keep the port from its node.
fn is_taken(host: IpAddr, port: u16) -> bool {
    let family = if host.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    let bound = socket.and_then(|socket| {
        net::sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &SocketAddr::new(host, port))
    });
    // Other errors mean that the machine has no IPv6.
    bound == Err(rustix::io::Errno::ADDRINUSE)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn two_processes_never_choose_the_same_port() {
        let mut processes = [Ports::new(), Ports::new()];
        let mut chosen = BTreeSet::new();
        for _ in 0..3 * BLOCK_PORTS {
            for ports in &mut processes {
                let port = ports.next_free().unwrap();
                assert!(chosen.insert(port), "{port}");
            }
        }
    }
}
