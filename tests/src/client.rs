//! A blocking RESP client.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvd::resp::{Protocol, Reply, ReplyDecoder};
use rustls::{ClientConfig, ClientConnection};

use crate::patience::Patience;
use crate::{PATIENCE, tls};

/// How often a read that still waits consults its [`Patience`].
const READ_SLICE: Duration = Duration::from_secs(5);

/// A connection that speaks RESP.
pub struct Client {
    stream: TcpStream,
    session: Option<Box<ClientConnection>>,
    decoder: ReplyDecoder,
    /// The socket's own timeout, if that ends a read.
    fixed_timeout: Option<Duration>,
    /// The test has a second handle, and decides itself how the connection ends.
    is_split: AtomicBool,
}

/// A process that another test is spawning holds a copy of every socket, and would delay the close.
impl Drop for Client {
    fn drop(&mut self) {
        // A close with unread replies is a reset, which must not follow an orderly end.
        let has_read_all = rustix::io::ioctl_fionread(&self.stream) == Ok(0);
        if has_read_all && !self.is_split.load(Ordering::Relaxed) {
            drop(self.stream.shutdown(Shutdown::Write));
        }
    }
}

impl Client {
    /// Connects to `HOST:PORT`, or to `rediss://HOST:PORT` as a client of [`tls::authority`].
    ///
    /// # Errors
    ///
    /// The connection failed.
    pub fn connect(addr: &str) -> io::Result<Self> {
        if let Some(addr) = addr.strip_prefix("rediss://") {
            return Self::connect_tls(addr, tls::default_client());
        }
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_SLICE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(Client {
            stream,
            session: None,
            decoder: ReplyDecoder::default(),
            fixed_timeout: None,
            is_split: AtomicBool::new(false),
        })
    }

    /// Connects with TLS. The handshake is part of the first write.
    ///
    /// # Errors
    ///
    /// The connection failed.
    pub fn connect_tls(addr: &str, config: Arc<ClientConfig>) -> io::Result<Self> {
        let mut client = Self::connect(addr)?;
        let session = ClientConnection::new(config, client.stream.peer_addr()?.ip().into());
        client.session = Some(Box::new(session.map_err(io::Error::other)?));
        Ok(client)
    }

    /// Sets the reply timeout. The default is [`PATIENCE`], without the time spent waiting for a CPU.
    pub fn set_patience(&mut self, patience: Duration) {
        let set = self.stream.set_read_timeout(Some(patience));
        set.expect("a timeout can be set");
        self.fixed_timeout = Some(patience);
    }

    /// Sends a command and waits for its reply.
    ///
    /// # Errors
    ///
    /// The connection was closed or timed out.
    pub fn try_call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Reply> {
        self.send(args)?;
        self.receive()
    }

    /// Sends a command and waits for its reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        self.try_call(args).expect("the node answers")
    }

    /// Calls a command whose words are separated by spaces, and asserts that it succeeds.
    #[track_caller]
    pub fn run(&mut self, line: &str) -> Reply {
        let reply = self.call(&crate::words(line));
        assert!(!reply.is_error(), "{line:.80}: {reply:?}");
        reply
    }

    /// Sends a command without waiting.
    ///
    /// # Errors
    ///
    /// The connection was closed.
    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<()> {
        self.send_raw(&request(args))
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    ///
    /// The connection was closed.
    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(session) = self.session.as_deref_mut() else {
            return self.stream.write_all(bytes);
        };
        let mut stream = rustls::Stream::new(session, &mut self.stream);
        stream.write_all(bytes)?;
        stream.flush()
    }

    /// A second handle on the connection, for sending while replies are read.
    pub fn split_writer(&self) -> TcpStream {
        self.is_split.store(true, Ordering::Relaxed);
        self.stream.try_clone().expect("a socket can be shared")
    }

    /// The next reply.
    ///
    /// # Errors
    ///
    /// The connection was closed or timed out, or the reply is not valid RESP.
    pub fn receive(&mut self) -> io::Result<Reply> {
        let (mut chunk, mut patience) = ([0; 64 * 1024], Patience::new(PATIENCE));
        let mut heard = Instant::now();
        loop {
            if let Some(reply) = self.decoder.next().map_err(io::Error::other)? {
                return Ok(reply);
            }
            let read = match self.session.as_deref_mut() {
                Some(session) => rustls::Stream::new(session, &mut self.stream).read(&mut chunk),
                None => self.stream.read(&mut chunk),
            };
            match read {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(n) => {
                    self.decoder.feed(&chunk[..n]);
                    heard = Instant::now();
                }
                // A read with a timeout is interrupted when this process is stopped and continued.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                    let is_over = match self.fixed_timeout {
                        Some(timeout) => heard.elapsed() >= timeout,
                        None => patience.is_over(),
                    };
                    if is_over {
                        return Err(io::ErrorKind::WouldBlock.into());
                    }
                }
                Err(error) => {
                    let is_slice =
                        error.kind() == io::ErrorKind::WouldBlock && self.fixed_timeout.is_none();
                    if !is_slice || patience.is_over() {
                        return Err(error);
                    }
                }
            }
        }
    }
}

/// A command as bytes.
pub fn request<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        let arg = arg.as_ref();
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// The protocol that connections of the harness speak.
pub const PROTOCOL: Protocol = Protocol::Resp2;

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_dropped_client_closes_although_its_socket_has_a_copy() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::connect(&listener.local_addr().unwrap().to_string()).unwrap();
        let (mut accepted, _) = listener.accept().unwrap();
        accepted.set_read_timeout(Some(PATIENCE)).unwrap();
        let _copy = client.stream.try_clone().unwrap();
        drop(client);
        assert_eq!(accepted.read_to_end(&mut Vec::new()).unwrap(), 0);
    }
}
