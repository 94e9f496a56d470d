//! Delivers the calls between shards a second time, late and to any member.
//!
//! A stream neither repeats nor reorders, so each call is recorded as it arrives, and replayed on a
//! new connection after the recorded handshake. See docs/internals/peer-protocol.md for the frames.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::env::{Net, Random, Stream};
use kvd_core::shards::Step;
use kvd_core::wire::Wire as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use super::{SHARD_SIZE, members};
use crate::net::{Observer, Place, Wires};
use crate::world::raft_addr;

/// No partition affects this place, so a duplicate may also overtake the next call.
const PLACE: Place = 30;

const HEAD_BYTES: usize = 20;
const KIND_AT: usize = 8;
const REQUEST: u8 = 48;

/// HELLO and PROOF.
const HANDSHAKE_FRAMES: usize = 2;

/// A request has a kind and a length before the call, whose first byte is this for a step.
const CALL_AT: usize = HEAD_BYTES + 5;
const STEP: u8 = 2;

/// The longest delays: into the next step, into the next move, and past several moves.
const DELAYS_MS_MAX: [u64; 3] = [15, 300, 2000];

const ANSWER_TIME: Duration = Duration::from_secs(2);

/// What is replayed, each with the share of its calls. The last are mostly exchanges of maps.
const KINDS: [(&str, u64); 5] = [
    ("prepare", 2),
    ("load", 3),
    ("ready", 2),
    ("conclude", 2),
    ("other", 30),
];

#[derive(Clone)]
pub(super) struct Duplicates {
    net: Arc<dyn Net>,
    random: Random,
    /// The duplicates of each of [`KINDS`] that were answered; `None` once no more are sent.
    answered: Arc<Mutex<Option<[usize; KINDS.len()]>>>,
}

impl Duplicates {
    /// Starts to record the connections between shards.
    pub(super) fn tap(wires: &Arc<Wires>, shards: usize, random: Random) -> Self {
        let duplicates = Duplicates {
            net: wires.at(PLACE),
            random,
            answered: Arc::new(Mutex::new(Some(Default::default()))),
        };
        let own = duplicates.clone();
        let tap = move |from: Place, to: Place| {
            // A replay is a call between shards too, but is not replayed again.
            if from == PLACE {
                return Some(Box::new(|_: &[u8]| {}) as Observer);
            }
            let (from, to) = (from / SHARD_SIZE, to / SHARD_SIZE);
            (from < shards && from != to).then(|| own.clone().observer(to))
        };
        assert!(wires.tap.set(Box::new(tap)).is_ok(), "there is one tap");
        duplicates
    }

    /// Waits for the last duplicates, and returns how many of each kind were answered.
    pub(super) async fn finish(&self) -> BTreeMap<String, usize> {
        let answered = self.answered.lock().unwrap().take().unwrap_or_default();
        sleep(Duration::from_millis(DELAYS_MS_MAX[2])).await;
        let names = KINDS.iter().map(|(name, _)| format!("duplicate-{name}"));
        names.zip(answered).collect()
    }

    /// Splits what a member of `shard` receives on one connection into frames.
    fn observer(self, shard: usize) -> Observer {
        let (mut pending, mut handshake) = (Vec::new(), Vec::new());
        Box::new(move |bytes| {
            pending.extend_from_slice(bytes);
            while let Some(length) = pending.first_chunk().map(frame_bytes)
                && pending.len() >= length
            {
                let rest = pending.split_off(length);
                let frame = std::mem::replace(&mut pending, rest);
                if handshake.len() < HANDSHAKE_FRAMES {
                    handshake.push(frame);
                } else if frame[KIND_AT] == REQUEST {
                    self.consider(shard, &handshake, frame);
                }
            }
        })
    }

    fn consider(&self, shard: usize, handshake: &[Vec<u8>], request: Vec<u8>) {
        let (kind, below) = (kind_of(&request), |end: u64| self.random.next() % end);
        if self.answered.lock().unwrap().is_none() || below(KINDS[kind].1) > 0 {
            return;
        }
        let delay_ms = below(DELAYS_MS_MAX[below(DELAYS_MS_MAX.len() as u64) as usize]);
        let addr = raft_addr(members(shard).start + below(SHARD_SIZE as u64) as usize);
        let (own, frames) = (self.clone(), [handshake, &[request]].concat());
        tokio::spawn(async move {
            sleep(Duration::from_millis(delay_ms)).await;
            if timeout(ANSWER_TIME, own.replay(&addr, &frames)).await == Ok(Some(()))
                && let Some(answered) = &mut *own.answered.lock().unwrap()
            {
                answered[kind] += 1;
            }
        });
    }

    /// Returns once the request has a response.
    async fn replay(&self, addr: &str, frames: &[Vec<u8>]) -> Option<()> {
        let mut stream = self.net.connect(addr).await.ok()?;
        let mut kind = 0;
        for frame in frames {
            stream.write_all(frame).await.ok()?;
            kind = read_frame(&mut stream).await?[KIND_AT];
        }
        // Keepalives may come first.
        while kind != REQUEST {
            kind = read_frame(&mut stream).await?[KIND_AT];
        }
        Some(())
    }
}

fn frame_bytes(length: &[u8; 4]) -> usize {
    length.len() + u32::from_le_bytes(*length) as usize
}

async fn read_frame(stream: &mut Stream) -> Option<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await.ok()?;
    let mut frame = vec![0; frame_bytes(&length)];
    stream.read_exact(&mut frame[length.len()..]).await.ok()?;
    Some(frame)
}

/// The position of a request in [`KINDS`].
fn kind_of(request: &[u8]) -> usize {
    let step = || {
        let mut fields = request.get(CALL_AT..)?.strip_prefix(&[STEP])?;
        let _cluster = u128::take(&mut fields)?;
        Step::take(&mut fields)
    };
    match step() {
        Some(Step::Prepare(..)) => 0,
        Some(Step::Load(..)) => 1,
        Some(Step::Ready(..)) => 2,
        Some(Step::Conclude(..)) => 3,
        _ => 4,
    }
}
