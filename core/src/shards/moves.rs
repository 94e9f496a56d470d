//! The steps of a move, on its source and on its target.
//!
//! Writes to the slots are frozen during the copy. That spares a catch-up phase, which might never
//! end for a busy collection, and clients need no ASK.

use super::{
    Chunk, Handover, Move, MoveId, Outcome, Run, ShardId, ShardState, is_importing,
    libraries_digest,
};
use crate::command::replicated::once;
use crate::eviction::StoredRule;
use crate::keyspace::{Phase, SlotRange, Txn};
use crate::level::HISTORY_LEVEL;
use crate::resp::{Reply, refusal};

/// The most records, and tokens with their replies, that one entry deletes.
const DISCARDED_RECORDS_MAX: usize = if cfg!(test) { 3 } else { 4096 };
const DISCARDED_TOKENS_MAX: usize = 8;

fn is_over<T>() -> Outcome<T> {
    refusal("TRYAGAIN the move was aborted")
}

impl ShardState {
    pub(super) fn set_phase(&mut self, moving: Option<(Phase, SlotRange)>) {
        self.ownership.state.moving = moving;
    }

    pub(super) fn hide(&mut self, range: Option<SlotRange>) {
        (self.ownership.state.hidden, self.local.discarded_to) = (range, (0, 0));
    }

    /// Refuses unless a move could begin here now.
    pub(super) fn check_idle(&self, txn: &Txn<'_>) -> Outcome {
        let name = &self.own().name;
        if is_importing(&txn.view())? {
            return refusal(format!("ERR an import is in progress on {name}"));
        }
        if self.is_superseded() {
            return refusal(format!("ERR {name} has been replaced by another cluster"));
        }
        if let Some(divergence) = self.divergence() {
            return refusal(format!("ERR {name} is fenced: {divergence}"));
        }
        match self.moving().is_some() || self.ownership.state.hidden.is_some() {
            true => refusal(format!("TRYAGAIN another move is in progress on {name}")),
            false => Ok(()),
        }
    }

    /// Whether the slots that this source has handed over have all gone on to other shards. Only the
    /// target can have done that, so the move needs no acknowledgement, which a target that was put
    /// back in time would refuse.
    pub fn is_handover_overtaken(&self) -> bool {
        self.moving().is_some_and(|(phase, range, details)| {
            let has_left = |run: &Run| run.epoch > details.epoch && run.owner != details.peer;
            phase == Phase::Moved && self.map.runs_in(range).all(has_left)
        })
    }

    fn outgoing(&self, number: u64) -> Option<(Phase, SlotRange)> {
        let (phase, range, details) = self.moving()?;
        (phase.is_outgoing() && details.number == number).then_some((phase, range))
    }

    pub(super) fn incoming(&self, id: MoveId) -> Option<(Phase, SlotRange)> {
        let (phase, range, details) = self.moving()?;
        let is_same = (details.peer_cluster, details.number) == (id.source, id.number);
        (!phase.is_outgoing() && is_same).then_some((phase, range))
    }

    pub(super) fn begin(&mut self, to: ShardId, range: SlotRange, txn: &Txn<'_>) -> Outcome<Reply> {
        self.check_idle(txn)?;
        super::membership::check_unindexed(&txn.view())?;
        if let Some(slot) = (range.slots()).find(|slot| !self.ownership.owned.contains(*slot)) {
            return refusal(format!("ERR {} does not own slot {slot}", self.own().name));
        }
        if let Some(doubt) = self.doubt_about(range) {
            return Err(doubt.into());
        }
        let Some(target) = self.others().find(|it| it.id == to && !it.is_removed) else {
            return refusal("ERR the target is not one of the other shards");
        };
        self.local.details = Move {
            number: txn.index(),
            peer: to,
            peer_cluster: target.cluster,
            epoch: self.map.next_epoch(range),
            ..Move::default()
        };
        self.set_phase(Some((Phase::Preparing, range)));
        Ok(Reply::Int(txn.index() as i64))
    }

    /// Records that the target has heard of a move. Returns whether it is newer than all before.
    fn hear_of(&mut self, id: MoveId) -> bool {
        let newest = &mut self.local.newest;
        match newest.iter_mut().find(|(source, _)| *source == id.source) {
            Some((_, number)) if *number >= id.number => return false,
            Some((_, number)) => *number = id.number,
            None => newest.push((id.source, id.number)),
        }
        true
    }

    pub(super) fn prepare(
        &mut self,
        id: MoveId,
        range: SlotRange,
        epoch: u64,
        libraries: u128,
        txn: &Txn<'_>,
    ) -> Outcome {
        if let Some((phase, known)) = self.incoming(id) {
            // A source that was put back in time numbers its moves again. Its own `Prepare` is
            // repeated only before the copy, or else is late and nobody waits for the reply.
            let details = self.local.details;
            let is_repeated = (phase, known) == (Phase::Importing, range)
                && (details.chunks, details.epoch) == (0, epoch);
            return match is_repeated || txn.level() < HISTORY_LEVEL {
                true => Ok(()),
                false => is_over(),
            };
        }
        let name = self.own().name.clone();
        let Some(source) = self.map.of_cluster(id.source).map(|source| source.id) else {
            return refusal(format!("ERR {name} does not know the source as a shard"));
        };
        if !self.hear_of(id) {
            return is_over();
        }
        self.check_idle(txn)?;
        if self.own().is_removed {
            return refusal(format!("ERR {name} has been removed"));
        }
        let is_newer = |run: &Run| run.owner == self.local.id || run.epoch >= epoch;
        if self.map.runs_in(range).any(is_newer) {
            return refusal(format!(
                "ERR {name} knows a newer owner of the slots {range}"
            ));
        }
        if libraries != libraries_digest(&txn.view())? {
            return refusal(format!(
                "ERR {name} has other function libraries than the source; load the same on every shard"
            ));
        }
        self.local.details = Move {
            number: id.number,
            peer: source,
            peer_cluster: id.source,
            epoch,
            ..Move::default()
        };
        self.set_phase(Some((Phase::Importing, range)));
        self.hide(Some(range));
        Ok(())
    }

    /// Makes sure that a key which the source's rule spares is spared here too.
    pub(super) fn protect(&self, source: Option<StoredRule>, txn: &mut Txn<'_>) -> Outcome {
        let own = StoredRule::read(&txn.view())?;
        if let Some(own) = own.as_ref().filter(|own| own.is_on()) {
            if source.is_some_and(|source| source.is_on() && !own.scope.exceeds(&source.scope)) {
                return Ok(());
            }
            return refusal(format!(
                "ERR {} may evict keys that the source keeps; set the same maxmemory-policy and \
                 cache-prefixes on every shard",
                self.own().name
            ));
        }
        // The guard then holds a later start with wider prefixes.
        if let Some(source) = source
            && source.scope.prefixes.are_narrower_than(own.as_ref())
        {
            StoredRule::turned_off(source.scope).write(txn);
        }
        Ok(())
    }

    pub(super) fn freeze(&mut self, number: u64) -> Outcome {
        let Some((Phase::Preparing | Phase::Frozen, range)) = self.outgoing(number) else {
            return is_over();
        };
        self.set_phase(Some((Phase::Frozen, range)));
        Ok(())
    }

    pub(super) fn load(
        &mut self,
        id: MoveId,
        number: u64,
        chunk: &Chunk,
        txn: &mut Txn<'_>,
    ) -> Outcome {
        let Some((phase, range)) = self.incoming(id) else {
            return is_over();
        };
        if number < self.local.details.chunks {
            return Ok(());
        }
        let mut is_valid = phase == Phase::Importing
            && number == self.local.details.chunks
            && txn.load_chunk(range, &chunk.records)?;
        for (key, value) in &chunk.tokens {
            is_valid = is_valid && once::slots::adopt(txn, range, key, value)?;
        }
        self.local.details.chunks += 1;
        match is_valid {
            true => Ok(()),
            false => refusal("ERR a chunk of the copy is malformed or out of order"),
        }
    }

    pub(super) fn ready(&mut self, id: MoveId, chunks: u64) -> Outcome {
        match self.incoming(id) {
            Some((_, range)) if chunks == self.local.details.chunks => {
                self.set_phase(Some((Phase::Ready, range)));
                Ok(())
            }
            _ => is_over(),
        }
    }

    pub(super) fn decide(
        &mut self,
        number: u64,
        hands_over: bool,
        txn: &mut Txn<'_>,
    ) -> Outcome<Reply> {
        let has_target = (self.map.live()).any(|shard| shard.id == self.local.details.peer);
        match self.outgoing(number) {
            Some((Phase::Frozen, range)) if hands_over && has_target => {
                self.local.details.decided_ms = txn.replicated_ms();
                self.assign(range, self.local.details.peer, self.local.details.epoch);
                self.set_phase(Some((Phase::Moved, range)));
                self.hide(Some(range));
                txn.note_handover();
            }
            Some((Phase::Preparing | Phase::Frozen, range)) => {
                self.set_phase(Some((Phase::Aborted, range)));
                txn.note_handover();
            }
            Some(_) => {}
            None => return refusal("UNKNOWN another leader has finished the move"),
        }
        let has_moved = self.ownership.state.range_in(Phase::Moved).is_some();
        Ok(Reply::Int(has_moved.into()))
    }

    pub(super) fn assign(&mut self, range: SlotRange, owner: ShardId, epoch: u64) {
        self.map.assign(Run {
            range,
            owner,
            epoch,
            is_lost: false,
        });
    }

    /// Serves the hidden copy of `range`.
    pub(super) fn activate(&mut self, range: SlotRange, epoch: u64, txn: &mut Txn<'_>) {
        self.assign(range, self.local.id, epoch);
        self.set_phase(None);
        self.hide(None);
        txn.note_arrival(range);
    }

    pub(super) fn conclude(
        &mut self,
        id: MoveId,
        handover: Option<Handover>,
        txn: &mut Txn<'_>,
    ) -> Outcome {
        // A late `Prepare` must not begin a move that has been aborted.
        let is_new = self.hear_of(id);
        match (self.incoming(id), handover) {
            (Some((Phase::Ready, range)), Some(handover)) => {
                txn.raise_time(handover.time_ms);
                self.activate(range, self.local.details.epoch, txn);
            }
            (Some(_), None) => self.set_phase(None),
            (None, None) => {}
            (None, Some(_)) if !is_new => {}
            _ => return refusal("ERR the target has no complete copy of the slots"),
        }
        Ok(())
    }

    pub(super) fn close(&mut self, number: u64, txn: &mut Txn<'_>) -> Outcome {
        if let Some((Phase::Moved | Phase::Aborted, _)) = self.outgoing(number) {
            self.set_phase(None);
        }
        self.discard(txn)
    }

    pub(super) fn discard(&mut self, txn: &mut Txn<'_>) -> Outcome {
        if !self.has_leftovers() {
            return Ok(());
        }
        match txn.discard_hidden(self.local.discarded_to, DISCARDED_RECORDS_MAX)? {
            Some(next) => self.local.discarded_to = next,
            None => {
                let tokens = once::slots::tokens_in(&txn.view(), &txn.view().hidden_ranges()?)?;
                for name in tokens.iter().take(DISCARDED_TOKENS_MAX) {
                    once::slots::discard(txn, name)?;
                }
                match tokens.len() > DISCARDED_TOKENS_MAX {
                    true => self.local.discarded_to = (u64::MAX, 0),
                    false => self.hide(None),
                }
            }
        }
        Ok(())
    }
}
