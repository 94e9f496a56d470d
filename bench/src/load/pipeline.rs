//! A RESP load generator for what redis-benchmark cannot send. It allocates nothing per command.

use std::rc::Rc;

use anyhow::{Result, bail, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::driver::{self, Caller, Schedule};
use crate::sample::Load;
use crate::work::{Requests, Work};

/// Precedes [`WAITAOF`]. A replica that gets a write together with the request for its offsets
/// reports them as of before its sync, and unasked it reports only once a second. After this wait,
/// WAITAOF asks a replica that has synced.
const WAIT: &[u8] = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n";

/// Waits until the primary and one replica have synced the connection's writes.
const WAITAOF: &[u8] = b"*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n0\r\n";

/// Sends one pipeline per call of the schedule. `put` appends the command with the given index.
pub(crate) fn run(
    port: u16,
    work: &Work,
    schedule: Schedule,
    put: impl Fn(&mut Vec<u8>, u64) + 'static,
) -> Result<Load> {
    let (put, depth) = (Rc::new(put), u64::from(work.pipeline));
    driver::runtime()?.block_on(async {
        let mut clients = Vec::new();
        for _ in 0..work.clients {
            let stream = TcpStream::connect(("127.0.0.1", port)).await?;
            stream.set_nodelay(true)?;
            clients.push(Connection {
                stream,
                depth,
                is_awaited: work.requests == Requests::AwaitedSet,
                put: put.clone(),
                buffer: Vec::with_capacity(16 << 10),
            });
        }
        let mut load = driver::drive(clients, schedule).await?;
        load.count *= depth;
        Ok(load)
    })
}

struct Connection<F> {
    stream: TcpStream,
    depth: u64,
    is_awaited: bool,
    put: Rc<F>,
    buffer: Vec<u8>,
}

impl<F: Fn(&mut Vec<u8>, u64)> Caller for Connection<F> {
    async fn call(&mut self, index: u64) -> Result<()> {
        self.buffer.clear();
        for n in 0..self.depth {
            (self.put)(&mut self.buffer, index * self.depth + n);
        }
        let mut expected = self.depth;
        if self.is_awaited {
            self.buffer.extend_from_slice(WAIT);
            expected += 1;
            self.buffer.extend_from_slice(WAITAOF);
        }
        self.stream.write_all(&self.buffer).await?;
        self.buffer.clear();
        let (mut parsed, mut replies) = (0, 0);
        while replies < expected || self.is_awaited && !is_synced(&self.buffer[parsed..])? {
            let read = self.stream.read_buf(&mut self.buffer).await?;
            ensure!(read > 0, "the connection was closed");
            while replies < expected
                && let Some(bytes) = reply_bytes(&self.buffer[parsed..])?
            {
                parsed += bytes;
                replies += 1;
            }
        }
        Ok(())
    }
}

/// The length of the first reply, if it is complete. A null is an error, since every workload
/// reads data that should exist.
pub(super) fn reply_bytes(input: &[u8]) -> Result<Option<usize>> {
    let Some(end) = input.iter().position(|byte| *byte == b'\n') else {
        return Ok(None);
    };
    let bytes = match input[..end].trim_ascii_end() {
        [b'+' | b':', ..] => end + 1,
        b"$-1" => bail!("a key or element is missing"),
        [b'$', length @ ..] => end + 1 + str::from_utf8(length)?.parse::<usize>()? + 2,
        [b'*', count @ ..] => {
            let mut bytes = end + 1;
            for _ in 0..str::from_utf8(count)?.parse::<usize>()? {
                let Some(element) = reply_bytes(&input[bytes..])? else {
                    return Ok(None);
                };
                bytes += element;
            }
            bytes
        }
        line => bail!("unexpected reply: {}", line.escape_ascii()),
    };
    Ok((bytes <= input.len()).then_some(bytes))
}

/// Whether the reply to [`WAITAOF`] is complete. Fails if it reports fewer syncs than were asked for.
fn is_synced(input: &[u8]) -> Result<bool> {
    const REPLIES: [&[u8]; 2] = [b"*2\r\n:1\r\n:1\r\n", b"*2\r\n:1\r\n:2\r\n"];
    ensure!(
        REPLIES.iter().any(|reply| reply.starts_with(input)),
        "unexpected reply to WAITAOF: {}",
        input.escape_ascii()
    );
    Ok(REPLIES.contains(&input))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_length_needs_a_complete_reply() {
        for reply in [
            "+OK\r\n",
            ":12\r\n",
            "$3\r\na\nb\r\n",
            "*2\r\n:1\r\n*1\r\n$1\r\na\r\n",
        ] {
            let input = reply.repeat(2).into_bytes();
            for end in 0..input.len() {
                let expected = (end >= reply.len()).then_some(reply.len());
                assert_eq!(reply_bytes(&input[..end]).unwrap(), expected);
            }
        }
    }

    #[test]
    fn a_write_counts_only_once_a_replica_has_synced_it() {
        assert!(is_synced(b"*2\r\n:1\r\n:2\r\n").unwrap());
        assert!(!is_synced(b"*2\r\n:1\r\n:1").unwrap() && !is_synced(b"").unwrap());
        for reply in ["*2\r\n:1\r\n:0\r\n", "*2\r\n:0\r\n:2\r\n", "-ERR no\r\n"] {
            assert!(is_synced(reply.as_bytes()).is_err(), "{reply}");
        }
    }

    #[test]
    fn error_and_null_replies_fail() {
        assert!(reply_bytes(b"-ERR no\r\n").is_err());
        assert!(reply_bytes(b"$-1\r\n").is_err());
    }
}
