//! TLS over a node's connections.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, ReadBuf,
};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{explain, server_name};
use crate::env::{Detached, Io, Stream};

/// The first byte of a TLS handshake record.
pub(super) const HANDSHAKE_RECORD: u8 = 0x16;

/// One full TLS record. Unbuffered, rustls makes a system call for every 4 KiB.
const READ_BYTES: usize = 17 << 10;

/// How long a refused caller gets to read the reason.
const LINGER: Duration = Duration::from_millis(250);

type Transport = BufReader<Stream>;

/// An encrypted connection. Unlike TCP, it may hold written bytes back until it is flushed.
struct TlsStream(tokio_rustls::TlsStream<Transport>);

pub(super) async fn connect(
    stream: Stream,
    addr: &str,
    config: Arc<ClientConfig>,
) -> io::Result<Stream> {
    let connecting = TlsConnector::from(config).connect(server_name(addr)?, buffered(stream));
    Ok(Box::new(TlsStream(
        connecting.await.map_err(explain)?.into(),
    )))
}

pub(super) async fn accept_member(stream: Stream, config: Arc<ServerConfig>) -> io::Result<Stream> {
    accept(buffered(stream), config).await
}

/// A client that does not speak TLS gets `refusal`, an error in its own protocol.
pub(super) async fn accept_client(
    stream: Stream,
    config: Arc<ServerConfig>,
    refusal: &[u8],
) -> io::Result<Stream> {
    let mut transport = buffered(stream);
    if let [] | [HANDSHAKE_RECORD, ..] = transport.fill_buf().await? {
        return accept(transport, config).await;
    }
    transport.write_all(refusal).await?;
    linger(transport).await;
    Err(io::Error::new(
        ErrorKind::InvalidData,
        "it does not use TLS",
    ))
}

async fn accept(transport: Transport, config: Arc<ServerConfig>) -> io::Result<Stream> {
    match TlsAcceptor::from(config)
        .accept(transport)
        .into_fallible()
        .await
    {
        Ok(stream) => Ok(Box::new(TlsStream(stream.into()))),
        Err((error, transport)) => {
            linger(transport).await;
            Err(explain(error))
        }
    }
}

/// Closing with unread input resets the connection, which could destroy the alert in flight.
async fn linger(mut transport: Transport) {
    let drain = async {
        transport.shutdown().await?;
        tokio::io::copy_buf(&mut transport, &mut tokio::io::sink()).await
    };
    // The caller may be gone already.
    let _ = timeout(LINGER, drain).await;
}

fn buffered(stream: Stream) -> Transport {
    BufReader::with_capacity(READ_BYTES, stream)
}

impl TlsStream {
    fn replace_socket(&mut self, socket: Stream) -> Stream {
        std::mem::replace(self.0.get_mut().0.get_mut(), socket)
    }
}

impl Io for TlsStream {
    fn is_tls(&self) -> bool {
        true
    }

    fn socket(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
        self.0.get_ref().0.get_ref().socket()
    }

    fn enable_keepalive(&self, idle: Duration) -> io::Result<()> {
        self.0.get_ref().0.get_ref().enable_keepalive(idle)
    }

    /// Only the socket belongs to a runtime. The session and its buffers stay as they are.
    fn detach(mut self: Box<Self>) -> Result<Detached, Stream> {
        match self
            .replace_socket(Box::new(tokio::io::duplex(1).0))
            .detach()
        {
            Ok(attach) => Ok(Box::new(move || {
                self.replace_socket(attach()?);
                Ok(self as Stream)
            })),
            Err(socket) => {
                self.replace_socket(socket);
                Err(self)
            }
        }
    }
}

impl Drop for TlsStream {
    /// Sends close_notify if that needs no waiting. OpenSSL reports its absence as a protocol error.
    fn drop(&mut self) {
        let _ = Pin::new(&mut self.0).poll_shutdown(&mut Context::from_waker(Waker::noop()));
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(match ready!(Pin::new(&mut self.0).poll_read(cx, buffer)) {
            // Many clients close without close_notify. RESP and frames reveal truncation themselves.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
            result => result.map_err(explain),
        })
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
