//! Sends requests on keys to the nodes that serve them, by following redirects.
//!
//! It keeps no map of slots. Keys are loaded in the order of their slots, so the node of the last key is
//! nearly always that of the next.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd::env::stopwatch;
use kvd::exit;
use kvd_core::address;
use kvd_core::resp::Reply;

use super::remote::Remote;
use crate::Failed;
use crate::client::{Endpoint, pause};

/// The longest wait for a reply, and for any request to be accepted.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Gives the nodes' maps a moment to agree.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Router {
    /// The node that has served the last request.
    current: Endpoint,
    connections: BTreeMap<String, Remote>,
}

impl Router {
    pub(super) fn new(first: Endpoint) -> Self {
        Router {
            current: first,
            connections: BTreeMap::new(),
        }
    }

    /// For each request, its first reply that is neither a redirect nor TRYAGAIN. An error that is not
    /// about the key or its slot fails the whole call.
    pub(super) fn run(&mut self, db: u8, requests: &[Vec<&[u8]>]) -> Result<Vec<Reply>, Failed> {
        let mut replies = vec![Reply::Null; requests.len()];
        let all = Vec::from_iter(0..requests.len());
        let mut pending = BTreeMap::from([(self.current.addr().to_owned(), all)]);
        let (mut deadline, mut idle_rounds) = (stopwatch() + TIMEOUT, 0);
        while let Some((addr, positions)) = pending.pop_first() {
            let mut remote = self.connection(&addr, db)?;
            (positions.iter()).try_for_each(|n| remote.send(&requests[*n]))?;
            let mut refusal = Reply::Null;
            idle_rounds += 1;
            for n in positions {
                let reply = remote.receive()?;
                let next = match (&reply, reply.error_prefix()) {
                    (Reply::Error(text), Some("MOVED" | "REDIRECT")) => redirection(text),
                    (_, Some("TRYAGAIN")) => addr.clone(),
                    (_, Some(prefix))
                        if !matches!(prefix, "BUSYKEY" | "ERR") && !is_unserved(&reply) =>
                    {
                        return Err(remote.refused(&reply));
                    }
                    _ => {
                        if n + 1 == requests.len() {
                            self.current = remote.endpoint.clone();
                        }
                        (replies[n], idle_rounds) = (reply, 0);
                        continue;
                    }
                };
                pending.entry(next).or_default().push(n);
                refusal = reply;
            }
            match idle_rounds {
                0 => deadline = stopwatch() + TIMEOUT,
                1 => {}
                _ if stopwatch() < deadline => pause(RETRY_PAUSE),
                _ => {
                    let last = remote.refused(&refusal).message;
                    let text = format!("no node has accepted a key for {TIMEOUT:?}; {last}");
                    return Err(Failed::new(exit::IO, text));
                }
            }
            self.connections.insert(addr, remote);
        }
        Ok(replies)
    }

    /// A connection with `db` selected. The node may have closed an idle one.
    fn connection(&mut self, addr: &str, db: u8) -> Result<Remote, Failed> {
        let select = ["SELECT", &db.to_string()];
        if let Some(mut remote) = self.connections.remove(addr)
            && remote.call(&select).is_ok_and(|reply| !reply.is_error())
        {
            return Ok(remote);
        }
        let mut remote = Remote::open(self.current.at(addr), TIMEOUT)?;
        match remote.call(&select)? {
            refusal if refusal.is_error() => Err(remote.refused(&refusal)),
            _ => Ok(remote),
        }
    }
}

/// Whether the key's slot is lost.
pub(super) fn is_unserved(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text == "CLUSTERDOWN Hash slot not served")
}

/// The address that ends a redirect, in which an IPv6 host has no brackets.
fn redirection(error: &str) -> String {
    let addr = error.rsplit(' ').next().unwrap_or_default();
    let parts = address::split_port(addr);
    parts.map_or(addr.to_owned(), |(host, port)| {
        address::join(address::bare(host), port)
    })
}
