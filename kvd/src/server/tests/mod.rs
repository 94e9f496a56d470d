//! Tests of connections over in-memory streams and a fake node.

mod affinity;
mod authorization;
mod blocking;
mod client;
mod cluster;
mod config;
mod diagnostics;
mod fake;
mod pipeline;
mod push;
mod read_ahead;
mod transaction;

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use kvd_core::pubsub::Message;
use kvd_core::resp::Reply;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::time::Instant;

use self::fake::Fake;
use super::*;
use crate::config::{Consistency, DebugCommand};
use crate::env::{BoxFuture, Listener, Net, Random, Stream, SystemClock, Threads};
use crate::node::RedirectMode;
use crate::raft::Member;

struct NoNet;

impl Net for NoNet {
    fn bind<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

/// A server on a fake node.
struct World {
    fake: Fake,
    server: RespServer,
}

impl World {
    fn new() -> Self {
        Self::with(Values::default())
    }

    fn with(settings: Values) -> Self {
        let env = Env {
            net: Arc::new(NoNet),
            workers: Arc::new(Threads),
            clock: Arc::new(SystemClock),
            random: Random::from_seed(1),
        };
        let fake = Fake::new();
        let server = RespServer::new(fake.clone(), settings, env, |_| {});
        World { fake, server }
    }

    fn with_password() -> Self {
        Self::with(Values {
            requirepass: Some("secret".to_owned()),
            ..Values::default()
        })
    }

    /// Makes another node the leader.
    fn follow(&self, client_addr: &str) {
        self.fake.state().elsewhere = Some(Member {
            client_addr: client_addr.to_owned(),
            ..Member::default()
        });
    }

    /// Waits until the server has no client left.
    async fn until_deserted(&self) {
        while self.server.connected() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn client(&self) -> Client {
        self.client_from("127.0.0.1:50000")
    }

    fn client_from(&self, addr: &str) -> Client {
        let (client, stream) = tokio::io::duplex(4096);
        let stream = Box::new(stream);
        let rejected = self.server.acceptor.begin(
            stream,
            addr.to_owned(),
            &listener::Port::for_clients("127.0.0.1:6379"),
        );
        if let Some(rejected) = rejected {
            crate::env::spawn(rejected.close());
        }
        Client(client)
    }
}

struct Client<S = DuplexStream>(S);

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    async fn send(&mut self, requests: &str) {
        self.0.write_all(requests.as_bytes()).await.unwrap();
    }

    /// Sends requests and checks the replies byte for byte.
    async fn says(&mut self, requests: &str, answers: &str) {
        self.send(requests).await;
        self.hears(answers).await;
    }

    async fn hears(&mut self, answers: &str) {
        let mut got = vec![0; answers.len()];
        let read = self.0.read_exact(&mut got);
        let read = tokio::time::timeout(Duration::from_secs(20), read).await;
        let shown = String::from_utf8_lossy(&got).into_owned();
        assert!(read.is_ok(), "the replies end after {shown:?}");
        assert_eq!(shown, answers);
    }

    /// Reads one line, without its CRLF.
    async fn line(&mut self) -> String {
        let mut line = String::new();
        while !line.ends_with("\r\n") {
            let byte = tokio::time::timeout(Duration::from_secs(20), self.0.read_u8()).await;
            line.push(char::from(byte.expect("a line comes").unwrap()));
        }
        line.truncate(line.len() - 2);
        line
    }

    /// Reads lines until their text ends with `end`. A space takes the place of each CRLF.
    async fn lines_until(&mut self, end: &str) -> String {
        let mut said = String::new();
        while !said.ends_with(end) {
            said += &(self.line().await + " ");
        }
        said
    }

    /// One bulk or verbatim string.
    async fn text(&mut self, request: &str) -> String {
        self.send(request).await;
        let len: usize = self.line().await[1..].parse().unwrap();
        let mut text = vec![0; len + 2];
        self.0.read_exact(&mut text).await.unwrap();
        text.truncate(len);
        String::from_utf8(text).unwrap()
    }

    /// Reads until the server closes the connection.
    async fn rest(mut self) -> String {
        let mut rest = String::new();
        self.0.read_to_string(&mut rest).await.unwrap();
        rest
    }
}

/// Sends all requests, closes the write side, and returns all replies.
async fn talk(requests: &[u8]) -> String {
    let Client(stream) = World::new().client();
    let (mut read, mut write) = tokio::io::split(stream);
    let mut answers = String::new();
    let (sent, got) = tokio::join!(
        async {
            write.write_all(requests).await?;
            write.shutdown().await
        },
        read.read_to_string(&mut answers)
    );
    sent.unwrap();
    got.unwrap();
    answers
}
