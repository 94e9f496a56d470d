//! Executes read-only requests on a consistent view: inline if they are cheap, otherwise on a
//! worker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::data::search::{QueryContext, run_query};
use kvd_core::command::replicated::acl::User;
use kvd_core::command::replicated::eval::{ScriptOperation, caching_command};
use kvd_core::command::{Call, Flags, REPLY_BYTES_MAX};
use kvd_core::keyspace::{Db, Lookups};
use kvd_core::level::{CACHING_LEVEL, Redis};
use kvd_core::resp::{Protocol, Reply};
use kvd_core::{command, storage};
use tokio::time::{Instant, sleep};

use super::batch::Batch;
use super::read_checks::{ReadAttempts, failed};
use super::slots::Hold;
use super::socket::Disconnected;
use super::transaction::Watched;
use super::{Connection, Session};
use crate::access::Caller;
use crate::node::{ReadLevel, Reading};
use crate::push::ScriptReads;
use crate::raft::entry::{GroupBuilder, Rule};
use crate::scripting::ScriptContext;
use crate::server::Shared;
use crate::server::host::Condition;
use crate::server::proposed::BatchError;
use crate::server::replies::{Collector, HeldReply, OWN_BYTES};
use crate::server::request::Request;
use crate::server::worker_reads::Permit;
use crate::{env, scripting};

/// A pipeline whose scripts and queries have run for this long gives up its view and its permit.
const SLOW_TIME_MAX: Duration = Duration::from_millis(100);
/// How often a query looks whether its index has been filled.
const QUERY_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The most reads that execute at once on an I/O thread.
pub(super) const INLINE_READS_MAX: usize = 64;

/// How the reads of one view relate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// All execute, and their replies are built in memory.
    Transaction,
    /// At least one executes, and as many as fit in memory.
    Pipeline { needs_worker: bool },
}

impl Connection {
    pub(super) async fn execute_reads(&mut self, batch: Batch) -> Result<(), Disconnected> {
        let (mut requests, mut order) = (batch.requests, batch.order);
        let started = Instant::now();
        let (mut next, mut hold) = (0, Hold::default());
        while !requests.is_empty() {
            let (may_inline, pending) = (self.may_read_inline(&requests), self.socket.out.len());
            if may_inline
                && let Some(answered) = self.read_inline(&requests, &order[next..], started).await
            {
                next += answered.order;
                requests.drain(..answered.requests);
                let leased = (self.socket.out.len() - pending).checked_sub(OWN_BYTES);
                let _lease = leased.map(|bytes| self.session.shared.replies.lease(bytes));
                self.socket.flush_if_large().await?;
                continue;
            }
            let (mut left, replies) = self.session.read_some(requests, may_inline).await;
            if matches!(replies, Err(BatchError::Misplaced)) {
                Box::pin(hold.back_off()).await;
                Box::pin(
                    self.session
                        .place_all(&mut left, &mut order[next..], &mut hold),
                )
                .await;
                requests = left;
                continue;
            }
            let replies = replies
                .map_err(BatchError::into_reply)
                .unwrap_or_else(|error| left.iter().map(|_| error.clone().into()).collect());
            let has_failed = |n: usize| replies[n].is_error();
            self.session
                .count_if(&left[..replies.len()], has_failed, started);
            left.drain(..replies.len());
            for reply in replies {
                // Known replies that precede this read.
                while let Some(answer) = order.get(next) {
                    next += 1;
                    match answer {
                        Some(answer) => self.put(answer),
                        None => break,
                    }
                }
                self.send_held(reply).await?;
            }
            requests = left;
        }
        for answer in order[next..].iter().flatten() {
            self.put(answer);
        }
        self.socket.flush_if_large().await
    }
}

impl Session {
    pub(super) fn read_level(&self) -> ReadLevel {
        if self.readonly {
            ReadLevel::Local
        } else {
            self.settings.read_level
        }
    }

    /// Executes the reads of a transaction.
    pub(super) async fn read_together(
        &mut self,
        requests: Vec<Request>,
        watched: Watched,
    ) -> (Vec<Request>, Result<Vec<Reply>, BatchError>) {
        let built = |held| match held {
            HeldReply::Built(reply, _) => reply,
            HeldReply::Encoded(_) => unreachable!("a transaction has no collector"),
        };
        let (requests, replies) = self.read(requests, watched, Mode::Transaction).await;
        (
            requests,
            replies.map(|held| held.into_iter().map(built).collect()),
        )
    }

    /// Executes the first reads of a pipeline. Their replies have the shape of the protocol.
    pub(super) async fn read_some(
        &mut self,
        requests: Vec<Request>,
        needs_worker: bool,
    ) -> (Vec<Request>, Result<Vec<HeldReply>, BatchError>) {
        self.read(requests, Watched::new(), Mode::Pipeline { needs_worker })
            .await
    }

    /// Executes reads on one view. Returns the requests and their replies.
    async fn read(
        &mut self,
        mut requests: Vec<Request>,
        mut watched: Watched,
        mode: Mode,
    ) -> (Vec<Request>, Result<Vec<HeldReply>, BatchError>) {
        let together = mode == Mode::Transaction;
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
        let mut cheap = mode != (Mode::Pipeline { needs_worker: true })
            && requests.len() <= INLINE_READS_MAX
            && requests
                .iter()
                .all(|request| request.spec.is_cheap(request.args.len()));
        let mut has_cached = false;
        let mut attempts = ReadAttempts::new(level);
        let has_query = requests.iter().any(|request| request.spec.is_query());
        let arrived = has_query.then(Instant::now);
        loop {
            let inline = cheap && self.shared.host.reads_are_fast();
            let (reading, permit) = match self.checked_view(&mut attempts, &requests, !inline).await
            {
                Ok(checked) => checked,
                Err(error) => return (requests, Err(error)),
            };
            let how = ReadOptions {
                caller: self.script_caller(requests.iter()),
                seed: self.shared.env.random.next(),
                together,
                protocol: self.protocol,
                may_block: !inline,
                lists_misses: self.settings.notify_keyspace_events.has_misses(),
                may_log: level == ReadLevel::Linearizable,
                tracks_scripts: self.has_tracked_scripts(),
                has_cached,
                user: self.login.restricted().filter(|_| has_query).cloned(),
                arrived,
            };
            let outcome = if let Some(Permit { running, turn }) = permit {
                let workers = self.shared.env.workers.clone();
                let shared = self.shared.clone();
                let ran = env::blocking(&*workers, move || {
                    let outcome = run_reads(&reading, &requests, &watched, &shared, how);
                    drop((reading, running));
                    (requests, watched, outcome)
                });
                let outcome;
                (requests, watched, outcome) = Box::pin(turn.spend_on(ran))
                    .await
                    .expect("a command's panic is contained");
                outcome
            } else {
                let outcome = run_reads(&reading, &requests, &watched, &self.shared, how);
                drop(reading);
                outcome
            };
            match outcome {
                Ok(seen) if attempts.must_repeat(seen.met_due) => {}
                Ok(seen) if seen.must_wait => Box::pin(sleep(QUERY_POLL_INTERVAL)).await,
                Ok(seen) if seen.needs_worker => cheap = false,
                Ok(seen) if seen.needs_log => {
                    let count = if together { requests.len() } else { 1 };
                    let logged = &requests[..count];
                    let has_level = self
                        .shared
                        .host
                        .ensure(Condition::Level("eval_ro", CACHING_LEVEL));
                    if Box::pin(has_level).await.is_err() {
                        let replies = Box::pin(self.propose(logged.iter(), &watched)).await;
                        let held = |(request, reply): (&Request, Reply)| match mode {
                            Mode::Transaction => reply.into(),
                            Mode::Pipeline { .. } => request.shaped(reply, self.protocol).into(),
                        };
                        let replies = replies.map(|all| logged.iter().zip(all).map(held).collect());
                        return (requests, replies);
                    }
                    Box::pin(self.cache_scripts(logged)).await;
                    has_cached = true;
                }
                Ok(seen) if seen.aborted => return (requests, Err(BatchError::Aborted)),
                Ok(seen) => {
                    self.note_script_reads(&seen.script_reads);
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
                        .map(|(request, reply)| {
                            self.recheck(request).err().map_or(reply, HeldReply::from)
                        })
                        .collect();
                    return (requests, Ok(replies));
                }
                Err(error) => return (requests, Err(self.shared.read_failed(&error).into())),
            }
        }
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
        let proposed = self.shared.host.propose(group.finish()).await;
        self.record_write(proposed.index());
    }
}

/// The result of reads on one view.
#[derive(Default)]
struct Seen {
    /// A watched key has changed.
    aborted: bool,
    /// The first request, or the transaction, has to cache a script.
    needs_log: bool,
    /// The reply of the first request has to be spooled.
    needs_worker: bool,
    /// The first request is a query that needs a later view.
    must_wait: bool,
    script_reads: ScriptReads,
    missed: Vec<(Db, Bytes)>,
    replies: Vec<HeldReply>,
    lookups: Lookups,
    met_due: bool,
}

struct ReadOptions {
    caller: Option<Arc<Caller>>,
    seed: u64,
    together: bool,
    protocol: Protocol,
    /// This is not an I/O thread.
    may_block: bool,
    /// The client depends on a leader anyway.
    may_log: bool,
    /// The script of the first request, or those of the transaction, have been sent to the cache.
    has_cached: bool,
    lists_misses: bool,
    tracks_scripts: bool,
    /// For queries: the client's user if it is restricted, and when the first request arrived.
    user: Option<Arc<User>>,
    arrived: Option<Instant>,
}

fn run_reads(
    reading: &Reading,
    requests: &[Request],
    watched: &Watched,
    shared: &Shared,
    ReadOptions {
        caller,
        seed,
        together,
        protocol,
        may_block,
        may_log,
        has_cached,
        lists_misses,
        tracks_scripts,
        user,
        arrived,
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
    let mut collector = Collector::new(&shared.replies, reading, protocol, may_block);
    let (mut transaction_bytes, mut slow_began) = (0, None);
    for (n, request) in requests.iter().enumerate() {
        let view = reading.database(request.db).map_err(failed)?;
        let call = Call {
            args: &request.args.slices(),
            seed: seed.wrapping_add(n as u64),
            room: REPLY_BYTES_MAX.saturating_sub(transaction_bytes),
        };
        let mut keep = |reply: Reply| {
            if together {
                transaction_bytes += reply.bytes();
                return Some(reply.into());
            }
            collector.keep(request.shaped(reply, protocol))
        };
        let held = if request.spec.is_streamed() && !together {
            collector.stream(request.spec, &call, &view)?
        } else if request.spec.is_query() {
            let began = arrived.filter(|_| n == 0).unwrap_or_else(Instant::now);
            slow_began.get_or_insert_with(Instant::now);
            let context = QueryContext {
                protocol,
                user: user.as_deref(),
                elapsed: &|| began.elapsed(),
            };
            let Some(reply) = run_query(request.spec, &call, &view, context)? else {
                seen.must_wait = n == 0;
                break;
            };
            keep(reply)
        } else if !request.spec.has(Flags::INTERPRETED) {
            keep(command::run_read(request.spec, &call, &view)?)
        } else if may_log
            && !(has_cached && (together || n == 0))
            && scripting::adds_script(request.spec, call.args, &view)?
        {
            seen.needs_log = together || n == 0;
            break;
        } else {
            reading.become_long();
            slow_began.get_or_insert_with(Instant::now);
            let context = ScriptContext {
                caller: caller.as_deref(),
                lists_reads: tracks_scripts && view.redis() >= Redis::V7_4,
                ..shared.script_context()
            };
            let (reply, reads) = shared.scripts.read(request.spec, &call, context, &view)?;
            seen.script_reads.merge(&reads);
            keep(reply)
        };
        let Some(held) = held else {
            seen.needs_worker = n == 0;
            break;
        };
        seen.replies.push(held);
        seen.lookups.hits += view.lookups().hits;
        seen.lookups.misses += view.lookups().misses;
        seen.met_due |= view.met_due();
        if lists_misses {
            let keys = command::missed_keys(request.spec, call.args, &view).into_iter();
            seen.missed
                .extend(keys.map(|key| (request.db, Bytes::copy_from_slice(key))));
        }
        let is_slow = slow_began.is_some_and(|at| at.elapsed() >= SLOW_TIME_MAX);
        if (collector.is_full() || is_slow) && !together {
            break;
        }
    }
    Ok(seen)
}
