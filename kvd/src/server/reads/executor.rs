//! Executes reads on one view, without waiting for anything but the engine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::data::search::{QueryContext, run_query};
use kvd_core::command::replicated::acl::User;
use kvd_core::command::{Call, Flags, REPLY_BYTES_MAX, Spec};
use kvd_core::keyspace::{Db, Lookups, View};
use kvd_core::level::Redis;
use kvd_core::resp::{Protocol, Reply};
use kvd_core::{allowance, command, storage};
use tokio::time::Instant;

use super::claim::Reservation;
use super::failed;
use crate::access::{Access, Caller};
use crate::metrics::command_times::{CommandTimer, CommandTimes};
use crate::node::Reading;
use crate::push::ScriptReads;
use crate::scripting::{self, ScriptContext, Scripts};
use crate::server::cursors::{CursorWriter, Cursors, NewCursor};
use crate::server::host::Host;
use crate::server::replies::{Collector, HeldReply, ReplyStore};
use crate::server::request::Request;
use crate::server::session::Watched;

/// A pipeline whose scripts and queries have run for this long gives up its view and its permit.
const SLOW_TIME_MAX: Duration = Duration::from_millis(100);

/// The result of reads on one view.
#[derive(Default)]
pub(super) struct Seen {
    /// A watched key has changed.
    pub(super) aborted: bool,
    /// Why the first request, or the transaction, has to run again.
    pub(super) obstacle: Option<Obstacle>,
    pub(super) script_reads: ScriptReads,
    pub(super) cursors: Vec<NewCursor>,
    pub(super) missed: Vec<(Db, Bytes)>,
    pub(super) replies: Vec<HeldReply>,
    pub(super) times: CommandTimes,
    pub(super) lookups: Lookups,
    pub(super) met_due: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// It has to cache a script.
    NeedsLog,
    /// Its reply has to be spooled.
    NeedsWorker,
    NeedsMemory,
    /// It is a query that needs a later view.
    MustWait,
}

pub(super) struct ReadOptions {
    pub(super) memory: Arc<Reservation>,
    pub(super) caller: Option<Arc<Caller>>,
    pub(super) seed: u64,
    pub(super) together: bool,
    pub(super) protocol: Protocol,
    /// This is not an I/O thread.
    pub(super) may_block: bool,
    /// The client depends on a leader anyway.
    pub(super) may_log: bool,
    /// The script of the first request, or those of the transaction, have been sent to the cache.
    pub(super) has_cached: bool,
    pub(super) lists_misses: bool,
    pub(super) tracks_scripts: bool,
    /// For queries: the client's user if it is restricted, and when the first request arrived.
    pub(super) user: Option<Arc<User>>,
    pub(super) arrived: Instant,
    pub(super) user_name: Bytes,
    pub(super) approximates: bool,
}

pub(crate) struct ReadExecutor {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) scripts: Arc<Scripts>,
    pub(crate) access: Arc<Access>,
    pub(crate) replies: Arc<ReplyStore>,
    pub(crate) cursors: Arc<Cursors>,
}

impl ReadExecutor {
    pub(super) fn run(
        &self,
        reading: &Reading,
        requests: &[Request],
        watched: &Watched,
        how: &ReadOptions,
    ) -> Result<Seen, storage::Error> {
        let (together, protocol) = (how.together, how.protocol);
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
        let mut collector = Collector::new(&self.replies, Some(reading), protocol, how.may_block);
        let (mut transaction_bytes, mut slow_began) = (0, None);
        let mut timer = CommandTimer::start(requests.len());
        if reading.fetcher.is_some() {
            // Any read may wait for the disk.
            timer.time_each();
        }
        for (n, request) in requests.iter().enumerate() {
            timer.begin(std::ptr::from_ref(request.spec));
            let bytes_before = transaction_bytes + collector.bytes();
            let view = if request.spec.is_query() || request.spec.has(Flags::INTERPRETED) {
                slow_began.get_or_insert_with(Instant::now);
                reading.among_databases(request.db)
            } else {
                reading.database(request.db)
            };
            let view = view.map_err(failed)?;
            let call = Call {
                args: &request.args.slices(),
                seed: how.seed.wrapping_add(n as u64),
                room: REPLY_BYTES_MAX.saturating_sub(transaction_bytes),
            };
            let answered = allowance::within(how.memory.clone(), transaction_bytes, || {
                if request.spec.is_streamed() && !together {
                    let held = collector.stream(request.spec, &call, &view)?;
                    return Ok(held.ok_or(Obstacle::NeedsWorker));
                }
                let on = (reading, &view);
                let built = self.build(request.spec, &call, on, how, n == 0, &mut seen)?;
                Ok::<_, storage::Error>(built.and_then(|reply| {
                    // The reply stays in memory while it is spooled.
                    allowance::reserve(0).map_err(|_| Obstacle::NeedsMemory)?;
                    if together {
                        transaction_bytes += reply.bytes();
                        return Ok(reply.into());
                    }
                    collector
                        .keep(request.shaped(reply, protocol))
                        .ok_or(Obstacle::NeedsWorker)
                }))
            });
            let held = match answered.unwrap_or(Ok(Err(Obstacle::NeedsMemory)))? {
                Ok(held) => held,
                Err(obstacle) if together || n == 0 => {
                    seen.replies.clear();
                    seen.obstacle = Some(obstacle);
                    break;
                }
                Err(_) => break,
            };
            let reply_bytes = transaction_bytes + collector.bytes() - bytes_before;
            // The reply of a cheap read bounds its work.
            timer.charge((!request.is_costly_read()).then_some(reply_bytes as u64));
            seen.replies.push(held);
            seen.lookups.hits += view.lookups().hits;
            seen.lookups.misses += view.lookups().misses;
            seen.met_due |= view.met_due();
            if how.lists_misses {
                let keys = command::missed_keys(request.spec, call.args, &view).into_iter();
                seen.missed
                    .extend(keys.map(|key| (request.db, Bytes::copy_from_slice(key))));
            }
            let is_slow = slow_began.is_some_and(|at| at.elapsed() >= SLOW_TIME_MAX);
            if (collector.is_full() || is_slow) && !together {
                break;
            }
        }
        (seen.times, _) = timer.finish(seen.replies.len());
        Ok(seen)
    }

    /// Executes a read whose reply is built in memory.
    fn build(
        &self,
        spec: &'static Spec,
        call: &Call<'_>,
        (reading, view): (&Reading, &View<'_>),
        how: &ReadOptions,
        is_first: bool,
        seen: &mut Seen,
    ) -> Result<Result<Reply, Obstacle>, storage::Error> {
        if spec.is_query() {
            let began = if is_first || how.together {
                how.arrived
            } else {
                Instant::now()
            };
            let cursor = CursorWriter::new(&self.cursors, &how.user_name);
            let context = QueryContext {
                protocol: how.protocol,
                user: how.user.as_deref(),
                elapsed: &|| began.elapsed(),
                approximates: how.approximates,
                cursor: Some(&cursor),
            };
            let reply = run_query(spec, call, view, context)?;
            seen.cursors.extend(cursor.finished.take());
            return Ok(reply.ok_or(Obstacle::MustWait));
        }
        if !spec.has(Flags::INTERPRETED) {
            return command::run_read(spec, call, view).map(Ok);
        }
        let is_cached = how.has_cached && (how.together || is_first);
        if how.may_log && !is_cached && scripting::adds_script(spec, call.args, view)? {
            return Ok(Err(Obstacle::NeedsLog));
        }
        reading.become_long();
        let context = ScriptContext {
            caller: how.caller.as_deref(),
            lists_reads: how.tracks_scripts && view.redis() >= Redis::V7_4,
            audience: self.host.audience(),
            access: &self.access,
        };
        let (reply, reads) = self
            .scripts
            .read(spec, call, context, view, how.approximates)?;
        seen.script_reads.merge(&reads);
        Ok(Ok(reply))
    }
}
