//! Reads of a connection: from one view each, on the socket's thread where they are quick.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;

use super::Service;
use super::connection::{Connection, internal};
use super::request::Request;
use crate::command::effect::ReplyMode;
use crate::command::{self, Call, Flags, REPLY_BYTES_MAX};
use crate::env;
use crate::keyspace::{self, Lookups, View};
use crate::node::{ReadLevel, Reading};
use crate::resp::{self, Reply};
use crate::storage;

/// Reads of a run go on in another step once their replies take so much.
const READ_BYTES_MAX: usize = 16 << 20;
/// Reads that may run on a socket's thread in one go.
const INLINE_READS_MAX: usize = 64;
/// How often a read that meets due keys waits for a tick.
pub(super) const TICKS_MAX: usize = 4;

/// How much of a run was answered.
pub(super) struct Answered {
    pub(super) requests: usize,
    /// Of the run's answers, with those that stood beside the reads.
    pub(super) order: usize,
}

/// What reads that went straight into the output came to.
#[derive(Default)]
struct Ran {
    requests: usize,
    order: usize,
    lookups: Lookups,
    /// One bit for each request.
    failed: u64,
    /// First words of errors.
    errors: Vec<String>,
    met_due: bool,
}

impl<S: Service> Connection<S> {
    /// Answers reads on this thread, where all of them are quick: a value is copied once, from the
    /// engine's memory into the output. None where it cannot be; nothing has been done then.
    pub(super) async fn answer_here(
        &mut self,
        requests: &[Request],
        order: &[Option<Reply>],
        started: Instant,
    ) -> Option<Answered> {
        let quick = |request: &Request| {
            request.spec.is_cheap(request.args.len()) && !request.spec.has(Flags::LOCAL)
        };
        let here = self.reply_mode == ReplyMode::On
            && requests.len() <= INLINE_READS_MAX
            && requests.iter().all(quick)
            && self.shared.service.reads_are_fast();
        if !here {
            return None;
        }
        let level = self.read_level();
        for attempt in 0.. {
            let reading = match self.shared.service.read(level, self.last_write).await {
                Ok(reading) => reading,
                Err(reply) => return Some(self.refuse(requests, order, &reply, started)),
            };
            let mark = self.out.mark();
            let ran = self.answer_from(&reading, requests, order);
            drop(reading);
            match ran {
                Ok(ran)
                    if ran.met_due && level == ReadLevel::Linearizable && attempt < TICKS_MAX =>
                {
                    self.out.roll_back(&mark);
                    if let Err(reply) = Box::pin(self.shared.service.tick()).await {
                        return Some(self.refuse(requests, order, &reply, started));
                    }
                }
                Ok(ran) => return Some(self.note(requests, &ran, started)),
                Err(error) => {
                    self.shared.service.engine_failed(&error);
                    self.out.roll_back(&mark);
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
        let view = reading.view().map_err(failed)?;
        let mut ran = Ran::default();
        let begin = self.out.len();
        let mut left = requests.iter();
        for answer in order {
            if ran.requests > 0 && self.out.len() - begin >= READ_BYTES_MAX {
                break;
            }
            ran.order += 1;
            if let Some(answer) = answer {
                ran.errors.extend(answer.error_prefix().map(str::to_owned));
                resp::write(answer, self.protocol, &mut self.out);
                continue;
            }
            let Some(request) = left.next() else { break };
            let reply = if request.spec.name == "get" {
                let out = &mut self.out;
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
                let call = Call {
                    args: &request.args.slices(),
                    seed: self.shared.env.random.next(),
                    room: REPLY_BYTES_MAX,
                };
                command::run_read(request.spec, &call, &view)?
            };
            if let Some(prefix) = reply.error_prefix() {
                ran.errors.push(prefix.to_owned());
                ran.failed |= 1 << ran.requests;
            }
            ran.requests += 1;
            resp::write(&reply, self.protocol, &mut self.out);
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
        self.count(requests, &replies, started);
        for answer in order {
            self.put(answer.as_ref().unwrap_or(reply));
        }
        Answered {
            requests: requests.len(),
            order: order.len(),
        }
    }

    /// Notes what was carried out together, with an equal share of the time for each.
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

    /// Answers reads from one view: at least the first, and as many as fit a bound of bytes.
    pub(super) async fn read(&mut self, requests: Vec<Request>) -> (Vec<Request>, Vec<Reply>) {
        self.read_if(requests, BTreeMap::new(), false).await
    }

    /// As [`Self::read`], or all `together`; nothing but a null when a watched key has changed,
    /// and one error at least where nothing could be read.
    pub(super) async fn read_if(
        &mut self,
        mut requests: Vec<Request>,
        mut watched: BTreeMap<Bytes, u64>,
        together: bool,
    ) -> (Vec<Request>, Vec<Reply>) {
        // One of several in a transaction must not make the others less than they are.
        let mut specs = requests.iter().map(|request| request.spec);
        let local = !requests.is_empty() && specs.all(|spec| spec.has(Flags::LOCAL));
        let level = if local {
            ReadLevel::Local
        } else {
            self.read_level()
        };
        let cheap = requests.len() <= INLINE_READS_MAX
            && requests
                .iter()
                .all(|request| request.spec.is_cheap(request.args.len()));
        for attempt in 0.. {
            let reading = match self.shared.service.read(level, self.last_write).await {
                Ok(reading) => reading,
                Err(reply) => {
                    let replies = vec![reply; requests.len().max(1)];
                    return (requests, replies);
                }
            };
            let seed = self.shared.env.random.next();
            let outcome = if cheap && self.shared.service.reads_are_fast() {
                let outcome = run_reads(&reading, &requests, &watched, seed, together);
                drop(reading);
                outcome
            } else {
                let workers = self.shared.env.workers.clone();
                let ran = env::blocking(&*workers, move || {
                    let outcome = run_reads(&reading, &requests, &watched, seed, together);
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
                    if let Err(reply) = Box::pin(self.shared.service.tick()).await {
                        let replies = vec![reply; requests.len().max(1)];
                        return (requests, replies);
                    }
                }
                Ok(seen) => {
                    self.shared.metrics.looked_up(seen.lookups);
                    return (requests, seen.replies);
                }
                Err(error) => {
                    self.shared.service.engine_failed(&error);
                    let replies = vec![internal(); requests.len().max(1)];
                    return (requests, replies);
                }
            }
        }
        unreachable!("the attempts are bounded")
    }
}

/// A failure of a read that asks for no type and stores nothing is the engine's.
pub(super) fn failed(failure: keyspace::Failure) -> storage::Error {
    match failure {
        keyspace::Failure::Engine(error) => error,
        other => storage::Error::new(storage::ErrorKind::Corruption, other.to_string()),
    }
}

/// What reads that were run from one view came to.
struct Seen {
    replies: Vec<Reply>,
    lookups: Lookups,
    met_due: bool,
}

impl Seen {
    fn new(replies: Vec<Reply>, view: &View<'_>) -> Self {
        Seen {
            replies,
            lookups: view.lookups(),
            met_due: view.met_due(),
        }
    }
}

fn run_reads(
    reading: &Reading,
    requests: &[Request],
    watched: &BTreeMap<Bytes, u64>,
    seed: u64,
    together: bool,
) -> Result<Seen, storage::Error> {
    let view = reading.view().map_err(failed)?;
    let tokens = watched.iter().map(|(key, token)| (key, *token));
    if !view.unchanged(tokens).map_err(failed)? {
        return Ok(Seen::new(vec![Reply::NullArray], &view));
    }
    let (mut replies, mut bytes) = (Vec::with_capacity(requests.len()), 0);
    for (n, request) in requests.iter().enumerate() {
        let call = Call {
            args: &request.args.slices(),
            seed: seed.wrapping_add(n as u64),
            room: match together {
                true => REPLY_BYTES_MAX.saturating_sub(bytes),
                false => REPLY_BYTES_MAX,
            },
        };
        let reply = command::run_read(request.spec, &call, &view)?;
        bytes += reply.bytes();
        replies.push(reply);
        if bytes >= READ_BYTES_MAX && !together {
            break;
        }
    }
    Ok(Seen::new(replies, &view))
}

/// The indices of the last changes of keys, as WATCH remembers them, and whether any of them is due.
pub(super) fn modified(
    reading: &Reading,
    keys: &[Bytes],
) -> Result<(Vec<u64>, bool), keyspace::Failure> {
    let view = reading.view()?;
    let seen: Result<_, _> = keys.iter().map(|key| view.watch(key)).collect();
    Ok((seen?, view.met_due()))
}
