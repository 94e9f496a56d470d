//! A client of all shards, over a real or a simulated network.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd::metrics::shards::ShardsStatus;
use kvd::outcome::{Fate, fate};
use kvd::resp::Reply;

use super::words;
use crate::history::text;

const REDIRECTS_MAX: usize = 5;

/// How often a command of the setup is sent, and the pause in between.
const ATTEMPTS_MAX: usize = 1000;
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The environment of one client.
#[expect(async_fn_in_trait, reason = "no client changes its thread")]
pub trait Network {
    /// A connection to a node.
    type Connection;

    /// `None` if the node cannot be reached.
    async fn connect(&self, addr: &str) -> Option<Self::Connection>;

    /// `None` if the connection is lost, or the call times out.
    async fn call(&self, connection: &mut Self::Connection, args: &[&str]) -> Option<Reply>;

    /// Lets time pass.
    async fn sleep(&self, time: Duration);

    /// A random number.
    fn random(&self) -> u64;
}

pub(super) struct Router<'n, N: Network> {
    pub(super) net: &'n N,
    addrs: Vec<String>,
    /// The node that gets the next command.
    pub(super) at: String,
    connections: BTreeMap<String, N::Connection>,
    pub(super) redirects: usize,
}

impl<'n, N: Network> Router<'n, N> {
    pub(super) fn new(net: &'n N, addrs: Vec<String>) -> Self {
        Router {
            net,
            at: addrs[0].clone(),
            addrs,
            connections: BTreeMap::new(),
            redirects: 0,
        }
    }

    pub(super) fn below(&self, end: usize) -> usize {
        (self.net.random() % end as u64) as usize
    }

    pub(super) async fn pause(&self, longest: Duration) {
        self.net
            .sleep(longest * (1 + self.below(100) as u32) / 100)
            .await;
    }

    /// Switches to any node.
    pub(super) fn wander(&mut self) {
        self.at = self.addrs[self.below(self.addrs.len())].clone();
    }

    /// Like [`Self::send_here`], but follows MOVED.
    pub(super) async fn send(&mut self, db: &str, commands: &[&[&str]]) -> Option<Reply> {
        let mut reply = self.send_here(db, commands).await;
        for _ in 0..REDIRECTS_MAX {
            match &reply {
                Some(Reply::Error(text)) if text.starts_with("MOVED") => {
                    self.at = text.rsplit(' ').next().unwrap_or_default().to_owned();
                }
                _ => break,
            }
            self.redirects += 1;
            reply = self.send_here(db, commands).await;
        }
        reply
    }

    /// Sends commands of which only the last has an effect, and returns its reply, or else the first
    /// error. `None` means that it was sent and not answered.
    pub(super) async fn send_here(&mut self, db: &str, commands: &[&[&str]]) -> Option<Reply> {
        let not_sent = || Some(Reply::error("CLUSTERDOWN the command was not sent"));
        let connection = match self.connections.remove(&self.at) {
            None => self.net.connect(&self.at).await,
            open => open,
        };
        let Some(mut connection) = connection else {
            return not_sent();
        };
        let (last, before) = commands.split_last().expect("a command");
        // SELECT also finds a connection that has died, which keeps unknown outcomes few.
        for args in [&["SELECT", db][..]].iter().chain(before) {
            match self.net.call(&mut connection, args).await {
                Some(reply) if !reply.is_error() => {}
                Some(reply) if fate(&reply) != Some(Fate::Unknown) => return Some(reply),
                _ => return not_sent(),
            }
        }
        let reply = self.net.call(&mut connection, last).await?;
        // A failed sequence may have left a WATCH behind.
        if before.is_empty() || !reply.is_error() {
            self.connections.insert(self.at.clone(), connection);
        }
        Some(reply)
    }

    /// Repeats an idempotent command until it succeeds.
    pub(super) async fn insist(&mut self, db: &str, args: &[&str]) -> Result<Reply, String> {
        let mut reply = None;
        for _ in 0..ATTEMPTS_MAX {
            match self.send(db, &[args]).await {
                Some(reply) if !reply.is_error() => return Ok(reply),
                failed => reply = failed,
            }
            self.wander();
            self.net.sleep(RETRY_AFTER).await;
        }
        Err(format!("{} was answered {reply:?}", args[0]))
    }

    /// Executes a write to the slot of `key` exactly once. Its token stays, and moves with the slot.
    pub(super) async fn once(
        &mut self,
        db: &str,
        key: &str,
        command: &[String],
    ) -> Result<Reply, String> {
        let token = self.insist(db, &["ONCE.TOKENFOR", key]).await?;
        let token = text(&token).ok_or("a token is text")?;
        let args = [&["ONCE", &token, "1"], &words(command)[..]].concat();
        self.insist(db, &args).await
    }

    /// The reply to a command that must succeed on the current node.
    pub(super) async fn ask_here(&mut self, db: &str, args: &[&str]) -> Result<Reply, String> {
        match self.send_here(db, &[args]).await {
            Some(reply) if !reply.is_error() => Ok(reply),
            failed => Err(format!("{} answered {args:?} with {failed:?}", self.at)),
        }
    }

    /// The current node's SHARD STATUS.
    pub(super) async fn status(&mut self) -> Result<ShardsStatus, String> {
        let json = text(&self.ask_here("0", &["SHARD", "STATUS"]).await?);
        Ok(serde_json::from_str(&json.unwrap_or_default()).expect("the status is valid"))
    }
}
