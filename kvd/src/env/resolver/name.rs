//! What is known about one host name.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// An answer is used without another look-up for this long, so a burst of connections shares it.
const FRESH: Duration = Duration::from_millis(100);

/// A look-up that takes this long gets a warning.
const SLOW: Duration = Duration::from_secs(1);

/// One that takes this long counts as failed. glibc asks its second server after 5 s.
pub(super) const OVERDUE: Duration = Duration::from_secs(6);

/// After this time a second look-up starts beside it, in case that only the one call is stuck.
const STUCK: Duration = Duration::from_secs(30);

/// The part that outlasts a restart. All ports are 0.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Known {
    /// The resolver's last answer.
    pub(super) resolved: Vec<SocketAddr>,
    /// Where a connection last succeeded.
    pub(super) connected: Option<SocketAddr>,
}

#[derive(Debug, Default)]
pub(super) struct Name {
    pub(super) known: Known,
    /// When each running look-up began, oldest first.
    pub(super) running: Vec<Instant>,
    /// When the last look-up ended.
    pub(super) ended: Option<Instant>,
    /// When that one began.
    began: Option<Instant>,
    /// Why it failed.
    error: Option<String>,
    has_warned: bool,
}

impl Name {
    pub(super) fn new(known: Known) -> Self {
        Name {
            known,
            ..Name::default()
        }
    }

    /// When the look-up began that can still bring news.
    pub(super) fn pending(&self) -> Option<Instant> {
        let newest = self.running.last().copied();
        newest.filter(|_| newest > self.began)
    }

    pub(super) fn needs_look_up(&self) -> bool {
        let is_fresh = self.error.is_none() && self.ended.is_some_and(|at| at.elapsed() < FRESH);
        match self.running[..] {
            [] => !is_fresh,
            [began] => !is_fresh && began.elapsed() >= STUCK,
            _ => false,
        }
    }

    fn has_waited(&self, time: Duration) -> bool {
        self.pending().is_some_and(|began| began.elapsed() >= time)
    }

    /// The addresses to try, in order. One that the name no longer has is tried only while the
    /// resolver fails.
    pub(super) fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        let connected = self.known.connected;
        let mut addresses = self.known.resolved.clone();
        if addresses.is_empty() {
            let reason = self.error.as_deref().unwrap_or("the resolver is silent");
            return Err(io::Error::other(format!("cannot resolve {host}: {reason}")));
        }
        addresses.sort_by_key(|address| Some(*address) != connected);
        let fails = self.ended.is_none() || self.error.is_some() || self.has_waited(OVERDUE);
        if fails && connected != Some(addresses[0]) {
            addresses.extend(connected);
        }
        Ok(addresses)
    }

    /// Records the end of the look-up that `began`.
    pub(super) fn finish(
        &mut self,
        host: &str,
        began: Instant,
        answer: io::Result<Vec<SocketAddr>>,
    ) {
        self.running.retain(|other| *other != began);
        if self.began > Some(began) {
            return;
        }
        self.began = Some(began);
        self.ended = Some(Instant::now());
        self.error = match answer {
            Ok(found) if found.is_empty() => Some("the name has no address".to_owned()),
            Ok(found) => {
                // A server may rotate its records, which is no reason to save them again.
                let known = &mut self.known.resolved;
                if found.len() != known.len() || found.iter().any(|it| !known.contains(it)) {
                    *known = found;
                }
                None
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = self.error.clone() {
            self.warn(host, &error);
        } else if began.elapsed() >= SLOW {
            self.warn(host, "the resolver is slow");
        } else if std::mem::take(&mut self.has_warned) {
            tracing::info!(host, "the name resolves again");
        }
    }

    pub(super) fn warn_if_slow(&mut self, host: &str) {
        if self.has_waited(SLOW) {
            self.warn(host, "the resolver is slow");
        }
    }

    fn warn(&mut self, host: &str, reason: &str) {
        if std::mem::replace(&mut self.has_warned, true) {
            return;
        }
        match self.known.resolved.first().map(SocketAddr::ip) {
            Some(address) => {
                tracing::warn!(host, reason, %address, "using the last known address of a name");
            }
            None => tracing::warn!(host, reason, "a name has no known address"),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn address(last: u8) -> SocketAddr {
        ([127, 0, 0, last], 0).into()
    }

    fn begin(name: &mut Name) -> Instant {
        assert!(name.needs_look_up());
        name.running.push(Instant::now());
        Instant::now()
    }

    #[tokio::test(start_paused = true)]
    async fn a_stuck_look_up_gets_one_successor_and_its_late_answer_is_ignored() {
        let mut name = Name::default();
        let first = begin(&mut name);
        assert!(!name.needs_look_up());
        advance(STUCK).await;
        let second = begin(&mut name);
        advance(100 * STUCK).await;
        assert!(!name.needs_look_up());
        name.finish("a", second, Ok(vec![address(2)]));
        assert_eq!(name.pending(), None);
        name.finish("a", first, Ok(vec![address(1)]));
        assert_eq!(name.addresses("a").unwrap(), [address(2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_the_name_has_lost_is_tried_only_while_the_resolver_fails() {
        let mut name = Name::default();
        name.known.connected = Some(address(1));
        for (answer, tried) in [(&[2, 1][..], &[1, 2][..]), (&[3], &[3]), (&[], &[3, 1])] {
            let addresses = |all: &[u8]| all.iter().copied().map(address).collect::<Vec<_>>();
            let began = begin(&mut name);
            name.finish("a", began, Ok(addresses(answer)));
            assert_eq!(name.addresses("a").unwrap(), addresses(tried));
            advance(FRESH).await;
        }
    }
}
