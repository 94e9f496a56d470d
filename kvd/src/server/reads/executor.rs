//! Executes reads on one view, without waiting for anything but the engine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::data::search::{QueryContext, run_query};
use kvd_core::command::replicated::acl::User;
use kvd_core::command::{Call, Flags, REPLY_BYTES_MAX};
use kvd_core::keyspace::{Db, Lookups};
use kvd_core::level::Redis;
use kvd_core::resp::{Protocol, Reply};
use kvd_core::{command, storage};
use tokio::time::Instant;

use super::failed;
use crate::access::{Access, Caller};
use crate::node::Reading;
use crate::push::ScriptReads;
use crate::scripting::{self, ScriptContext, Scripts};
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
    /// The first request, or the transaction, has to cache a script.
    pub(super) needs_log: bool,
    /// The reply of the first request has to be spooled.
    pub(super) needs_worker: bool,
    /// The first request is a query that needs a later view.
    pub(super) must_wait: bool,
    pub(super) script_reads: ScriptReads,
    pub(super) missed: Vec<(Db, Bytes)>,
    pub(super) replies: Vec<HeldReply>,
    pub(super) lookups: Lookups,
    pub(super) met_due: bool,
}

pub(super) struct ReadOptions {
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
    pub(super) arrived: Option<Instant>,
}

pub(crate) struct ReadExecutor {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) scripts: Arc<Scripts>,
    pub(crate) access: Arc<Access>,
    pub(crate) replies: Arc<ReplyStore>,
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
        let mut collector = Collector::new(&self.replies, reading, protocol, how.may_block);
        let (mut transaction_bytes, mut slow_began) = (0, None);
        for (n, request) in requests.iter().enumerate() {
            let view = reading.database(request.db).map_err(failed)?;
            let call = Call {
                args: &request.args.slices(),
                seed: how.seed.wrapping_add(n as u64),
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
                let began = how.arrived.filter(|_| n == 0).unwrap_or_else(Instant::now);
                slow_began.get_or_insert_with(Instant::now);
                let context = QueryContext {
                    protocol,
                    user: how.user.as_deref(),
                    elapsed: &|| began.elapsed(),
                };
                let Some(reply) = run_query(request.spec, &call, &view, context)? else {
                    seen.must_wait = n == 0;
                    break;
                };
                keep(reply)
            } else if !request.spec.has(Flags::INTERPRETED) {
                keep(command::run_read(request.spec, &call, &view)?)
            } else if how.may_log
                && !(how.has_cached && (together || n == 0))
                && scripting::adds_script(request.spec, call.args, &view)?
            {
                seen.needs_log = together || n == 0;
                break;
            } else {
                reading.become_long();
                slow_began.get_or_insert_with(Instant::now);
                let context = ScriptContext {
                    caller: how.caller.as_deref(),
                    lists_reads: how.tracks_scripts && view.redis() >= Redis::V7_4,
                    audience: self.host.audience(),
                    access: &self.access,
                };
                let (reply, reads) = self.scripts.read(request.spec, &call, context, &view)?;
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
        Ok(seen)
    }
}
