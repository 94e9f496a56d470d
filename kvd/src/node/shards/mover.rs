//! Leads a move from its source, and finishes one that an earlier leader has left.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd_core::command::session::shard::MoveRequest;
use kvd_core::keyspace::transfer::{Size, survey};
use kvd_core::keyspace::{Phase, SlotRange};
use kvd_core::resp::Reply;
use kvd_core::shards::{Chunk, Copier, Handover, MoveId, Shard, Step, libraries_digest};
use tokio::time::{Instant, sleep, timeout};

use super::link::{Capacity, Depth};
use super::{Outcome, ShardNode, fields, reason, refusal};

/// How long a move should hold its writers.
const MOVE_TIME: Duration = Duration::from_millis(100);

/// The bounds on the cost of one move, in bytes; see [`Size::cost`].
const COST_MIN: u64 = 128 << 10;
const COST_MAX: u64 = 16 << 20;

/// The rate that is assumed before the first move, and the least one, in cost per second.
const FIRST_RATE: u64 = 10 << 20;
const RATE_MIN: u64 = 1 << 20;

/// The size of one entry of the copy. The target's own writers wait behind it.
const CHUNK_BYTES: usize = 256 << 10;

/// A move would shorten TTLs by the distance between the shards' times.
const CLOCK_DISTANCE_MS_MAX: u64 = 1000;

/// How often the leader looks for a move that nobody leads.
const SETTLE_INTERVAL: Duration = Duration::from_millis(50);

/// The state of the moves that a node leads.
pub(in crate::node) struct Mover {
    /// Held by a SHARD MOVE, so that a second one is refused.
    command: tokio::sync::Mutex<()>,
    /// Held while a move is led or settled.
    turn: tokio::sync::Mutex<()>,
    /// The measured speed of copies, in cost per second.
    rate: AtomicU64,
    /// A token and its end. It keeps two operators apart, and safety does not depend on it.
    reservation: Mutex<Option<(String, Instant)>>,
}

impl Default for Mover {
    fn default() -> Self {
        Mover {
            command: Default::default(),
            turn: Default::default(),
            rate: AtomicU64::new(FIRST_RATE),
            reservation: Mutex::default(),
        }
    }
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
        let mut reservation = self.reservation.lock().expect("no panic while held");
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
}

impl ShardNode {
    pub(super) async fn reserve(&self, token: String, time_ms: u64) -> Outcome<Reply> {
        let until = Instant::now() + Duration::from_millis(time_ms);
        self.core.mover.check_token(Some(&token), Some(until))?;
        Ok(Reply::Ok)
    }

    /// How long the target may take for a step on this much data, while writers wait.
    pub(super) fn patience(&self, cost: u64) -> Duration {
        (self.core.settings.hold / 2).max(self.core.peer_timeout())
            + Duration::from_secs_f64(cost as f64 / RATE_MIN as f64)
    }

    /// The cost above which a slot's writers would be held for too long.
    fn cost_limit(&self) -> u64 {
        self.core
            .mover
            .cost_in(self.core.settings.hold)
            .max(COST_MIN)
    }

    pub(super) async fn measure(&self, mut range: SlotRange) -> Outcome<Reply> {
        self.catch_up().await?;
        let (limit, mut total, mut large) = (self.cost_limit(), Size::default(), Vec::new());
        loop {
            let budget = limit.min(COST_MAX);
            let surveyed = self.read(move |view| Ok(survey(view, range, budget, u64::MAX)?));
            let (part, size) = surveyed.await?;
            total += size;
            if size.cost() > limit {
                large.push(Reply::Int(part.first.into()));
            }
            let Some(rest) = SlotRange::new(part.last + 1, range.last) else {
                return Ok(fields([
                    ("keys", Reply::Int(total.keys as i64)),
                    ("bytes", Reply::Int(total.bytes as i64)),
                    ("large", Reply::Array(large)),
                ]));
            };
            range = rest;
        }
    }

    pub(super) async fn move_slots(&self, request: MoveRequest) -> Outcome<Reply> {
        let mover = &self.core.mover;
        mover.check_token(request.token.as_deref(), None)?;
        let busy = || Reply::error("TRYAGAIN another move is in progress on this shard");
        let _command = mover.command.try_lock().map_err(|_| busy())?;
        let turn = timeout(self.core.settings.hold, mover.turn.lock());
        let _turn = turn.await.map_err(|_| busy())?;
        let target = self.target_of(&request).await?;
        self.settle().await?;
        self.discard_leftovers().await?;
        let capacity = self.probe(&target).await?;
        let (range, size) = self.choose(&request).await?;
        // The target writes the copy to its log and to its engine.
        if capacity.spare_bytes < 2 * size.bytes.max(1) {
            let name = &target.name;
            return refusal(format!(
                "MISCONF {name} has too little disk space (min-free-bytes)"
            ));
        }

        let Reply::Int(number) = self.commit(&Step::Begin(target.id, range)).await? else {
            return refusal("ERR internal error");
        };
        let id = MoveId {
            source: self.core.cluster,
            number: number as u64,
        };
        let copied = self.copy(id, range, size, &target).await;
        let decision = self
            .commit(&Step::Decide(id.number, copied.is_ok()))
            .await?;
        let (counters, settled) = (&self.routing().counters, self.settle().await);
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
        if let Err(error) = settled {
            return refusal(format!(
                "TIMEOUT the slots {range} have moved, and are served once the target has heard of it: {}",
                reason(&error)
            ));
        }
        Ok(fields([
            ("first", Reply::Int(range.first.into())),
            ("last", Reply::Int(range.last.into())),
            ("keys", Reply::Int(size.keys as i64)),
            ("bytes", Reply::Int(size.bytes as i64)),
            (
                "held-ms",
                Reply::Int(frozen_at.elapsed().as_millis() as i64),
            ),
        ]))
    }

    async fn target_of(&self, request: &MoveRequest) -> Outcome<Shard> {
        let mut table = self.serving_table().await?;
        if table.state.map.named(&request.to).is_none() {
            self.sync().await?;
            table = self.serving_table().await?;
        }
        let (state, to) = (&table.state, &request.to);
        let is_foreign = |slot: &u16| !state.ownership.owned.contains(*slot);
        match (state.map.named(to), request.range.slots().find(is_foreign)) {
            (None, _) => refusal(format!("ERR there is no shard named {to}")),
            (_, Some(slot)) => {
                refusal(format!("ERR {} does not own slot {slot}", state.own().name))
            }
            (Some(shard), _) if shard == state.own() => {
                refusal(format!("ERR {to} has these slots already"))
            }
            (Some(shard), None) => Ok(shard.clone()),
        }
    }

    /// Checks that the target is up and can hold this shard's keys.
    async fn probe(&self, target: &Shard) -> Outcome<Capacity> {
        // Before the time is read, or a stall of this node would count as a distance between clocks.
        let began = Instant::now();
        let (name, earliest_ms) = (&target.name, self.catch_up().await?);
        let capacity = match self.exchange(target, Depth::Current).await {
            Ok(answer) => answer.capacity.ok_or("it has no quorum".to_owned()),
            Err(cause) => Err(cause),
        };
        let capacity = capacity.or_else(|it| refusal(format!("TRYAGAIN {name} is down: {it}")))?;
        let latest_ms = earliest_ms + began.elapsed().as_millis() as u64;
        let distance_ms = capacity
            .time_ms
            .abs_diff(capacity.time_ms.clamp(earliest_ms, latest_ms));
        if distance_ms > CLOCK_DISTANCE_MS_MAX {
            return refusal(format!(
                "ERR the time of {name} differs from this shard's by {distance_ms} ms; set the clocks"
            ));
        }
        self.check_capacity(&capacity)
            .or_else(|cause| refusal(format!("ERR cannot move slots to {name}: {cause}")))?;
        Ok(capacity)
    }

    /// Checks that another cluster can store whatever this one may hold.
    pub(super) fn check_capacity(&self, theirs: &Capacity) -> Result<(), String> {
        let (level, limits) = (
            self.core.feature_level(),
            self.core.settings.limits.keyspace(),
        );
        if theirs.level < level.into() {
            return Err(format!(
                "it is too old: its feature level is {}, and this shard's is {level}",
                theirs.level
            ));
        }
        match theirs.key_bytes_max < limits.key_bytes_max
            || theirs.value_bytes_max < limits.value_bytes_max
        {
            true => Err("its max-entry-bytes is lower than this shard's".to_owned()),
            false => Ok(()),
        }
    }

    /// The slots that this move takes.
    async fn choose(&self, request: &MoveRequest) -> Outcome<(SlotRange, Size)> {
        let budget = self.core.mover.cost_in(MOVE_TIME).clamp(COST_MIN, COST_MAX);
        let budget = budget.min(request.bytes_max.unwrap_or(u64::MAX));
        let (limit, wanted) = (self.cost_limit(), request.range);
        let measured = if request.is_forced { u64::MAX } else { limit };
        let surveyed = self.read(move |view| Ok(survey(view, wanted, budget, measured)?));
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
    ) -> Outcome<Instant> {
        let moving = self
            .routing()
            .table()
            .and_then(|table| table.state.moving());
        let epoch = moving
            .filter(|it| it.2.number == id.number)
            .map(|it| it.2.epoch);
        let epoch = epoch.ok_or(Reply::error("TRYAGAIN the move was aborted"))?;
        let prepare = Step::Prepare(id, range, epoch, self.read(libraries_digest).await?);
        self.send(target, prepare, None, self.patience(0)).await?;

        let frozen_at = Instant::now();
        self.commit(&Step::Freeze(id.number)).await?;
        let (latency, mut chunks) = (frozen_at.elapsed(), 0);
        let (mut copier, mut next) = self.next_chunk(Copier::new(range)).await?;
        while let Some(chunk) = next {
            let patience = self.patience(chunk.bytes() as u64);
            let sent = self.send(target, Step::Load(id, chunks, chunk), None, patience);
            let (sent, read) = tokio::join!(biased; sent, self.next_chunk(copier));
            (copier, next) = sent.and(read)?;
            chunks += 1;
        }
        let (ready, patience) = (Step::Ready(id, chunks), self.patience(size.cost()));
        self.send(target, ready, Some(copier.digest()), patience)
            .await?;
        // Three commits are needed whatever the size. Slow ones must not shrink the moves to nothing.
        let took = frozen_at.elapsed();
        let copy_time = took.saturating_sub(3 * latency).max(took / 2);
        self.core.mover.record(size.cost(), copy_time);
        Ok(frozen_at)
    }

    pub(super) async fn next_chunk(&self, mut copier: Copier) -> Outcome<(Copier, Option<Chunk>)> {
        self.read(move |view| copier.next(view, CHUNK_BYTES).map(|chunk| (copier, chunk)))
            .await
    }

    /// Aborts an undecided move, and delivers the decision. The caller has the turn.
    async fn settle(&self) -> Outcome {
        while let Some(table) = self.routing().table()
            && let Some((phase, _, details)) = table.state.moving().filter(|it| it.0.is_outgoing())
        {
            if matches!(phase, Phase::Preparing | Phase::Frozen) {
                self.commit(&Step::Decide(details.number, false)).await?;
                continue;
            }
            let target = table.state.map.shard(details.peer);
            let Some(target) = target.filter(|shard| shard.cluster == details.peer_cluster) else {
                return refusal("TRYAGAIN the target of an earlier move is being replaced");
            };
            let id = MoveId {
                source: self.core.cluster,
                number: details.number,
            };
            let time_ms = details.decided_ms;
            let handover = (phase == Phase::Moved).then_some(Handover { time_ms });
            self.send(target, Step::Conclude(id, handover), None, self.patience(0))
                .await?;
            self.commit(&Step::Close(details.number)).await?;
        }
        Ok(())
    }

    /// Deletes the records that a move has left, in bounded entries.
    pub(super) async fn discard_leftovers(&self) -> Outcome {
        while self
            .routing()
            .table()
            .is_some_and(|it| it.state.has_leftovers())
        {
            self.commit(&Step::Discard).await?;
        }
        Ok(())
    }

    pub(super) async fn run_settling(&self) {
        let mut changes = self.routing().changes();
        loop {
            let has_work = changes.wait_for(|table| {
                let table = table.as_ref().filter(|table| table.fence.is_none());
                let slots = table.map(|table| table.state.ownership.state);
                slots.is_some_and(|it| {
                    it.moving
                        .map_or(it.hidden.is_some(), |it| it.0.is_outgoing())
                })
            });
            if has_work.await.is_err() {
                return;
            }
            if self.leads()
                && let Ok(_turn) = self.core.mover.turn.try_lock()
                && let Err(error) = self.settle().await.and(self.discard_leftovers().await)
            {
                tracing::debug!(reason = reason(&error), "a move is not settled yet");
            }
            sleep(SETTLE_INTERVAL).await;
        }
    }
}
