//! Executes read-only requests on a consistent view: inline if they are cheap, otherwise on a
//! worker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use kvd_core::command::replicated::eval::{ScriptOperation, caching_command};
use kvd_core::command::session::effect::ReplyMode;
use kvd_core::command::slots::{is_misplaced, misplaced};
use kvd_core::command::{Call, Flags, REPLY_BYTES_MAX, Role};
use kvd_core::keyspace::{Db, Lookups};
use kvd_core::level::CACHING_LEVEL;
use kvd_core::resp::Reply;
use kvd_core::{command, keyspace, resp, storage};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::batch::Batch;
use super::slots::Hold;
use super::socket::Disconnected;
use super::transaction::Watched;
use crate::access::Caller;
use crate::node::{ReadLevel, Reading};
use crate::raft::entry::{GroupBuilder, Rule};
use crate::scripting::ScriptContext;
use crate::server::connection::{Connection, Session, internal};
use crate::server::request::Request;
use crate::server::{Host, Shared};
use crate::{env, scripting};

/// Once the replies reach this size, they are written before the rest of the batch executes.
const READ_BYTES_MAX: usize = 16 << 20;
/// A pipeline whose scripts have run for this long gives up its view and its permit.
const SCRIPTS_TIME_MAX: Duration = Duration::from_millis(100);
/// The most reads that execute at once on an I/O thread.
const INLINE_READS_MAX: usize = 64;
/// A range read with a longer reply starts again on a worker.
const INLINE_RANGE_BYTES_MAX: usize = 128 << 10;
/// How often a read that finds expired keys advances replicated time and retries.
pub(super) const TICKS_MAX: usize = 4;

/// The part of a batch that has been answered.
struct Answered {
    requests: usize,
    /// Reply slots, including those whose reply was already known.
    order: usize,
}

/// The statistics of reads that were encoded directly into the output.
#[derive(Default)]
struct Ran {
    requests: usize,
    order: usize,
    lookups: Lookups,
    /// One bit for each request.
    failed: u64,
    /// Error prefixes.
    errors: Vec<String>,
    met_due: bool,
}

impl<S: Host> Connection<S> {
    pub(super) async fn execute_reads(&mut self, batch: Batch) -> Result<(), Disconnected> {
        let (mut requests, mut order) = (batch.requests, batch.order);
        let started = Instant::now();
        let (mut next, mut hold) = (0, Hold::default());
        while !requests.is_empty() {
            if let Some(answered) = self.read_inline(&requests, &order[next..], started).await {
                next += answered.order;
                requests.drain(..answered.requests);
                self.socket.flush_if_large().await?;
                continue;
            }
            let (mut left, replies) = self.session.read(requests, Watched::new(), false).await;
            if replies.as_ref().is_err_and(is_misplaced) {
                Box::pin(hold.back_off()).await;
                Box::pin(
                    self.session
                        .place_all(&mut left, &mut order[next..], &mut hold),
                )
                .await;
                requests = left;
                continue;
            }
            let replies = replies.unwrap_or_else(|error| vec![error; left.len()]);
            let done = replies.len();
            self.session.count(&left[..done], &replies, started);
            for (request, reply) in left.drain(..done).zip(replies) {
                // Known replies that precede this read.
                while let Some(answer) = order.get(next) {
                    next += 1;
                    match answer {
                        Some(answer) => self.put(answer),
                        None => break,
                    }
                }
                self.put(&request.shaped(reply, self.session.protocol));
                self.socket.flush_if_large().await?;
            }
            requests = left;
        }
        for answer in order[next..].iter().flatten() {
            self.put(answer);
        }
        self.socket.flush_if_large().await
    }

    /// Executes cheap reads on this thread, copying each value once, from the engine into the
    /// output. Returns `None`, having done nothing, if the reads do not qualify.
    async fn read_inline(
        &mut self,
        requests: &[Request],
        order: &[Option<Reply>],
        started: Instant,
    ) -> Option<Answered> {
        let quick = |request: &Request| {
            request.spec.is_range_read()
                || request.spec.is_cheap(request.args.len()) && !request.spec.has(Flags::LOCAL)
        };
        let here = self.session.reply_mode == ReplyMode::On
            && requests.len() <= INLINE_READS_MAX
            && requests.iter().all(quick)
            && !self.session.settings.events.has_misses()
            && self.session.shared.host.reads_are_fast();
        if !here {
            return None;
        }
        let level = self.session.read_level();
        for attempt in 0.. {
            let reading = match self
                .session
                .shared
                .host
                .read(level, self.session.last_write)
                .await
            {
                Ok(reading) => reading,
                Err(reply) => return Some(self.refuse(requests, order, &reply, started)),
            };
            // The barrier may have brought a change of the user, which the general path handles.
            if self.session.login_is_outdated() || requests[0].grant != self.session.login.grant() {
                return None;
            }
            let uses = requests.iter().map(Request::slot_use);
            if self.session.shared.serves(&reading, uses) != Ok(true) {
                return None;
            }
            let mark = self.socket.out.mark();
            let ran = self.answer_from(&reading, requests, order);
            drop(reading);
            match ran {
                Ok(ran)
                    if ran.met_due && level == ReadLevel::Linearizable && attempt < TICKS_MAX =>
                {
                    self.socket.out.roll_back(&mark);
                    if let Err(reply) = Box::pin(self.session.shared.host.tick()).await {
                        return Some(self.refuse(requests, order, &reply, started));
                    }
                }
                Ok(ran) if ran.order == 0 => return None,
                Ok(ran) => return Some(self.session.note(requests, &ran, started)),
                Err(error) => {
                    self.session.shared.host.engine_failed(&error);
                    self.socket.out.roll_back(&mark);
                    return Some(self.refuse(requests, order, &internal(), started));
                }
            }
        }
        unreachable!("the attempts are bounded")
    }

    fn answer_from(
        &mut self,
        reading: &Reading,
        requests: &[Request],
        order: &[Option<Reply>],
    ) -> Result<Ran, storage::Error> {
        let view = reading.database(self.session.db).map_err(failed)?;
        if requests.len() > 1 {
            let with_key = requests.iter().filter(|request| request.args.len() > 1);
            view.prefetch(with_key.map(|request| &request.args[1][..]));
        }
        let mut ran = Ran::default();
        let begin = self.socket.out.len();
        let mut left = requests.iter();
        for answer in order {
            if ran.requests > 0 && self.socket.out.len() - begin >= READ_BYTES_MAX {
                break;
            }
            ran.order += 1;
            if let Some(answer) = answer {
                ran.errors.extend(answer.error_prefix().map(str::to_owned));
                resp::write(answer, self.session.protocol, &mut self.socket.out);
                continue;
            }
            let Some(request) = left.next() else { break };
            let reply = if request.spec.is(Role::Get) {
                let out = &mut self.socket.out;
                match command::run_get(request.spec, &request.args[1], &view, &mut |value| {
                    out.put_value(value);
                })? {
                    Ok(true) => {
                        ran.requests += 1;
                        continue;
                    }
                    Ok(false) => Reply::Null,
                    Err(reply) => reply,
                }
            } else {
                let mut call = Call {
                    args: &request.args.slices(),
                    seed: self.session.shared.env.random.next(),
                    room: REPLY_BYTES_MAX,
                };
                if request.spec.is_range_read() {
                    call.room = INLINE_RANGE_BYTES_MAX;
                    let (lookups, out) = (view.lookups(), &mut self.socket.out);
                    if command::run_range(request.spec, &call, &view, self.session.protocol, out)? {
                        ran.requests += 1;
                        continue;
                    }
                    return Ok(Ran {
                        order: ran.order - 1,
                        lookups,
                        met_due: view.met_due(),
                        ..ran
                    });
                }
                let reply = command::run_read(request.spec, &call, &view)?;
                request.shaped(reply, self.session.protocol)
            };
            if let Some(prefix) = reply.error_prefix() {
                ran.errors.push(prefix.to_owned());
                ran.failed |= 1 << ran.requests;
            }
            ran.requests += 1;
            resp::write(&reply, self.session.protocol, &mut self.socket.out);
        }
        (ran.lookups, ran.met_due) = (view.lookups(), view.met_due());
        Ok(ran)
    }

    /// Gives all reads the same error.
    fn refuse(
        &mut self,
        requests: &[Request],
        order: &[Option<Reply>],
        reply: &Reply,
        started: Instant,
    ) -> Answered {
        let replies = vec![reply.clone(); requests.len()];
        self.session.count(requests, &replies, started);
        for answer in order {
            self.put(answer.as_ref().unwrap_or(reply));
        }
        Answered {
            requests: requests.len(),
            order: order.len(),
        }
    }
}

impl<S: Host> Session<S> {
    /// Records the statistics of inline reads.
    fn note(&self, requests: &[Request], ran: &Ran, started: Instant) -> Answered {
        let done = &requests[..ran.requests];
        self.count_if(done, |n| ran.failed >> n & 1 == 1, started);
        let metrics = &self.shared.metrics;
        metrics.looked_up(ran.lookups);
        for prefix in &ran.errors {
            metrics.error(prefix);
        }
        Answered {
            requests: ran.requests,
            order: ran.order,
        }
    }

    pub(super) fn read_level(&self) -> ReadLevel {
        if self.readonly {
            ReadLevel::Local
        } else {
            self.settings.read_level
        }
    }

    /// Executes reads on one view: all of them if `together`, otherwise at least one and as many as
    /// fit [`READ_BYTES_MAX`]. Returns the requests and their replies. An error is the outcome of all
    /// of them: a null array if a watched key has changed, or [`misplaced`].
    pub(super) async fn read(
        &mut self,
        mut requests: Vec<Request>,
        mut watched: Watched,
        together: bool,
    ) -> (Vec<Request>, Result<Vec<Reply>, Reply>) {
        // A local read in a transaction must not weaken the consistency of the others.
        let mut specs = requests.iter().map(|request| request.spec);
        let local = !requests.is_empty() && specs.all(|spec| spec.has(Flags::LOCAL));
        // An importer resumes and verifies by these replies, so `--read-level` must not weaken them.
        let is_import = |request: &Request| request.spec.inherits(Flags::LINEARIZABLE);
        let level = if local {
            ReadLevel::Local
        } else if !self.readonly && requests.iter().any(is_import) {
            ReadLevel::Linearizable
        } else {
            self.read_level()
        };
        let cheap = requests.len() <= INLINE_READS_MAX
            && requests
                .iter()
                .all(|request| request.spec.is_cheap(request.args.len()));
        let mut has_cached = false;
        for attempt in 0.. {
            let inline = cheap && self.shared.host.reads_are_fast();
            let (shared, after) = (&self.shared, self.last_write);
            let admitted = match shared.host.read(level, after).await {
                Ok(reading) if !inline => {
                    let permit = permit_for(shared, &requests).map(Some);
                    Box::pin(shared.admit_read(reading, (level, after), permit)).await
                }
                read => read.map(|reading| (reading, None)),
            };
            let (reading, permit) = match admitted {
                Ok(admitted) => admitted,
                Err(reply) => return (requests, Err(reply)),
            };
            match shared.serves(&reading, requests.iter().map(Request::slot_use)) {
                Ok(true) => {}
                refused => return (requests, Err(refused.err().unwrap_or_else(misplaced))),
            }
            // After the last wait, so that the view is not newer than the user's rules.
            self.refresh_login();
            let how = ReadOptions {
                caller: self.script_caller(requests.iter()),
                seed: self.shared.env.random.next(),
                together,
                lists_misses: self.settings.events.has_misses(),
                may_log: level == ReadLevel::Linearizable,
                has_cached,
            };
            let outcome = if inline {
                let outcome = run_reads(&reading, &requests, &watched, &self.shared, how);
                drop(reading);
                outcome
            } else {
                let workers = self.shared.env.workers.clone();
                let shared = self.shared.clone();
                let ran = env::blocking(&*workers, move || {
                    let outcome = run_reads(&reading, &requests, &watched, &shared, how);
                    drop((reading, permit));
                    (requests, watched, outcome)
                });
                let outcome;
                (requests, watched, outcome) =
                    Box::pin(ran).await.expect("a command's panic is contained");
                outcome
            };
            match outcome {
                Ok(seen)
                    if seen.met_due && level == ReadLevel::Linearizable && attempt < TICKS_MAX =>
                {
                    if let Err(reply) = Box::pin(self.shared.host.tick()).await {
                        return (requests, Err(reply));
                    }
                }
                Ok(seen) if seen.needs_log => {
                    let count = if together { requests.len() } else { 1 };
                    let logged = &requests[..count];
                    let has_level = self.shared.host.require_level("eval_ro", CACHING_LEVEL);
                    if Box::pin(has_level).await.is_err() {
                        let replies = Box::pin(self.propose(logged.iter(), &watched)).await;
                        return (requests, replies);
                    }
                    Box::pin(self.cache_scripts(logged)).await;
                    has_cached = true;
                }
                Ok(seen) if seen.aborted => return (requests, Err(Reply::NullArray)),
                Ok(seen) => {
                    self.note_script_reads(seen.script_has_read);
                    self.shared.metrics.looked_up(seen.lookups);
                    for (db, key) in &seen.missed {
                        self.shared
                            .host
                            .audience()
                            .topics
                            .notify(*db, "keymiss", key);
                    }
                    let checked = requests.iter().zip(seen.replies);
                    let replies = checked
                        .map(|(request, reply)| self.recheck(request).err().unwrap_or(reply))
                        .collect();
                    return (requests, Ok(replies));
                }
                Err(error) => {
                    self.shared.host.engine_failed(&error);
                    return (requests, Err(internal()));
                }
            }
        }
        unreachable!("the attempts are bounded")
    }

    /// Adds the scripts of EVAL_RO requests to the replicated cache. They can also run if that fails.
    async fn cache_scripts(&mut self, requests: &[Request]) {
        let mut group = GroupBuilder::new(Rule::Each);
        for request in requests
            .iter()
            .filter(|request| request.spec.script_operation() == Some(ScriptOperation::Body))
        {
            if let Some(body) = request.args.slices().get(1) {
                group.command(&caching_command(body));
            }
        }
        if let Ok(written) = self.shared.host.propose(group.finish(), None).await {
            self.last_write = self.last_write.max(written.index);
        }
    }
}

/// Waits for the right to execute these reads on a worker.
async fn permit_for<S: Host>(shared: &Shared<S>, requests: &[Request]) -> OwnedSemaphorePermit {
    let runs_script = |request: &Request| {
        request.spec.has(Flags::INTERPRETED) && !request.spec.has(Flags::ALLOW_BUSY)
    };
    match requests.iter().any(runs_script) {
        true => shared.scripts.reader().await,
        false => shared.worker_reads.permit().await,
    }
}

/// An untyped read can fail only because of the engine.
pub(super) fn failed(failure: keyspace::Failure) -> storage::Error {
    match failure {
        keyspace::Failure::Engine(error) => error,
        other => storage::Error::new(storage::ErrorKind::Corruption, other.to_string()),
    }
}

/// The result of reads on one view.
#[derive(Default)]
struct Seen {
    /// A watched key has changed.
    aborted: bool,
    /// The first request, or the transaction, has to cache a script.
    needs_log: bool,
    script_has_read: bool,
    missed: Vec<(Db, Bytes)>,
    replies: Vec<Reply>,
    lookups: Lookups,
    met_due: bool,
}

struct ReadOptions {
    caller: Option<Arc<Caller>>,
    seed: u64,
    together: bool,
    /// The client depends on a leader anyway.
    may_log: bool,
    /// The script of the first request, or those of the transaction, have been sent to the cache.
    has_cached: bool,
    lists_misses: bool,
}

fn run_reads(
    reading: &Reading,
    requests: &[Request],
    watched: &Watched,
    shared: &Shared<impl Host>,
    ReadOptions {
        caller,
        seed,
        together,
        may_log,
        has_cached,
        lists_misses,
    }: ReadOptions,
) -> Result<Seen, storage::Error> {
    let view = reading.view().map_err(failed)?;
    let tokens = watched.iter().map(|((_, key), token)| (key, *token));
    let mut seen = Seen {
        aborted: !view.unchanged(tokens).map_err(failed)?,
        met_due: view.met_due(),
        ..Seen::default()
    };
    if seen.aborted {
        return Ok(seen);
    }
    let (mut bytes, mut scripts_began) = (0, None);
    for (n, request) in requests.iter().enumerate() {
        let view = reading.database(request.db).map_err(failed)?;
        let call = Call {
            args: &request.args.slices(),
            seed: seed.wrapping_add(n as u64),
            room: match together {
                true => REPLY_BYTES_MAX.saturating_sub(bytes),
                false => REPLY_BYTES_MAX,
            },
        };
        let reply = if !request.spec.has(Flags::INTERPRETED) {
            command::run_read(request.spec, &call, &view)?
        } else if may_log
            && !(has_cached && (together || n == 0))
            && scripting::adds_script(request.spec, call.args, &view)?
        {
            seen.needs_log = together || n == 0;
            break;
        } else {
            reading.become_long();
            scripts_began.get_or_insert_with(Instant::now);
            let context = ScriptContext {
                caller: caller.as_deref(),
                ..shared.script_context()
            };
            let (reply, has_read) = shared.scripts.read(request.spec, &call, context, &view)?;
            seen.script_has_read |= has_read;
            reply
        };
        bytes += reply.bytes();
        seen.replies.push(reply);
        seen.lookups.hits += view.lookups().hits;
        seen.lookups.misses += view.lookups().misses;
        seen.met_due |= view.met_due();
        if lists_misses {
            let keys = command::missed_keys(request.spec, call.args, &view).into_iter();
            seen.missed
                .extend(keys.map(|key| (request.db, Bytes::copy_from_slice(key))));
        }
        let is_slow = scripts_began.is_some_and(|at| at.elapsed() >= SCRIPTS_TIME_MAX);
        if (bytes >= READ_BYTES_MAX || is_slow) && !together {
            break;
        }
    }
    Ok(seen)
}

/// The versions of keys as WATCH records them, and whether any of the keys has expired.
pub(super) fn modified(
    reading: &Reading,
    db: Db,
    keys: &[Bytes],
) -> Result<(Vec<u64>, bool), keyspace::Failure> {
    let view = reading.database(db)?;
    let seen: Result<_, _> = keys.iter().map(|key| view.watch(key)).collect();
    Ok((seen?, view.met_due()))
}
