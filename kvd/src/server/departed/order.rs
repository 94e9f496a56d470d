//! Decides which held writes may be proposed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use super::chain::Chain;
use super::key_set::{KeySet, KeyUnion};
use super::{HeldWrite, Remainder};
use crate::server::clients::ClientEntry;

/// A client that has left resets its connection within this time of getting a reply.
const RESET_TIME: Duration = Duration::from_millis(250);

/// The writes that one connection has yet to finish.
pub(crate) struct PendingWrites {
    /// The running batch's place in the order.
    pub(super) place: u64,
    pub(super) began: Instant,
    pub(super) batch: KeySet,
    /// The writes behind that batch. It has all keys while they are unknown.
    pub(crate) rest: KeySet,
    /// The place of `rest`, once the client has closed.
    pub(super) close_place: Option<u64>,
    /// The socket takes no more replies.
    pub(crate) is_send_blocked: bool,
}

impl PendingWrites {
    pub(crate) fn new() -> Self {
        PendingWrites {
            place: 0,
            began: Instant::now(),
            batch: KeySet::default(),
            rest: KeySet::ALL,
            close_place: None,
            is_send_blocked: false,
        }
    }

    /// The running batch has no further write.
    pub(crate) fn end_batch(&mut self) {
        self.batch.clear();
    }
}

/// A closed connection that has not ended yet.
pub(super) struct Departure {
    pub(super) client: Arc<ClientEntry>,
    pub(super) place: u64,
    /// When its socket was first seen to take no replies after the close.
    pub(super) first_blocked_at: Option<Instant>,
    /// It has been counted as queued work.
    pub(super) is_counted: bool,
    /// It has only closed its writing side, and reads slowly. Other clients must not wait for that.
    pub(super) is_reading: bool,
}

impl Departure {
    /// Whether it has a write to `keys` before `place`.
    pub(super) fn precedes(&self, place: u64, keys: &KeyUnion) -> bool {
        let writes = self.client.writes.locked();
        !self.is_reading
            && (writes.place < place && keys.overlaps(&writes.batch)
                || self.place < place && keys.overlaps(&writes.rest))
    }
}

/// What a closed connection has at one place.
#[derive(Default)]
struct Claim {
    batch: KeySet,
    rest: KeySet,
}

/// Releases the `held` writes that no earlier write of a closed connection overlaps. Moves those
/// that may be proposed as one pipeline to `chain`. Returns whether the oldest write of all closed
/// connections is among them.
pub(super) fn release<'d>(
    departures: impl Iterator<Item = &'d mut Departure>,
    held: &mut BTreeMap<u64, HeldWrite>,
    chain: &mut Chain,
) -> bool {
    let mut claims: BTreeMap<u64, Claim> = held
        .keys()
        .map(|place| (*place, Claim::default()))
        .collect();
    for departure in departures {
        let writes = departure.client.writes.locked();
        if writes.is_send_blocked {
            let since = departure.first_blocked_at.get_or_insert_with(Instant::now);
            departure.is_reading |= since.elapsed() >= RESET_TIME;
        }
        if !departure.is_reading {
            claims.entry(writes.place).or_default().batch = writes.batch.clone();
            claims.entry(departure.place).or_default().rest = writes.rest.clone();
        }
    }
    let oldest = claims.iter().find(|(_, claim)| !claim.batch.is_empty());
    let oldest_held = oldest
        .map(|(place, _)| *place)
        .filter(|place| held.contains_key(place));
    let mut chained = KeyUnion::default();
    let mut unchained = KeyUnion::default();
    for (place, claim) in claims {
        // Whether the chain has all that the connection claims at this place.
        let mut is_chained = false;
        if let Some(write) = held.remove(&place) {
            // An open connection claims nothing, and must stay able to take its batch back.
            let may_be_chained = write.may_be_chained && !claim.batch.is_empty();
            if unchained.overlaps(&write.keys) {
                held.insert(place, write);
            } else if may_be_chained && chain.admits(&write.batch.group) {
                is_chained = write.batch.remainder == Remainder::Nothing;
                chain.push(write);
            } else if chained.overlaps(&write.keys) {
                held.insert(place, write);
            } else {
                write.release();
            }
        }
        if is_chained {
            chained.add(&claim.batch);
        } else {
            unchained.add(&claim.batch);
        }
        unchained.add(&claim.rest);
    }
    oldest_held.is_some_and(|place| !held.contains_key(&place))
}
