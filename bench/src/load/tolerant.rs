//! A RESP load generator that counts failures and continues, for servers that may be overloaded.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::driver::{self, Caller, Schedule};
use super::pipeline::reply_bytes;
use crate::sample::Load;
use crate::work::Work;

/// The pause after a failed connection, so that clients do not spin while all nodes refuse them.
const RECONNECT_PAUSE: Duration = Duration::from_millis(10);

/// A load and its failures.
pub(crate) struct CountedLoad {
    /// Its count has only the commands that succeeded. Its latencies include the others.
    pub load: Load,
    pub error_replies: u64,
    /// Connections that were closed or refused.
    pub lost_connections: u64,
}

/// Sends one pipeline per call of the schedule. `put` appends the command with the given index.
///
/// A client begins on the first port, and moves to the next when it loses its connection. No command
/// is sent twice. Fails if a reply is malformed or never comes.
pub(crate) fn run(
    ports: &[u16],
    work: &Work,
    schedule: Schedule,
    put: impl Fn(&mut Vec<u8>, u64) + 'static,
) -> Result<CountedLoad> {
    let put = Rc::new(put);
    let counters = Rc::new(Counters::default());
    let mut load = driver::runtime()?.block_on(async {
        let mut clients = Vec::new();
        for _ in 0..work.clients {
            clients.push(Connection {
                ports: ports.to_vec(),
                stream: connect(ports[0]).await,
                depth: work.pipeline.into(),
                put: put.clone(),
                counters: counters.clone(),
                buffer: Vec::with_capacity(16 << 10),
            });
        }
        driver::drive(clients, schedule).await
    })?;
    load.count = counters.successes.get();
    Ok(CountedLoad {
        load,
        error_replies: counters.error_replies.get(),
        lost_connections: counters.lost_connections.get(),
    })
}

#[derive(Default)]
struct Counters {
    successes: Cell<u64>,
    error_replies: Cell<u64>,
    lost_connections: Cell<u64>,
}

struct Connection<F> {
    /// The first is in use.
    ports: Vec<u16>,
    stream: Option<TcpStream>,
    depth: u64,
    put: Rc<F>,
    counters: Rc<Counters>,
    buffer: Vec<u8>,
}

impl<F: Fn(&mut Vec<u8>, u64)> Caller for Connection<F> {
    async fn call(&mut self, index: u64) -> Result<()> {
        self.buffer.clear();
        for n in 0..self.depth {
            (self.put)(&mut self.buffer, index * self.depth + n);
        }
        if !self.exchange().await? {
            self.counters.lost_connections.update(|count| count + 1);
            tokio::time::sleep(RECONNECT_PAUSE).await;
            self.ports.rotate_left(1);
            self.stream = connect(self.ports[0]).await;
        }
        Ok(())
    }
}

impl<F> Connection<F> {
    /// Sends the buffer and counts the replies. Returns whether the connection lasted.
    async fn exchange(&mut self) -> Result<bool> {
        let Some(stream) = &mut self.stream else {
            return Ok(false);
        };
        if stream.write_all(&self.buffer).await.is_err() {
            return Ok(false);
        }
        self.buffer.clear();
        let mut parsed = 0;
        let mut replies = 0;
        while replies < self.depth {
            if let Some(bytes) = any_reply_bytes(&self.buffer[parsed..])? {
                if self.buffer[parsed] == b'-' {
                    self.counters.error_replies.update(|count| count + 1);
                } else {
                    self.counters.successes.update(|count| count + 1);
                }
                parsed += bytes;
                replies += 1;
            } else if matches!(stream.read_buf(&mut self.buffer).await, Ok(0) | Err(_)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

async fn connect(port: u16) -> Option<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    stream.set_nodelay(true).ok()?;
    Some(stream)
}

/// The length of the first reply, if it is complete. It may be an error or a null.
fn any_reply_bytes(input: &[u8]) -> Result<Option<usize>> {
    if input.starts_with(b"-") || input.starts_with(b"$-") {
        let end = input.iter().position(|byte| *byte == b'\n');
        return Ok(end.map(|end| end + 1));
    }
    reply_bytes(input)
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    /// The port of a mock server that reads three bytes, sends `replies` and closes the connection.
    fn answering(replies: &'static str) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0; 3]).unwrap();
            stream.write_all(replies.as_bytes()).unwrap();
        });
        port
    }

    #[test]
    fn failures_are_counted_and_the_load_moves_to_the_next_node() {
        let ports = [
            answering("+OK\r\n-TIMEOUT\r\n"),
            answering("$-1\r\n-ERR no\r\n$1\r\n-\r\n"),
        ];
        let work = Work::SET.clients(1).pipeline(3);
        let counted = run(&ports, &work, Schedule::closed(2), |out, _| out.push(b'x')).unwrap();
        assert_eq!(counted.load.count, 3);
        assert_eq!(counted.error_replies, 2);
        assert_eq!(counted.lost_connections, 1);
    }

    #[test]
    fn an_error_or_a_null_counts_only_once_it_is_complete() {
        for reply in ["-ERR no\r\n", "$-1\r\n"] {
            let input = reply.repeat(2).into_bytes();
            for end in 0..input.len() {
                let expected = (end >= reply.len()).then_some(reply.len());
                assert_eq!(any_reply_bytes(&input[..end]).unwrap(), expected);
            }
        }
    }
}
