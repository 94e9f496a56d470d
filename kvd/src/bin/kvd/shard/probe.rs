//! Tells the kinds of a node's ports apart, without a login.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpStream, ToSocketAddrs as _};

use rustix::io::{read, retry_on_intr};

use crate::client::PING_TIME;

/// Sends less than the length field of a peer's frame, and hangs up. A Raft port takes that for a
/// lost connection and logs nothing, whereas a client port answers. A port that is out of reach from
/// here may still be within the shards' reach.
pub(super) fn is_client_port(addr: &str) -> bool {
    answer_of(addr).is_some()
}

/// Whether the port serves clients without TLS. Released servers send this text, so it never changes.
pub(super) fn is_plain_port(addr: &str) -> bool {
    answer_of(addr).is_some_and(|it| it.starts_with('-') && !it.contains("this port requires TLS"))
}

fn answer_of(addr: &str) -> Option<String> {
    let probe = |addr| {
        let mut socket = TcpStream::connect_timeout(&addr, PING_TIME)?;
        socket.set_read_timeout(Some(PING_TIME))?;
        socket.write_all(b"?\n")?;
        socket.shutdown(Shutdown::Write)?;
        let mut answer = [0; 256];
        let bytes = retry_on_intr(|| read(&socket, &mut answer))?;
        io::Result::Ok((bytes > 0).then(|| String::from_utf8_lossy(&answer[..bytes]).into_owned()))
    };
    let mut addrs = addr.to_socket_addrs().into_iter().flatten();
    addrs.find_map(|addr| probe(addr).ok())?
}
