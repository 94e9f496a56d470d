//! The secrets that a node accepts while the cluster's secret is rotated.
//!
//! A handshake uses one secret, and the acceptor proves it first. So the dialer appends a tag for
//! each of its secrets to its nonce, and the acceptor picks the first that it has too. A dialer of
//! release 0.4.0 or earlier sends no tags, and hangs up on a wrong proof. The acceptor then tries its
//! other secret on that node's next connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::sync::watch;
use tokio::time::sleep;

use super::auth::Auth;
use super::frame::WireError;
use crate::env::Watched as _;
use crate::raft::NodeId;

/// The length of a nonce's random part, and of each tag after it.
const PART_BYTES: usize = 32;

/// Keeps a tag from serving as a proof, whose input starts with the length of a role.
const TAG_PREFIX: &[u8] = b"kvd secret tag";

/// Bounds the memory for the ids that dialers claim before they have proven anything.
const GUESSES_MAX: usize = 1024;

/// How often a connection for requests tries to change from the old secret to the current one.
const RENEW_AFTER: Duration = Duration::from_secs(1);

/// How long a connection outlasts its secret, so that it is renewed and its requests end first.
const CLOSE_AFTER: Duration = Duration::from_secs(5);

type Key = Arc<dyn Auth>;

/// The cluster's secret, and perhaps the old one. Both can be replaced at run time.
pub struct Keyring {
    /// The current one is first.
    keys: watch::Sender<Vec<Key>>,
    /// The secret to try on a node that sends no tags.
    guesses: Mutex<BTreeMap<NodeId, Key>>,
}

fn position(keys: &[Key], wanted: &Key) -> Option<usize> {
    let proof = wanted.prove(TAG_PREFIX);
    keys.iter().position(|key| key.verify(TAG_PREFIX, &proof))
}

impl Keyring {
    /// Prefers `current`, and also accepts `old`.
    pub fn new(current: Key, old: Option<Key>) -> Self {
        let keyring = Keyring {
            keys: watch::Sender::default(),
            guesses: Mutex::default(),
        };
        keyring.replace(current, old);
        keyring
    }

    /// Changes the secrets. Connections that have proven neither are closed within seconds.
    pub fn replace(&self, current: Key, old: Option<Key>) {
        self.keys
            .send_replace([current].into_iter().chain(old).collect());
    }

    fn choose(&self, dialer: NodeId, nonce: &[u8]) -> Key {
        let keys = self.keys.current();
        let mut parts = nonce.chunks(PART_BYTES);
        let tagged = [TAG_PREFIX, parts.next().unwrap_or_default()].concat();
        let offered = parts.find_map(|tag| keys.iter().position(|key| key.verify(&tagged, tag)));
        let guess = || {
            let guesses = self.guesses.locked();
            position(&keys, guesses.get(&dialer)?)
        };
        keys[offered.or_else(guess).unwrap_or(keys.len() - 1)].clone()
    }
}

impl Auth for Keyring {
    fn nonce(&self) -> Vec<u8> {
        let keys = self.keys.current();
        let mut nonce = keys[0].nonce();
        let tagged = [TAG_PREFIX, &nonce].concat();
        nonce.extend(keys.iter().flat_map(|key| key.prove(&tagged)));
        nonce
    }

    fn prove(&self, said: &[u8]) -> Vec<u8> {
        self.keys.current()[0].prove(said)
    }

    fn verify(&self, said: &[u8], proof: &[u8]) -> bool {
        self.keys
            .current()
            .iter()
            .any(|key| key.verify(said, proof))
    }

    fn keyring(&self) -> Option<&Keyring> {
        Some(self)
    }
}

/// The secret that both sides of one connection prove.
#[derive(Clone)]
pub(super) struct ConnSecret {
    pub(super) key: Key,
    source: Arc<dyn Auth>,
}

impl ConnSecret {
    /// The acceptor's choice.
    pub(super) fn for_dialer(auth: &Arc<dyn Auth>, dialer: NodeId, nonce: &[u8]) -> Self {
        let key = auth.keyring().map(|ring| ring.choose(dialer, nonce));
        ConnSecret {
            key: key.unwrap_or_else(|| auth.clone()),
            source: auth.clone(),
        }
    }

    /// The secret that made `proof`, if this node has it.
    pub(super) fn of_proof(auth: &Arc<dyn Auth>, said: &[u8], proof: &[u8]) -> Option<Self> {
        let keys = auth.keyring().map(|ring| ring.keys.current());
        let keys = keys.unwrap_or_else(|| vec![auth.clone()]);
        Some(ConnSecret {
            key: keys.into_iter().find(|key| key.verify(said, proof))?,
            source: auth.clone(),
        })
    }

    /// Records whether `peer` has proven this secret, for its next connection.
    pub(super) fn note(&self, peer: NodeId, is_proven: bool) {
        let Some(ring) = self.source.keyring() else {
            return;
        };
        let keys = ring.keys.current();
        let next = position(&keys, &self.key).map_or(0, |at| at + usize::from(!is_proven));
        let mut guesses = ring.guesses.locked();
        if guesses.len() >= GUESSES_MAX {
            guesses.pop_first();
        }
        guesses.insert(peer, keys[next % keys.len()].clone());
    }

    /// Ends when a new connection might use a better secret.
    pub(super) async fn outdated(&self) {
        self.until(|position| position != Some(0)).await;
        sleep(RENEW_AFTER).await;
    }

    /// Ends when the connection must be closed.
    pub(super) async fn dropped(&self) -> WireError {
        self.until(|position| position.is_none()).await;
        sleep(CLOSE_AFTER).await;
        WireError::Ended("its secret is no longer accepted")
    }

    /// Runs the work of a connection until that must be closed.
    pub(super) async fn while_accepted<T>(
        &self,
        work: impl Future<Output = Result<T, WireError>>,
    ) -> Result<T, WireError> {
        tokio::select! {
            biased;
            error = self.dropped() => Err(error),
            outcome = work => outcome,
        }
    }

    async fn until(&self, is_reached: fn(Option<usize>) -> bool) {
        let Some(ring) = self.source.keyring() else {
            return std::future::pending().await;
        };
        let mut keys = ring.keys.subscribe();
        // The sender lives as long as `ring`.
        drop(
            keys.wait_for(|keys| is_reached(position(keys, &self.key)))
                .await,
        );
    }
}
