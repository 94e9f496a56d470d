//! The logged steps that change a shard's state.

use super::{
    Admission, Chunk, Definitions, Holdings, Map, Member, Outcome, Resumption, Shard, ShardId,
    ShardState, evidence, membership, replacement,
};
use crate::command::Failure;
use crate::eviction::StoredRule;
use crate::keyspace::{SlotRange, Txn};
use crate::resp::Reply;
use crate::{storage, wire_enum, wire_struct};

/// Identifies a move to its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MoveId {
    /// The source's cluster id.
    pub source: u128,
    pub number: u64,
}

/// What the target learns with the slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handover {
    /// The source's replicated time at its decision.
    pub time_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Makes a cluster without other shards the first of a new set with this id.
    Found(u128, Shard),
    /// Makes an empty cluster this shard of the map.
    Enlist(ShardId, Map, Definitions),
    /// Merges another shard's map.
    Learn(Map),
    /// Records this shard's own members.
    Announce(Vec<Member>),
    Remove(ShardId),

    /// Starts a move to a shard. Replies with its number.
    Begin(ShardId, SlotRange),
    /// With the slots' next epoch, and the source's [`libraries_digest`](super::libraries_digest).
    Prepare(MoveId, SlotRange, u64, u128),
    Freeze(u64),
    /// Stores the chunk with this number, counted from 0.
    Load(MoveId, u64, Chunk),
    /// With the number of chunks.
    Ready(MoveId, u64),
    /// Proposes to hand over, or else to abort. Replies 1 if the decision is to hand over.
    Decide(u64, bool),
    /// Tells the target the decision; `None` if the move was aborted.
    Conclude(MoveId, Option<Handover>),
    /// Forgets a decision that the target has acknowledged.
    Close(u64),
    /// Deletes some leftover records.
    Discard,

    /// Accepts another cluster in a shard's place, and settles a move with the old one.
    Replace(Shard, Holdings),
    /// Makes a restored cluster this shard of a [planned](super::Plan) map.
    Rejoin(ShardId, Map),
    /// Serves lost slots again, empty.
    Claim(SlotRange),
    /// `Rejoin` for an empty cluster, which must not serve before it has the users.
    ReplaceEmpty(ShardId, Map, Definitions),

    // These need `HISTORY_LEVEL`.
    /// `Replace`, which also gives up the slots of which the replacement has the better copy.
    Admit(Box<Admission>),
    /// `Rejoin` or `ReplaceEmpty`, which remembers what the replacement cannot know yet.
    Resume(Box<Resumption>),
    /// Merges the map of this shard, unless it shows a later history of the own one. With a move that
    /// the other shard no longer has.
    Witness(ShardId, Map, Option<MoveId>),
    /// Fences a cluster without shards as a stand-in for this shard. With whether it began empty.
    Displace(ShardId, Map, bool),
    /// Ends that fence.
    Release,

    /// Tells a target the source's rule of eviction, before `Prepare`. It needs `EVICTION_LEVEL`.
    Protect(MoveId, Option<StoredRule>),
}

wire_struct!(MoveId { source, number });
wire_struct!(Handover { time_ms });
wire_enum!(Step {
    1 => Found(set, shard),
    2 => Enlist(id, map, definitions),
    3 => Learn(map),
    4 => Announce(members),
    5 => Remove(id),
    6 => Begin(target, range),
    7 => Prepare(id, range, epoch, libraries),
    8 => Freeze(number),
    9 => Load(id, number, chunk),
    10 => Ready(id, chunks),
    11 => Decide(number, hands_over),
    12 => Conclude(id, handover),
    13 => Close(number),
    14 => Discard,
    15 => Replace(shard, holdings),
    16 => Rejoin(id, map),
    17 => Claim(range),
    18 => ReplaceEmpty(id, map, definitions),
    19 => Admit(admission),
    20 => Resume(resumption),
    21 => Witness(from, map, closed),
    22 => Displace(id, map, is_blank),
    23 => Release,
    24 => Protect(id, rule),
});

impl Step {
    /// Applies the step. One that is refused changes nothing, and replies with an error.
    pub fn apply(self, txn: &mut Txn<'_>) -> Result<Reply, storage::Error> {
        let savepoint = txn.savepoint();
        match self.run(txn) {
            Ok(reply) => Ok(reply),
            Err(Failure::Answer(reply)) => {
                txn.rollback(savepoint);
                Ok(reply)
            }
            Err(Failure::Engine(error)) => Err(error),
        }
    }

    fn run(self, txn: &mut Txn<'_>) -> Outcome<Reply> {
        let ok = |()| Reply::Ok;
        match self {
            Step::Found(set, shard) => return membership::found(set, shard, txn).map(ok),
            Step::Enlist(id, map, definitions) => {
                return membership::enlist(id, map, &definitions, txn).map(ok);
            }
            Step::Rejoin(id, map) => return replacement::rejoin(id, map, None, txn).map(ok),
            Step::ReplaceEmpty(id, map, definitions) => {
                return replacement::rejoin(id, map, Some(&definitions), txn).map(ok);
            }
            Step::Resume(resumption) => return replacement::resume(*resumption, txn).map(ok),
            Step::Displace(id, map, is_blank) => {
                return evidence::displace(id, map, is_blank, txn).map(ok);
            }
            Step::Release => return evidence::release(txn).map(ok),
            _ => {}
        }
        let before = ShardState::expect(txn)?;
        let mut state = before.clone();
        let reply = match self {
            Step::Found(..)
            | Step::Enlist(..)
            | Step::Rejoin(..)
            | Step::ReplaceEmpty(..)
            | Step::Resume(_)
            | Step::Displace(..)
            | Step::Release => {
                unreachable!("handled above")
            }
            Step::Learn(map) => state.learn(&map).map(ok),
            Step::Announce(members) => state.announce(members).map(ok),
            Step::Remove(id) => state.remove(id).map(ok),
            Step::Begin(target, range) => state.begin(target, range, txn),
            Step::Prepare(id, range, epoch, libraries) => {
                state.prepare(id, range, epoch, libraries, txn).map(ok)
            }
            Step::Protect(_, rule) => state.protect(rule, txn).map(ok),
            Step::Freeze(number) => state.freeze(number).map(ok),
            Step::Load(id, number, chunk) => state.load(id, number, &chunk, txn).map(ok),
            Step::Ready(id, chunks) => state.ready(id, chunks).map(ok),
            Step::Decide(number, hands_over) => state.decide(number, hands_over, txn),
            Step::Conclude(id, handover) => state.conclude(id, handover, txn).map(ok),
            Step::Close(number) => state.close(number, txn).map(ok),
            Step::Discard => state.discard(txn).map(ok),
            Step::Replace(shard, holdings) => state.replace(&shard, &holdings, txn).map(ok),
            Step::Claim(range) => state.claim(range, txn).map(ok),
            Step::Admit(admission) => state.admit(&admission, txn).map(ok),
            Step::Witness(from, map, closed) => state.witness(from, &map, closed).map(ok),
        }?;
        state.prune_lineage();
        if state != before {
            state.write(txn)?;
        }
        Ok(reply)
    }
}
