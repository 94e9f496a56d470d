//! Counts the bytes that a program's clients send, to know when the server has read them all.

use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvd::resp::Reply;
use kvd_tests::{Client, request, words};

use crate::dialogue::shown;

/// All connections of one program to one server.
#[derive(Clone)]
pub(super) struct Traffic {
    addr: String,
    sent_bytes: Arc<AtomicU64>,
}

pub(super) struct Connection {
    client: Client,
    sent_bytes: Arc<AtomicU64>,
}

impl Traffic {
    pub(super) fn to(addr: String) -> Self {
        Traffic {
            addr,
            sent_bytes: Arc::default(),
        }
    }

    pub(super) fn connect(&self) -> Connection {
        Connection {
            client: Client::connect(&self.addr).expect("the server accepts a connection"),
            sent_bytes: self.sent_bytes.clone(),
        }
    }
}

impl Connection {
    pub(super) fn send(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.sent_bytes
            .fetch_add(bytes.len() as u64, Ordering::SeqCst);
        self.client.send_raw(bytes)
    }

    pub(super) fn receive(&mut self) -> std::io::Result<Reply> {
        self.client.receive()
    }

    /// Calls a command whose words are separated by spaces, and asserts that it succeeds.
    #[track_caller]
    pub(super) fn run(&mut self, line: &str) -> Reply {
        self.try_run(line).unwrap()
    }

    /// Calls a command whose words are separated by spaces. An error reply is a failure too.
    pub(super) fn try_run(&mut self, line: &str) -> Result<Reply, String> {
        let sent = self.send(&request(&words(line)));
        match sent.and_then(|()| self.receive()) {
            Ok(reply) if !reply.is_error() => Ok(reply),
            failure => Err(format!("{line}: {failure:?}")),
        }
    }

    pub(super) fn shut_down(&self, how: Shutdown) {
        // The server may have reset the connection.
        drop(self.client.split_writer().shutdown(how));
    }

    /// The connection's address, as `CLIENT LIST` shows it.
    pub(super) fn local_addr(&self) -> String {
        let addr = self.client.split_writer().local_addr();
        addr.expect("the socket is bound").to_string()
    }

    /// A numeric field of INFO. Redis lacks those of Raft.
    pub(super) fn info(&mut self, section: &str, field: &str) -> Option<u64> {
        let text = shown(&self.run(&format!("INFO {section}")));
        let mut lines = text.lines();
        let value = lines.find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
        value.parse().ok()
    }

    /// The bytes that the program has sent, less all that the server has read since its start. It is at
    /// its lowest when nothing is on the way.
    pub(super) fn unread_balance(&mut self) -> i128 {
        let read = self.info("stats", "total_net_input_bytes");
        let sent = self.sent_bytes.load(Ordering::SeqCst);
        i128::from(sent) - i128::from(read.expect("INFO counts the input"))
    }
}
