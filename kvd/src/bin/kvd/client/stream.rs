//! A blocking connection, with or without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use kvd::tls::{self, Dialer};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustls::ClientConnection;

/// The longest wait for a server to accept a connection, or to continue a TLS handshake.
const CONNECT_TIME: Duration = Duration::from_secs(5);

/// A connection to a server. A timeout is reported as [`ErrorKind::TimedOut`].
pub(crate) struct Stream {
    socket: Box<dyn Socket>,
    session: Option<Box<ClientConnection>>,
    unread: Bytes,
}

impl Stream {
    pub(super) fn connect(addr: &str, tls: Option<Dialer>, timeout: Duration) -> io::Result<Self> {
        let connect_time = timeout.min(CONNECT_TIME);
        let mut socket = connect_any(addr, connect_time)?;
        set_socket_timeout(&socket, Timeout::Send, Some(timeout))?;
        set_socket_timeout(&socket, Timeout::Recv, Some(connect_time))?;
        let session = tls.map(|dialer| handshake(&mut socket, addr, &dialer));
        let session = session.transpose()?.map(Box::new);
        set_socket_timeout(&socket, Timeout::Recv, Some(timeout))?;
        Ok(Stream {
            socket,
            session,
            unread: Bytes::new(),
        })
    }

    /// Limits each later read; `None` means no limit. A read that timed out can be repeated.
    pub(crate) fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        Ok(set_socket_timeout(&self.socket, Timeout::Recv, timeout)?)
    }

    /// Limits each later write.
    pub(super) fn set_write_timeout(&self, timeout: Duration) -> io::Result<()> {
        Ok(set_socket_timeout(
            &self.socket,
            Timeout::Send,
            Some(timeout),
        )?)
    }

    /// Makes `bytes` the next ones to be read.
    pub(super) fn unread(&mut self, bytes: Bytes) {
        self.unread = bytes;
    }

    fn with<T>(&mut self, mut call: impl FnMut(&mut dyn Duplex) -> io::Result<T>) -> io::Result<T> {
        loop {
            let result = match self.session.as_deref_mut() {
                Some(session) => call(&mut rustls::Stream::new(session, &mut self.socket)),
                None => call(&mut self.socket),
            };
            let error = match result {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            match error.kind() {
                // A call with a timeout is interrupted when the process is stopped and continued.
                ErrorKind::Interrupted => {}
                ErrorKind::WouldBlock => return Err(ErrorKind::TimedOut.into()),
                _ => return Err(tls::explain(error)),
            }
        }
    }
}

trait Duplex: Read + Write {}

impl<T: Read + Write> Duplex for T {}

/// A TCP connection or a unix socket.
trait Socket: Duplex + AsFd + Send + Sync {}

impl<T: Duplex + AsFd + Send + Sync> Socket for T {}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.unread.is_empty() {
            return (&mut self.unread).reader().read(buffer);
        }
        match self.with(|io| io.read(buffer)) {
            // Redis closes without a TLS close_notify. RESP itself reveals truncation.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
            result => result,
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.with(|io| io.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.with(|io| io.flush())
    }
}

fn connect_any(addr: &str, timeout: Duration) -> io::Result<Box<dyn Socket>> {
    if addr.starts_with('/') {
        return Ok(Box::new(UnixStream::connect(addr)?));
    }
    let mut last = ErrorKind::AddrNotAvailable.into();
    for address in addr.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(socket) => {
                socket.set_nodelay(true)?;
                return Ok(Box::new(socket));
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn handshake(
    socket: &mut Box<dyn Socket>,
    addr: &str,
    dialer: &Dialer,
) -> io::Result<ClientConnection> {
    let mut session = dialer.session(addr)?;
    while session.is_handshaking() {
        session.complete_io(socket).map_err(|error| {
            let text = "no reply to the TLS handshake; is this the TLS port?";
            match error.kind() {
                ErrorKind::WouldBlock => io::Error::new(ErrorKind::TimedOut, text),
                ErrorKind::UnexpectedEof => io::Error::new(error.kind(), text),
                kind if tls::is_name_mismatch(&error) => {
                    let remedy = "give its name with --tls-server-name, or --source-tls-server-name for the source of an import";
                    io::Error::new(kind, format!("{}; {remedy}", tls::explain(error)))
                }
                _ => tls::explain(error),
            }
        })?;
    }
    Ok(session)
}
