//! A connection that callers share. Each writes at once, without waiting for the others' replies.

use std::rc::Rc;

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, mpsc, oneshot};

use super::pipeline::reply_bytes;
use crate::template::Template;

/// A handle of the connection.
#[derive(Clone)]
pub(crate) struct Multiplexed {
    writer: Rc<Mutex<OwnedWriteHalf>>,
    awaited: mpsc::UnboundedSender<Awaited>,
}

/// Commands that are written together.
#[derive(Default)]
pub(crate) struct Packet {
    bytes: Vec<u8>,
    commands: usize,
}

/// The replies to one packet.
struct Awaited {
    replies: usize,
    caller: oneshot::Sender<Result<Vec<u8>>>,
}

impl Packet {
    /// All the templates, once for each number.
    pub(crate) fn new(templates: &[Template], numbers: impl IntoIterator<Item = u64>) -> Self {
        let mut packet = Packet::default();
        for number in numbers {
            for template in templates {
                template.put(&mut packet.bytes, number);
                packet.commands += 1;
            }
        }
        packet
    }

    /// One command. Spaces separate its arguments.
    pub(crate) fn of(command: &str) -> Self {
        Packet::new(&[Template::new(command, 0)], [0])
    }
}

impl Multiplexed {
    /// Opens `count` connections, and waits until the server has accepted them.
    pub(crate) async fn connect(port: u16, count: u32) -> Result<Vec<Self>> {
        let mut connections = Vec::new();
        for _ in 0..count {
            let stream = TcpStream::connect(("127.0.0.1", port)).await?;
            stream.set_nodelay(true)?;
            let (reader, writer) = stream.into_split();
            let (awaited, queue) = mpsc::unbounded_channel();
            tokio::spawn(deliver(reader, queue));
            let writer = Rc::new(Mutex::new(writer));
            let connection = Multiplexed { writer, awaited };
            connection.call(&Packet::of("PING")).await?;
            connections.push(connection);
        }
        Ok(connections)
    }

    /// Returns the encoded replies. An error or a null among them fails this and all later calls.
    pub(crate) async fn call(&self, packet: &Packet) -> Result<Vec<u8>> {
        let (caller, answered) = oneshot::channel();
        let replies = packet.commands;
        let mut writer = self.writer.lock().await;
        self.awaited.send(Awaited { replies, caller })?;
        writer.write_all(&packet.bytes).await?;
        drop(writer);
        answered.await?
    }
}

async fn deliver(mut reader: OwnedReadHalf, mut queue: mpsc::UnboundedReceiver<Awaited>) {
    let mut buffer = Vec::with_capacity(16 << 10);
    while let Some(Awaited { replies, caller }) = queue.recv().await {
        // The caller may have stopped waiting.
        let _ = caller.send(read(&mut reader, &mut buffer, replies).await);
    }
}

async fn read(reader: &mut OwnedReadHalf, buffer: &mut Vec<u8>, replies: usize) -> Result<Vec<u8>> {
    let mut parsed = 0;
    for _ in 0..replies {
        parsed += loop {
            if let Some(bytes) = reply_bytes(&buffer[parsed..])? {
                break bytes;
            }
            let read = reader.read_buf(buffer).await?;
            ensure!(read > 0, "the connection was closed");
        };
    }
    Ok(buffer.drain(..parsed).collect())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::load::driver;

    #[test]
    fn callers_write_before_any_reply_and_each_gets_its_own() {
        driver::runtime().unwrap().block_on(async {
            let one = Packet::of("PING");
            let two = Packet::new(&[Template::new("PING", 0)], 0..2);
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let port = listener.local_addr().unwrap().port();
            let ping_bytes = one.bytes.len();
            tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await.unwrap();
                for (pings, replies) in [(1, "+PONG\r\n"), (4, ":1\r\n:2\r\n:3\r\n-ERR no\r\n")] {
                    let mut requests = vec![0; pings * ping_bytes];
                    stream.read_exact(&mut requests).await.unwrap();
                    stream.write_all(replies.as_bytes()).await.unwrap();
                }
            });
            let shared = Multiplexed::connect(port, 1).await.unwrap().remove(0);
            let (first, second, third) =
                tokio::join!(shared.call(&two), shared.call(&one), shared.call(&one));
            assert_eq!(first.unwrap(), b":1\r\n:2\r\n");
            assert_eq!(second.unwrap(), b":3\r\n");
            assert!(third.unwrap_err().to_string().contains("ERR no"));
        });
    }
}
