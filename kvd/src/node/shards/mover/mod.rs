//! Leads a move from its source.

mod settle;
mod target;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use derive_new::new;
use kvd_core::command::session::shard::{MoveRequest, PAUSED};
use kvd_core::keyspace::SlotRange;
use kvd_core::keyspace::transfer::Size;
use kvd_core::level::EVICTION_LEVEL;
use kvd_core::lock::Locked as _;
use kvd_core::resp::{Reply, refusal};
use kvd_core::shards::{Copier, MoveId, Shard, Step, libraries_digest, survey};
use tokio::time::{Instant, timeout};

use self::target::check_room;
use super::link::{Capacity, RATE_MIN};
use super::{Outcome, ShardNode, reason};
use crate::node::core::Core;
use crate::routing::Routing;

/// How long a move should hold its writers.
const MOVE_TIME: Duration = Duration::from_millis(100);

/// The bounds on the cost of one move, in bytes; see [`Size::cost`].
const COST_MIN: u64 = 128 << 10;
const COST_MAX: u64 = 16 << 20;

/// The rate that is assumed before the first move, in cost per second.
const FIRST_RATE: u64 = 10 << 20;

fn busy() -> Reply {
    Reply::error("TRYAGAIN another move is in progress on this shard")
}

/// Leads the moves that leave this shard, and settles those that nobody leads.
#[derive(new)]
pub(in crate::node) struct Mover {
    core: Arc<Core>,
    routing: Arc<Routing>,
    shard: Arc<ShardNode>,
    /// Held by a SHARD MOVE, so that a second one is refused.
    #[new(default)]
    command: tokio::sync::Mutex<()>,
    /// Held while a move is led or settled.
    #[new(default)]
    moving: tokio::sync::Mutex<()>,
    /// The measured speed of copies, in cost per second.
    #[new(value = "AtomicU64::new(FIRST_RATE)")]
    rate: AtomicU64,
    /// A token and its end. It keeps two operators apart, and safety does not depend on it.
    #[new(default)]
    reservation: Mutex<Option<(String, Instant)>>,
    /// The end of each SHARD PAUSE, by token. A new leader has none, so a backup checks its result.
    #[new(default)]
    pauses: Mutex<BTreeMap<String, Instant>>,
}

impl Mover {
    /// The cost that can be copied in `time`.
    fn cost_in(&self, time: Duration) -> u64 {
        (self.rate.load(Relaxed) as f64 * time.as_secs_f64()) as u64
    }

    fn record(&self, cost: u64, took: Duration) {
        // The time of a small copy is all latency.
        if cost >= COST_MIN / 2 {
            let rate = (cost as f64 / took.as_secs_f64().max(0.001)) as u64;
            let mean = self.rate.load(Relaxed).midpoint(rate);
            self.rate.store(mean.max(RATE_MIN), Relaxed);
        }
    }

    /// Checks a token against the reservation, and renews that if `until` is given.
    fn check_token(&self, token: Option<&str>, until: Option<Instant>) -> Outcome {
        let mut reservation = self.reservation.locked();
        let is_other =
            |(holder, end): &(String, Instant)| token != Some(holder) && Instant::now() < *end;
        if reservation.as_ref().is_some_and(is_other) {
            return refusal("BUSY another 'kvd shard' command is moving slots");
        }
        if let Some((token, until)) = token.zip(until) {
            *reservation = Some((token.to_owned(), until));
        }
        Ok(())
    }

    pub(super) async fn reserve(&self, token: String, time_ms: u64) -> Outcome<Reply> {
        let until = Instant::now() + Duration::from_millis(time_ms);
        self.check_token(Some(&token), Some(until))?;
        Ok(Reply::Ok)
    }

    /// Once this has returned, the shard stores only its own slots, and leads no move.
    pub(super) async fn pause(&self, token: String, time_ms: u64) -> Outcome<Reply> {
        if time_ms == 0 {
            self.pauses().remove(&token);
            return Ok(Reply::Ok);
        }
        let _moving = self.lock_moves().await?;
        self.settle().await?;
        self.shard.discard_leftovers().await?;
        let until = Instant::now() + Duration::from_millis(time_ms);
        self.pauses().insert(token, until);
        Ok(Reply::Ok)
    }

    /// The pauses that have not ended.
    fn pauses(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        let mut pauses = self.pauses.locked();
        pauses.retain(|_, until| Instant::now() < *until);
        pauses
    }

    async fn lock_moves(&self) -> Outcome<tokio::sync::MutexGuard<'_, ()>> {
        let moving = timeout(self.core.settings.hold, self.moving.lock());
        moving.await.map_err(|_| busy())
    }

    /// The cost above which a slot's writers would be held for too long.
    fn cost_limit(&self) -> u64 {
        self.cost_in(self.core.settings.hold).max(COST_MIN)
    }

    pub(super) async fn measure(&self, mut range: SlotRange) -> Outcome<Reply> {
        self.shard.catch_up().await?;
        let (limit, mut total, mut large) = (self.cost_limit(), Size::default(), Vec::new());
        loop {
            let budget = limit.min(COST_MAX);
            let surveyed = self
                .shard
                .read(move |view| survey(view, range, budget, u64::MAX));
            let (part, size) = surveyed.await?;
            total += size;
            if size.cost() > limit {
                large.push(Reply::Int(part.first.into()));
            }
            let Some(rest) = SlotRange::new(part.last + 1, range.last) else {
                return Ok(Reply::fields([
                    ("keys", Reply::Int(total.keys as i64)),
                    ("bytes", Reply::Int(total.bytes as i64)),
                    ("large", Reply::Array(large)),
                ]));
            };
            range = rest;
        }
    }

    pub(super) async fn check_move(&self, request: MoveRequest) -> Outcome<Reply> {
        let target = self.target_of(&request).await?;
        let capacity = self.probe(&target, &request).await?;
        check_room(&target, &capacity, request.bytes_max.unwrap_or(0))?;
        Ok(Reply::Ok)
    }

    pub(super) async fn move_slots(&self, request: MoveRequest) -> Outcome<Reply> {
        self.check_token(request.token.as_deref(), None)?;
        let _command = self.command.try_lock().map_err(|_| busy())?;
        let _moving = self.lock_moves().await?;
        if !self.pauses().is_empty() {
            return refusal(PAUSED);
        }
        let target = self.target_of(&request).await?;
        self.settle().await?;
        self.shard.discard_leftovers().await?;
        let capacity = self.probe(&target, &request).await?;
        let (range, size) = self.choose(&request).await?;
        // The target writes the copy to its log and to its engine.
        check_room(&target, &capacity, 2 * size.bytes)?;

        let Reply::Int(number) = self.shard.commit(&Step::Begin(target.id, range)).await? else {
            return refusal("ERR internal error");
        };
        let id = MoveId {
            source: self.core.cluster,
            number: number as u64,
        };
        let copied = self.copy(id, range, size, &target, &capacity).await;
        let decision = self
            .shard
            .commit(&Step::Decide(id.number, copied.is_ok()))
            .await?;
        let (counters, settled) = (&self.routing.counters, self.settle().await);
        let frozen_at = match copied {
            Ok(frozen_at) if decision == Reply::Int(1) => frozen_at,
            failed => {
                counters.aborted_moves.fetch_add(1, Relaxed);
                let error = failed
                    .err()
                    .unwrap_or(Reply::error("TRYAGAIN the move was aborted"));
                tracing::warn!(slots = %range, to = target.name, reason = reason(&error), "move aborted");
                return Err(error);
            }
        };
        counters.moves.fetch_add(1, Relaxed);
        counters
            .moved_slots
            .fetch_add(range.count() as u64, Relaxed);
        counters.moved_keys.fetch_add(size.keys, Relaxed);
        counters.moved_bytes.fetch_add(size.bytes, Relaxed);
        tracing::debug!(slots = %range, to = target.name, keys = size.keys, "slots moved");
        let served_at = settled.map_err(|error| {
            Reply::error(format!(
                "TIMEOUT the slots {range} have moved, and are served once the target has been notified: {}",
                reason(&error)
            ))
        })?;
        Ok(Reply::fields([
            ("first", Reply::Int(range.first.into())),
            ("last", Reply::Int(range.last.into())),
            ("keys", Reply::Int(size.keys as i64)),
            ("bytes", Reply::Int(size.bytes as i64)),
            (
                "held-ms",
                Reply::Int((served_at - frozen_at).as_millis() as i64),
            ),
        ]))
    }

    /// The slots that this move takes.
    async fn choose(&self, request: &MoveRequest) -> Outcome<(SlotRange, Size)> {
        let budget = self.cost_in(MOVE_TIME).clamp(COST_MIN, COST_MAX);
        let budget = budget.min(request.bytes_max.unwrap_or(u64::MAX));
        let (limit, wanted) = (self.cost_limit(), request.range);
        let measured = if request.is_forced { u64::MAX } else { limit };
        let surveyed = self
            .shard
            .read(move |view| survey(view, wanted, budget, measured));
        let (range, size) = surveyed.await?;
        if size.cost() > limit.max(budget) && !request.is_forced {
            return refusal(format!(
                "ERR slot {} is too large: its writers would wait for longer than --hold; FORCE moves it",
                range.first
            ));
        }
        Ok((range, size))
    }

    /// Takes the move up to the point where the target is ready. Returns when it froze the slots.
    async fn copy(
        &self,
        id: MoveId,
        range: SlotRange,
        size: Size,
        target: &Shard,
        capacity: &Capacity,
    ) -> Outcome<Instant> {
        let moving = self.routing.table().and_then(|table| table.state.moving());
        let epoch = moving
            .filter(|it| it.2.number == id.number)
            .map(|it| it.2.epoch);
        let epoch = epoch.ok_or(Reply::error("TRYAGAIN the move was aborted"))?;
        if capacity.level >= EVICTION_LEVEL.into() {
            let protect = Step::Protect(id, self.core.machine.cache().state().rule.clone());
            self.shard
                .send(target, protect, None, self.shard.patience(0))
                .await?;
        }
        let prepare = Step::Prepare(id, range, epoch, self.shard.read(libraries_digest).await?);
        self.shard
            .send(target, prepare, None, self.shard.patience(0))
            .await?;

        let frozen_at = Instant::now();
        self.shard.commit(&Step::Freeze(id.number)).await?;
        let (latency, mut chunks) = (frozen_at.elapsed(), 0);
        let (mut copier, mut next) = self.shard.next_chunk(Copier::new(range)).await?;
        while let Some(chunk) = next {
            let patience = self.shard.patience(chunk.bytes() as u64);
            let sent = self
                .shard
                .send(target, Step::Load(id, chunks, chunk), None, patience);
            let (sent, read) = tokio::join!(biased; sent, self.shard.next_chunk(copier));
            (copier, next) = sent.and(read)?;
            chunks += 1;
        }
        let (ready, patience) = (Step::Ready(id, chunks), self.shard.patience(size.cost()));
        self.shard
            .send(target, ready, Some(copier.digest()), patience)
            .await?;
        // Three commits are needed whatever the size. Slow ones must not shrink the moves to nothing.
        let took = frozen_at.elapsed();
        let copy_time = took.saturating_sub(3 * latency).max(took / 2);
        self.record(size.cost(), copy_time);
        Ok(frozen_at)
    }
}
