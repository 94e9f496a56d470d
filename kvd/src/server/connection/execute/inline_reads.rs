//! Executes cheap reads on the I/O thread, and encodes their replies straight into the output.
//! A read whose reply or work turns out long starts again on a worker, as does a miss that may wait.

use std::pin::pin;
use std::time::Duration;

use kvd_core::command::{Call, Flags, REPLY_BYTES_MAX, Role};
use kvd_core::keyspace::{Lookups, View};
use kvd_core::resp::{OutputBuffer, Protocol, Reply};
use kvd_core::{command, resp, storage};
use tokio::time::Instant;

use super::segment::has_counted_work;
use crate::admission::limits::OWN_REPLY_BYTES;
use crate::metrics::command_times::{CommandTimer, CommandTimes};
use crate::node::Reading;
use crate::server::connection::batch::{BatchStep, commands};
use crate::server::connection::socket::Socket;
use crate::server::proposed::BatchError;
use crate::server::reads::{INLINE_READS_MAX, InlineAccess, ReadAttempts, failed};
use crate::server::replies::BATCH_BYTES_MAX;
use crate::server::request::Request;
use crate::server::session::Session;
use crate::server::shared::Shared;

/// The statistics of reads that were encoded directly into the output.
#[derive(Default)]
struct Ran {
    requests: usize,
    steps: usize,
    lookups: Lookups,
    /// One bit for each request.
    failed: u64,
    /// Error prefixes.
    errors: Vec<String>,
    met_due: bool,
    times: CommandTimes,
    /// `None` if no read was begun.
    ended: Option<Instant>,
}

/// The outcome of one read.
enum Inline {
    /// Its reply is in the output.
    Written,
    Built(Reply),
    /// It must execute again, in a later batch or on a worker.
    Deferred,
}

/// Whether the size of its reply bounds its work.
#[inline]
fn is_quick(request: &Request) -> bool {
    request.spec.is_range_read()
        || request.spec.is_cheap(request.args.len()) && !request.spec.has(Flags::LOCAL)
}

/// Whether a costly read can be stopped early.
fn may_be_brief(request: &Request) -> bool {
    /// A longer request may name many absent keys, which count no work.
    const REQUEST_BYTES_MAX: usize = 512;
    request.bytes() <= REQUEST_BYTES_MAX && has_counted_work(request)
}

/// Whether these reads may be tried on this thread.
pub(super) fn are_possible(session: &Session, steps: &[BatchStep]) -> bool {
    commands(steps).count() <= INLINE_READS_MAX
        && commands(steps).all(|request| is_quick(request) || may_be_brief(request))
        && !session.settings().notify_keyspace_events.has_misses()
}

/// Executes reads up to the first whose reply does not fit in memory, copying each value once, from
/// the engine into the output. Returns the number of steps answered; 0 if a worker must go on.
pub(super) async fn answer_some(
    shared: &Shared,
    session: &mut Session,
    socket: &mut Socket,
    steps: &[BatchStep],
    started: Instant,
) -> Result<usize, BatchError> {
    let views = &shared.reader.views;
    let mut attempts = ReadAttempts::new(session.read_level());
    let ran = loop {
        let (reading, _) = socket
            .watching(pin!(views.checked(session, &mut attempts, &[], None)))
            .await?;
        views.check_slots(&reading, commands(steps))?;
        // The barrier may have brought a change of the user, which the general path handles.
        let grant = session.login().grant();
        if commands(steps).any(|request| request.grant != grant) {
            return Ok(0);
        }
        let out = &mut socket.out;
        let mark = out.mark();
        match answer_from(shared, session.protocol(), out, &reading, steps) {
            Ok(ran) if attempts.must_repeat(ran.met_due) => out.roll_back(&mark),
            Ok(ran) => break ran,
            Err(error) => {
                out.roll_back(&mark);
                drop(reading);
                return Err(shared.host.read_failed(&error).into());
            }
        }
    };
    let latency = ran.ended.map_or(Duration::ZERO, |ended| ended - started);
    let share = latency / ran.requests.max(1) as u32;
    let failures = (0..ran.requests).map(|n| ran.failed >> n & 1 == 1);
    shared.stats.count(
        session,
        commands(steps).zip(failures),
        ran.times.as_nanos(),
        share,
    );
    shared.stats.metrics.looked_up(ran.lookups);
    for prefix in &ran.errors {
        shared.stats.metrics.error(prefix);
    }
    Ok(ran.steps)
}

fn answer_from(
    shared: &Shared,
    protocol: Protocol,
    out: &mut OutputBuffer,
    reading: &Reading,
    steps: &[BatchStep],
) -> Result<Ran, storage::Error> {
    let first = commands(steps)
        .next()
        .expect("the segment begins with a read");
    let access = InlineAccess::of(&*shared.host);
    let Some(view) = access.attempt(|| reading.database(first.db)) else {
        return Ok(Ran::default());
    };
    let view = view.map_err(failed)?;
    let mut timer = CommandTimer::start(steps.len());
    if steps.len() > 1 {
        let with_key = commands(steps).filter(|request| request.args.len() > 1);
        view.prefetch(with_key.map(|request| &request.args[1][..]));
    }
    let mut ran = Ran::default();
    let mut lookups_before_deferral = None;
    let begin = out.len();
    let bytes_max = OWN_REPLY_BYTES + shared.reader.replies().room();
    for step in steps {
        let bytes = out.len() - begin;
        if ran.requests > 0 && bytes >= BATCH_BYTES_MAX.min(bytes_max) {
            break;
        }
        ran.steps += 1;
        if let BatchStep::Reply(answer) = step {
            ran.errors.extend(answer.error_prefix().map(str::to_owned));
            resp::write(answer, protocol, out);
            continue;
        }
        let request = step.request().expect("it is no reply");
        let room = bytes_max.saturating_sub(bytes);
        let lookups = view.lookups();
        let mark = out.mark();
        timer.begin(std::ptr::from_ref(request.spec));
        let execute = || execute_inline(shared, protocol, out, request, &view, room);
        let executed = access.attempt(execute).unwrap_or_else(|| {
            out.roll_back(&mark);
            Ok(Inline::Deferred)
        });
        match executed? {
            Inline::Written => {}
            Inline::Built(reply) => {
                if let Some(prefix) = reply.error_prefix() {
                    ran.errors.push(prefix.to_owned());
                    ran.failed |= 1 << ran.requests;
                }
                resp::write(&reply, protocol, out);
            }
            Inline::Deferred => {
                ran.steps -= 1;
                lookups_before_deferral = Some(lookups);
                break;
            }
        }
        let reply_bytes = out.len() - begin - bytes;
        timer.charge(is_quick(request).then_some(reply_bytes as u64));
        ran.requests += 1;
    }
    let (times, ended) = timer.finish(ran.requests);
    Ok(Ran {
        lookups: lookups_before_deferral.unwrap_or_else(|| view.lookups()),
        met_due: view.met_due(),
        times,
        ended: Some(ended),
        ..ran
    })
}

/// `room` is the memory that the reply may take.
#[inline]
fn execute_inline(
    shared: &Shared,
    protocol: Protocol,
    out: &mut OutputBuffer,
    request: &Request,
    view: &View<'_>,
    room: usize,
) -> Result<Inline, storage::Error> {
    let spec = request.spec;
    let mut call = Call {
        args: &request.args.slices(),
        // The most frequent read is spared the generator's lock.
        seed: if spec.is(Role::Get) {
            0
        } else {
            shared.env.random.next()
        },
        room: REPLY_BYTES_MAX,
    };
    if !is_quick(request) {
        call.room = room;
        let reply = command::try_brief_read(spec, &call, view)?;
        return Ok(reply.map_or(Inline::Deferred, |reply| {
            Inline::Built(request.shaped(reply, protocol))
        }));
    }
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
