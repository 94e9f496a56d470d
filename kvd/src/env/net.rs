//! The real network: TCP through tokio.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

use crate::env::{BoxFuture, Detached, Io, Listener, Net, Stream};

/// The pause after `accept` fails for lack of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long an attempt to connect runs alone, before the name's next address is tried too.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// Redis's default length of the accept queue.
const BACKLOG: u32 = 511;

/// Unanswered keepalive probes before a connection is dropped, as in Redis.
const KEEPALIVE_PROBES: u32 = 3;

/// The longest keepalive time that Linux accepts.
const KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);

/// TCP with Nagle's algorithm disabled.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tcp;

impl Tcp {
    /// Listens on `addr` with an accept queue of `backlog` connections. Needs a tokio runtime.
    ///
    /// # Errors
    ///
    /// The address is in use or cannot be bound.
    pub fn listen(addr: SocketAddr, backlog: u32) -> io::Result<Box<dyn Listener>> {
        Self::listen_with(addr, backlog, false)
    }

    /// Like [`listen`](Self::listen). With `ipv6_only`, `::` does not also stand for `0.0.0.0`.
    #[doc(hidden)]
    pub fn listen_with(
        addr: SocketAddr,
        backlog: u32,
        ipv6_only: bool,
    ) -> io::Result<Box<dyn Listener>> {
        let socket = match addr {
            SocketAddr::V4(_) => TcpSocket::new_v4(),
            SocketAddr::V6(_) => TcpSocket::new_v6(),
        };
        let is_for_both = addr.ip() == Ipv6Addr::UNSPECIFIED && !ipv6_only;
        let socket = match socket {
            // The kernel has no IPv6.
            Err(error)
                if is_for_both && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) =>
            {
                return Self::listen((Ipv4Addr::UNSPECIFIED, addr.port()).into(), backlog);
            }
            socket => socket?,
        };
        socket.set_reuseaddr(true)?;
        if ipv6_only && addr.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, true)?;
        }
        socket.bind(addr)?;
        let listener = socket.listen(backlog)?;
        let local = listener.local_addr()?.to_string();
        Ok(Box::new(Bound { listener, local }))
    }
}

impl Net for Tcp {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { listen_any(lookup_host(addr).await?.collect()) })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let addresses = lookup_host(addr).await?.collect();
            Ok(connect_any(addresses).await?.0)
        })
    }

    fn look_up<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        Box::pin(async move { lookup_host(addr).await.into_iter().flatten().collect() })
    }
}

fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "the name has no address")
}

/// Listens on the first address that can be bound.
pub(super) fn listen_any(addresses: Vec<SocketAddr>) -> io::Result<Box<dyn Listener>> {
    let mut error = no_address();
    for address in addresses {
        match Tcp::listen(address, BACKLOG) {
            Ok(listener) => return Ok(listener),
            Err(failed) => error = failed,
        }
    }
    Err(error)
}

/// Connects to the first address that accepts. A silent one does not hold up the next for long.
pub(super) async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<(Stream, SocketAddr)> {
    let mut untried = addresses.into_iter();
    let (mut attempts, mut error) = (FuturesUnordered::new(), no_address());
    loop {
        if let Some(address) = untried.next() {
            attempts.push(async move { (TcpStream::connect(address).await, address) });
        }
        tokio::select! {
            biased;
            attempt = attempts.next() => match attempt {
                Some((Ok(stream), address)) => {
                    stream.set_nodelay(true)?;
                    return Ok((Box::new(stream), address));
                }
                Some((Err(failed), _)) => error = failed,
                None => return Err(error),
            },
            () = tokio::time::sleep(NEXT_ADDRESS_AFTER), if untried.len() > 0 => {}
        }
    }
}

/// Makes the close of a connection a reset, which discards the bytes that the peer has not received.
/// The end of the process has the same effect.
pub(crate) fn discard_unsent_at_close(stream: &dyn Io) -> io::Result<()> {
    if let Some(socket) = stream.socket() {
        sockopt::set_socket_linger(socket, Some(Duration::ZERO))?;
    }
    Ok(())
}

/// Whether this machine has the address: only its own can be bound.
pub(crate) fn is_local(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_ok()
}

/// Whether a connection from `peer` began on this machine: the kernel would send from that address
/// to itself. No packet is sent.
///
/// [`is_local`] would admit everyone under `ip_nonlocal_bind`. It would also admit a proxy that
/// forwards other hosts from a spare loopback address.
pub(crate) fn is_own_source(peer: SocketAddr) -> bool {
    let any: SocketAddr = match peer {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let source = UdpSocket::bind(any).and_then(|socket| {
        socket.connect(peer)?;
        socket.local_addr()
    });
    source.is_ok_and(|source| source.ip() == peer.ip())
}

struct Bound {
    listener: TcpListener,
    local: String,
}

/// Whether a failed accept concerns one connection rather than the listener.
fn is_of_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    )
}

impl Listener for Bound {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            loop {
                match self.listener.accept().await {
                    Ok((stream, mut peer)) => {
                        // On `::`, an IPv4 peer arrives as `::ffff:a.b.c.d`.
                        peer.set_ip(peer.ip().to_canonical());
                        // This fails only if the connection is already gone.
                        if stream.set_nodelay(true).is_ok() {
                            return Ok((Box::new(stream) as Stream, peer.to_string()));
                        }
                    }
                    Err(error) if is_of_one_connection(&error) => {}
                    Err(error) => {
                        // Pause, so that a caller that retries at once does not spin until file
                        // descriptors are free.
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                        return Err(error);
                    }
                }
            }
        })
    }

    fn local_addr(&self) -> String {
        self.local.clone()
    }
}

impl Io for TcpStream {
    fn enable_keepalive(&self, idle: Duration) -> io::Result<()> {
        let second = Duration::from_secs(1);
        let idle = idle.clamp(second, KEEPALIVE_MAX);
        sockopt::set_tcp_keepidle(self, idle)?;
        sockopt::set_tcp_keepintvl(self, (idle / KEEPALIVE_PROBES).max(second))?;
        sockopt::set_tcp_keepcnt(self, KEEPALIVE_PROBES)?;
        Ok(sockopt::set_socket_keepalive(self, true)?)
    }

    fn socket(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }

    fn detach(self: Box<Self>) -> Result<Detached, Stream> {
        Ok(Box::new(move || {
            Ok(Box::new(TcpStream::from_std(self.into_std()?)?) as Stream)
        }))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn bytes_cross_a_connection_on_a_free_port() {
        let mut listener = Tcp.bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr();
        assert!(!addr.ends_with(":0"));
        let (client, accepted) = tokio::join!(Tcp.connect(&addr), listener.accept());
        let (mut client, (mut server, peer)) = (client.unwrap(), accepted.unwrap());
        assert!(peer.starts_with("127.0.0.1:"));
        client.write_all(b"over").await.unwrap();
        let mut got = [0; 4];
        server.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"over");
    }

    #[tokio::test]
    async fn connecting_to_a_closed_port_fails() {
        let addr = Tcp.bind("127.0.0.1:0").await.unwrap().local_addr();
        assert!(Tcp.connect(&addr).await.is_err());
    }
}
