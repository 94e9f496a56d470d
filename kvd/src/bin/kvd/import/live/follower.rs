//! Loads the snapshots and applies the streams of a fixed set of shards.

use std::io::BufReader;
use std::mem;
use std::sync::atomic::Ordering;
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use kvd::env::stopwatch;
use kvd::progress;

use super::commands::Commands;
use super::cutover::{Cutover, Progress};
use super::feed::Frame;
use super::position::{self, Position};
use super::stream::{SnapshotReader, Stream};
use super::watch::Watch;
use super::{POLL, Stop};
use crate::client::retry::check_stop;
use crate::import::cluster::Topology;
use crate::import::dataset::add_indexes;
use crate::import::file::{Form, read_rdb};
use crate::import::load::Loader;
use crate::import::merge::Merge;
use crate::import::redis::{Redis, field, stale_replica};
use crate::import::session::{Batch, Session};
use crate::import::skip::{Misfit, Skipped};
use crate::import::target::Target;
use crate::import::translate::keeps_empty_documents;
use crate::import::{Failed, Import, indexes, pause};

type Result<T> = std::result::Result<T, Stop>;

/// How often several idle streams are checked for data.
const IDLE_PAUSE: Duration = Duration::from_millis(5);

/// How often the lag is printed where there is no terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct Follower<'a, 'w> {
    import: &'a Import,
    session: &'a mut Session,
    watch: &'a mut Watch<'w>,
    /// One for each shard.
    streams: Vec<Stream>,
    /// See [`position::prefix`].
    prefix: String,
    /// The cluster's keys are those of the streams' committed positions.
    is_loaded: bool,
    /// The commands up to the streams' current positions.
    batch: Batch,
    skipped: Skipped,
    /// The topology's stamp when the shards were asked for the cutover's offsets.
    stamp: Option<String>,
    has_explained: bool,
    spinner: ProgressBar,
    next_log: Duration,
}

impl<'a, 'w> Follower<'a, 'w> {
    pub(super) fn start(
        import: &'a Import,
        watch: &'a mut Watch<'w>,
        session: &'a mut Session,
        may_resume: bool,
    ) -> std::result::Result<Self, Failed> {
        let (topology, target, dir) = (&watch.topology, &session.target, import.spool_dir()?);
        let positions = position::decode(&session.position, topology).filter(|_| may_resume);
        let start = |n: usize| {
            let position = positions.as_ref().map(|positions| positions[n].clone());
            let commands = commands(topology, n, position.unwrap_or_default(), target);
            Stream::start(&topology.shards[n].endpoint, commands, &dir, target.clock)
        };
        let streams = (0..topology.shards.len()).map(start);
        Ok(Follower {
            import,
            streams: streams.collect::<std::result::Result<_, _>>()?,
            prefix: position::prefix(topology),
            session,
            watch,
            is_loaded: positions.is_some(),
            batch: Batch::default(),
            skipped: Skipped::default(),
            stamp: None,
            has_explained: false,
            spinner: progress::spinner("following"),
            next_log: Duration::ZERO,
        })
    }

    /// Returns the positions at which the cluster has caught up for the cutover.
    pub(super) fn run(mut self) -> Result<(Vec<Position>, Skipped)> {
        loop {
            self.replicate_until(stopwatch() + POLL)?;
            check_stop()?;
            self.watch.poll(&self.streams)?;
            self.show_lag();
            let is_own_request = self.import.cutover.load(Ordering::Relaxed);
            let is_requested = self.session.wants_cutover()? || is_own_request;
            if is_requested && self.has_caught_up(is_own_request)? {
                let positions = self.streams.into_iter();
                let positions = Vec::from_iter(positions.map(|stream| stream.commands.position));
                return Ok((positions, self.skipped));
            }
            // Without a source, or while a slot is migrating, there is no progress to wait for.
            let is_stuck = !self.is_connected() || is_requested && self.stamp.is_none();
            if !is_stuck || !self.is_loaded {
                self.session.heartbeat()?;
            }
        }
    }

    /// The shards must be the same before their offsets are asked and after those are reached.
    fn has_caught_up(&mut self, is_own_request: bool) -> Result<bool> {
        if self.stamp.is_none() {
            self.withdraw_goals();
            self.stamp = self.watch.survey(&self.streams)?;
        }
        if self.stamp.is_none() {
            return Ok(false);
        }
        let mut is_reached = true;
        for n in 0..self.streams.len() {
            let (stream, topology) = (&mut self.streams[n], &self.watch.topology);
            let committed = self.is_loaded.then_some(&stream.commands.position);
            let source = &topology.shards[n].endpoint;
            let progress = stream.cutover.progress(source, committed, &stream.feed);
            is_reached &= matches!(progress, Progress::Reached);
            match progress {
                // A shard's primary has become a replica, which the watch is about to see.
                _ if topology.is_cluster() => {}
                Progress::Refused => self.refuse_cutover(is_own_request)?,
                Progress::AwaitingPrimary if !mem::replace(&mut self.has_explained, true) => {
                    self.say("the source is a replica; waiting until it hears from its primary");
                }
                Progress::AwaitingPrimary | Progress::CatchingUp | Progress::Reached => {}
            }
        }
        if is_reached && self.watch.survey(&self.streams)? != self.stamp {
            (self.stamp, is_reached) = (None, false);
        }
        Ok(is_reached)
    }

    fn refuse_cutover(&mut self, is_own_request: bool) -> Result<()> {
        let error = stale_replica(&self.import.source);
        if is_own_request {
            return Err(error.into());
        }
        self.say(&format!("refused the cutover: {error}"));
        self.withdraw_goals();
        Ok(self.session.withdraw_cutover()?)
    }

    fn withdraw_goals(&mut self) {
        for stream in &mut self.streams {
            stream.cutover = Cutover::default();
        }
    }

    fn is_connected(&self) -> bool {
        (self.streams.iter()).all(|stream| stream.feed.state().heard.is_some())
    }

    /// A batch ends when it is full or the feeds are empty, so batches grow with the load.
    fn replicate_until(&mut self, deadline: Duration) -> Result<()> {
        let mut is_idle = false;
        while let Some(left) = deadline.checked_sub(stopwatch()) {
            let mut wait = Duration::ZERO;
            match (mem::replace(&mut is_idle, true), self.streams.len()) {
                (false, _) => {}
                (true, 1) => wait = left,
                (true, _) => pause(IDLE_PAUSE),
            }
            for n in 0..self.streams.len() {
                if self.streams[n].snapshot.is_none()
                    && let Some(frame) = self.streams[n].feed.pop(wait)?
                {
                    is_idle = false;
                    self.handle(n, frame)?;
                }
            }
            while self.streams.iter().all(|stream| stream.snapshot.is_some()) {
                self.load()?;
            }
            if is_idle {
                self.commit()?;
            }
        }
        self.commit()
    }

    fn handle(&mut self, n: usize, frame: Frame) -> Result<()> {
        match frame {
            Frame::Snapshot(..) if self.is_loaded && self.streams.len() > 1 => {
                return Err(self.needs_snapshot(n));
            }
            Frame::Snapshot(position, size) => self.streams[n].snapshot = Some((position, size)),
            Frame::Data(bytes, at_ms) => {
                self.streams[n].commands.feed(&bytes, at_ms);
                while self.fill(n)? {
                    self.commit()?;
                }
            }
            Frame::Continue(id) => {
                self.streams[n].commands.position.id = id;
                self.say(&format!(
                    "{}: resumed at offset {}",
                    self.watch.topology.shards[n].endpoint,
                    self.streams[n].commands.position.offset
                ));
            }
            Frame::SnapshotEnd => {}
        }
        Ok(())
    }

    /// Returns whether the batch is full.
    fn fill(&mut self, n: usize) -> Result<bool> {
        let (commands, source) = (
            &mut self.streams[n].commands,
            &self.watch.topology.shards[n].endpoint,
        );
        let outcome = commands.fill(&mut self.batch, &mut self.skipped);
        let offset = commands.position.offset;
        let found = self.skipped.take_found(|| source.to_string());
        self.report(&found)?;
        outcome.map_err(|stop| match stop {
            Stop::Failed(error) => error
                .at(format_args!("{source}: replication offset {offset}"))
                .into(),
            Stop::Reload(reason) => Stop::Reload(format!("{source}: {reason}")),
            Stop::Moved => stop,
        })
    }

    fn report(&self, misfits: &[Misfit]) -> Result<()> {
        for misfit in misfits {
            self.spinner.suspend(|| self.import.skip(misfit))?;
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<()> {
        let mut batch = mem::take(&mut self.batch);
        while self.is_loaded && self.position() != self.session.position {
            if let Err(error) = self.session.apply(&self.position(), &batch) {
                let limits = self.session.target.limits;
                let rest = self.skipped.without_failed(&batch, &error.message, limits);
                batch = rest.ok_or(error)?;
                let found = self.skipped.take_found(|| self.import.source.to_string());
                self.report(&found)?;
            }
        }
        for stream in &self.streams {
            stream.feed.state().committed = (stream.snapshots, stream.commands.position.offset);
        }
        Ok(())
    }

    fn position(&self) -> String {
        let positions = self.streams.iter().map(|stream| &stream.commands.position);
        position::encode(&self.prefix, positions, self.skipped.is_used)
    }

    /// Loads the snapshots of all streams, and publishes them together.
    fn load(&mut self) -> Result<()> {
        if !self.session.position.is_empty() || self.streams[0].snapshots > 0 {
            self.say("the source cannot resume from the import's offset; loading a new snapshot");
        }
        self.spinner.finish_and_clear();
        (self.batch, self.skipped) = Default::default();
        let starts = Vec::from_iter(self.streams.iter_mut().filter_map(|stream| {
            stream.snapshots += 1;
            stream.snapshot.take()
        }));
        let (import, limits) = (self.import, self.session.target.limits);
        let skip = &mut |misfit: Misfit| {
            import.skip(&misfit)?;
            if let Some((db, name)) = misfit.key {
                self.skipped.insert(db, &name, misfit.reason);
            }
            Ok(())
        };
        self.session.stage()?;
        // Expired keys stay: the stream may still make them persistent.
        let mut loader = Loader::new(self.session, 0, skip);
        let (mut merge, mut positions) = (Merge::new(&mut loader), Vec::new());
        // The list may be newer than the snapshot, but the stream's forms of FT.* can be repeated.
        let has_listed = add_indexes(&mut merge, &self.watch.topology)?;
        for (n, (position, size)) in starts.into_iter().enumerate() {
            merge.next_shard(&self.watch.topology.shards[n]);
            let name = self.watch.topology.shards[n].endpoint.to_string();
            let on_idle = &mut || {
                self.streams
                    .iter()
                    .for_each(|stream| stream.print_messages(import));
                check_stop()?;
                self.watch.poll(&self.streams)
            };
            let mut reader = SnapshotReader::new(&self.streams[n].feed, on_idle);
            let bar = progress::bytes("loading the snapshot", size);
            let file = &mut BufReader::with_capacity(BUFFER_BYTES, bar.wrap_read(&mut reader));
            let facts = read_rdb((&name, file), Form::Whole, limits, &mut merge);
            if let Some(Frame::Snapshot(position, size)) = reader.end.transpose()? {
                if self.streams.len() > 1 {
                    return Err(self.needs_snapshot(n));
                }
                self.streams[n].snapshot = Some((position, size));
                return Ok(());
            }
            let db = facts?.stream_db;
            positions.push(Position { db, ..position });
        }
        let (definitions, mut summary) = loader.finish()?;
        if has_listed {
            summary.notes.remove(indexes::LEFT_OUT);
        }
        for (n, position) in positions.into_iter().enumerate() {
            self.streams[n].commands =
                commands(&self.watch.topology, n, position, &self.session.target);
        }
        self.session.publish(&self.position(), &definitions)?;
        (import.say)(&format!("loaded the snapshot\n{summary}"));
        if !import.cutover.load(Ordering::Relaxed) {
            (import.say)(&format!(
                "to finish, stop the source's writers and run `kvd import --cutover --addr {}`",
                import.target
            ));
        }
        (self.is_loaded, self.next_log) = (true, Duration::ZERO);
        self.spinner = progress::spinner("following");
        Ok(())
    }

    fn needs_snapshot(&self, n: usize) -> Stop {
        let source = &self.watch.topology.shards[n].endpoint;
        Stop::Reload(format!("{source}: the shard needs a full sync"))
    }

    /// Of several shards it shows the sums, and the greatest age.
    fn show_lag(&mut self) {
        let (mut offset, mut lag, mut fed_ms) = (0_u64, 0_u64, u64::MAX);
        for stream in &self.streams {
            self.spinner.suspend(|| stream.print_messages(self.import));
            let own = stream.commands.position.offset;
            let behind = stream.feed.state().received.saturating_sub(own);
            (offset, lag) = (offset.saturating_add(own), lag.saturating_add(behind));
            if behind > 0 && stream.commands.fed_ms() > 0 {
                fed_ms = fed_ms.min(stream.commands.fed_ms());
            }
        }
        let age = Duration::from_millis(self.session.target.clock.now_ms().saturating_sub(fed_ms));
        let text = if !self.is_loaded {
            "waiting for the source's snapshot".to_owned()
        } else if !self.is_connected() {
            format!("offset {offset}, lag unknown: waiting for the source")
        } else if fed_ms < u64::MAX {
            format!("offset {offset}, lag {} ({age:.0?})", HumanBytes(lag))
        } else {
            format!("offset {offset}, lag {}", HumanBytes(lag))
        };
        if self.spinner.is_hidden() && stopwatch() >= self.next_log {
            self.next_log = stopwatch() + LOG_INTERVAL;
            self.say(&text);
        }
        self.spinner.set_message(text);
    }

    fn say(&self, line: &str) {
        self.spinner.suspend(|| (self.import.say)(line));
    }
}

fn commands(topology: &Topology, shard: usize, position: Position, target: &Target) -> Commands {
    let slots = topology
        .is_cluster()
        .then(|| topology.shards[shard].slots.clone());
    // If the source does not say, the first write into such a document shows it.
    let server =
        Redis::connect(&topology.shards[shard].endpoint).and_then(|mut it| it.info("server"));
    let server = server.ok().flatten().unwrap_or_default();
    let keeps_empty =
        field(&server, "redis_version").is_some_and(|it| keeps_empty_documents(it.as_bytes()));
    Commands::new(position, slots, target.limits, target.level, keeps_empty)
}
