//! Executes cheap reads on the I/O thread, and encodes their replies straight into the output.
//! A read whose reply turns out long starts again on a worker, as does a miss on a slow engine.

use kvd_core::command::session::effect::ReplyMode;
use kvd_core::command::{Call, Flags, REPLY_BYTES_MAX, Role};
use kvd_core::keyspace::{Lookups, View};
use kvd_core::resp::Reply;
use kvd_core::{allowance, command, resp, storage};
use tokio::time::Instant;

use super::Connection;
use crate::node::Reading;
use crate::server::proposed::BatchError;
use crate::server::reads::{INLINE_READS_MAX, ReadAttempts, failed};
use crate::server::replies::{BATCH_BYTES_MAX, OWN_BYTES};
use crate::server::request::Request;

/// The part of a batch that has been answered.
pub(super) struct Answered {
    pub(super) requests: usize,
    /// Reply slots, including those whose reply was already known.
    pub(super) order: usize,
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

/// The outcome of one read.
enum Inline {
    /// Its reply is in the output.
    Written,
    Built(Reply),
    /// It must execute again, in a later batch or on a worker.
    Deferred,
}

impl Connection {
    pub(super) fn may_read_inline(&self, requests: &[Request]) -> bool {
        let quick = |request: &Request| {
            request.spec.is_range_read()
                || request.spec.is_cheap(request.args.len()) && !request.spec.has(Flags::LOCAL)
        };
        self.session.reply_mode == ReplyMode::On
            && requests.len() <= INLINE_READS_MAX
            && requests.iter().all(quick)
            && !self.session.settings.notify_keyspace_events.has_misses()
            && self.shared.host.reads_are_fast()
    }

    /// Executes reads up to the first whose reply does not fit in memory, copying each value once,
    /// from the engine into the output. Returns `None`, having done nothing, if a worker must go on.
    pub(super) async fn read_inline(
        &mut self,
        requests: &[Request],
        order: &[Option<Reply>],
        started: Instant,
    ) -> Option<Answered> {
        let mut attempts = ReadAttempts::new(self.session.read_level());
        let error = loop {
            let reading = match self
                .shared
                .reader
                .views
                .checked(&mut self.session, &mut attempts, requests, false)
                .await
            {
                Ok((reading, _)) => reading,
                Err(BatchError::Misplaced) => return None,
                Err(error) => break error.into_reply(),
            };
            // The barrier may have brought a change of the user, which the general path handles.
            let grant = self.session.login.grant();
            if requests.iter().any(|request| request.grant != grant) {
                return None;
            }
            let mark = self.socket.out.mark();
            let ran = self.answer_from(&reading, requests, order);
            drop(reading);
            match ran {
                Ok(ran) if attempts.must_repeat(ran.met_due) => self.socket.out.roll_back(&mark),
                Ok(ran) if ran.order == 0 => return None,
                Ok(ran) => return Some(self.note(requests, &ran, started)),
                Err(error) => {
                    self.socket.out.roll_back(&mark);
                    break self.shared.host.read_failed(&error);
                }
            }
        };
        Some(self.refuse(requests, order, &error, started))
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
        let bytes_max = OWN_BYTES + self.shared.reader.replies().room();
        let mut left = requests.iter();
        for answer in order {
            let bytes = self.socket.out.len() - begin;
            if ran.requests > 0 && bytes >= BATCH_BYTES_MAX.min(bytes_max) {
                break;
            }
            ran.order += 1;
            if let Some(answer) = answer {
                ran.errors.extend(answer.error_prefix().map(str::to_owned));
                resp::write(answer, self.session.protocol, &mut self.socket.out);
                continue;
            }
            let Some(request) = left.next() else { break };
            let (room, lookups) = (bytes_max.saturating_sub(bytes), view.lookups());
            let mut execute = || self.execute_inline(request, &view, room);
            let executed = match reading.fetcher {
                Some(_) => allowance::from_table(execute).unwrap_or(Ok(Inline::Deferred)),
                None => execute(),
            };
            let reply = match executed? {
                Inline::Written => {
                    ran.requests += 1;
                    continue;
                }
                Inline::Built(reply) => reply,
                Inline::Deferred => {
                    return Ok(Ran {
                        order: ran.order - 1,
                        lookups,
                        met_due: view.met_due(),
                        ..ran
                    });
                }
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

    /// `room` is the memory that the reply may take.
    #[inline]
    fn execute_inline(
        &mut self,
        request: &Request,
        view: &View<'_>,
        room: usize,
    ) -> Result<Inline, storage::Error> {
        let (spec, protocol, out) = (request.spec, self.session.protocol, &mut self.socket.out);
        if spec.is(Role::Get) {
            let mut outcome = Inline::Deferred;
            let found = command::run_get(spec, &request.args[1], view, &mut |value| {
                if value.len() <= room {
                    out.put_value(value);
                    outcome = Inline::Written;
                }
            })?;
            return Ok(match found {
                Ok(true) => outcome,
                Ok(false) => Inline::Built(Reply::Null),
                Err(reply) => Inline::Built(reply),
            });
        }
        let mut call = Call {
            args: &request.args.slices(),
            seed: self.shared.env.random.next(),
            room: REPLY_BYTES_MAX,
        };
        if spec.is_streamed() {
            if spec.is_range_read() {
                call.room = command::INLINE_RANGE_BYTES_MAX;
            }
            call.room = call.room.min(room);
            let is_written = command::run_range(spec, &call, view, protocol, out)?;
            return Ok(if is_written {
                Inline::Written
            } else {
                Inline::Deferred
            });
        }
        let reply = command::run_read(spec, &call, view)?;
        if reply.bytes() > room {
            return Ok(Inline::Deferred);
        }
        Ok(Inline::Built(request.shaped(reply, protocol)))
    }

    /// Gives all reads the same error.
    fn refuse(
        &mut self,
        requests: &[Request],
        order: &[Option<Reply>],
        reply: &Reply,
        started: Instant,
    ) -> Answered {
        self.count(requests, |_| true, started);
        for answer in order {
            self.put(answer.as_ref().unwrap_or(reply));
        }
        Answered {
            requests: requests.len(),
            order: order.len(),
        }
    }

    /// Records the statistics of inline reads.
    fn note(&self, requests: &[Request], ran: &Ran, started: Instant) -> Answered {
        let done = &requests[..ran.requests];
        self.count(done, |n| ran.failed >> n & 1 == 1, started);
        let metrics = &self.shared.stats.metrics;
        metrics.looked_up(ran.lookups);
        for prefix in &ran.errors {
            metrics.error(prefix);
        }
        Answered {
            requests: ran.requests,
            order: ran.order,
        }
    }
}
