//! Mutual TLS between members, as a [`Net`] below the peer transport.
//!
//! TLS and plain connections share the Raft port, so adopting TLS changes no address.

use std::io::{self, Cursor, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::AsyncReadExt as _;

use super::credentials::Members;
use super::stream::{self, HANDSHAKE_RECORD};
use super::{ERROR_PREFIX, Tls};
use crate::config::RaftTls;
use crate::env::{BoxFuture, Incoming, Listener, Net, Resolver, Stream};

struct MemberNet {
    plain: Resolver,
    tls: Arc<Tls>,
    allows_plain: bool,
}

/// The network over which a node reaches its peers.
pub fn member_net(plain: Resolver, tls: Option<&Arc<Tls>>) -> Arc<dyn Net> {
    match tls.map(|tls| (tls.clone(), tls.current().values.tls_raft)) {
        None | Some((_, RaftTls::Off)) => Arc::new(plain),
        Some((tls, mode)) => Arc::new(MemberNet {
            plain,
            tls,
            allows_plain: mode == RaftTls::Prefer,
        }),
    }
}

impl MemberNet {
    fn configs(&self) -> Members {
        let members = self.tls.current().members.clone();
        members.expect("tls-raft does not change at run time")
    }
}

impl Net for MemberNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.plain.bind(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let socket = self.plain.connect(addr).await?;
            let connected = stream::connect(socket, addr, self.configs().dialing).await;
            // A node without TLS takes the ClientHello for an oversized frame, and hangs up. A
            // certificate error is no reason to fall back.
            let hung_up = connected.as_ref().is_err_and(|error| {
                matches!(
                    error.kind(),
                    ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
                )
            });
            match (hung_up, self.allows_plain) {
                (false, _) => connected,
                (true, true) => self.plain.connect(addr).await,
                (true, false) => Err(io::Error::other(format!(
                    "{ERROR_PREFIX}it closed the connection during the handshake; is its --tls-raft off?"
                ))),
            }
        })
    }

    fn look_up<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        self.plain.look_up(addr)
    }

    fn prefetch(&self, addr: &str) {
        self.plain.prefetch(addr);
    }

    fn negotiate(&self, socket: Stream) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (mut reader, writer) = tokio::io::split(socket);
            let mut start = [0; 3];
            reader.read_exact(&mut start).await?;
            let socket = Box::new(tokio::io::join(Cursor::new(start).chain(reader), writer));
            Ok(match start {
                // A plain HELLO starts with its length, whose third byte is always zero.
                [HANDSHAKE_RECORD, 3, 1..=4] => {
                    Incoming::Ready(stream::accept_member(socket, self.configs().accepting).await?)
                }
                _ if self.allows_plain => Incoming::Ready(socket),
                _ => Incoming::LacksTls(socket),
            })
        })
    }
}
