//! What a blocking command waits for, and whether a view can serve it.
//!
//! The command's function is one attempt that never waits. The server asks here first, so that only
//! promising attempts enter the log.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::stream;
use crate::command::args::{count, owned, timeout_seconds};
use crate::command::data::wait_queue::{Interest, Queue};
use crate::command::replicated::once;
use crate::command::{Call, Failure, Spec, run_read, unwrapped};
use crate::keyspace::collection::Tree;
use crate::keyspace::types::stream::Stream;
use crate::keyspace::{self, Db, Kind, View};
use crate::level::Redis;
use crate::resp::{Reply, refusal};

/// An XREAD whose reply is longer than this executes as an ordinary read.
const BUILT_REPLY_BYTES_MAX: usize = 256 << 10;

/// A request that may wait.
#[derive(Clone)]
pub struct Blocking {
    spec: &'static Spec,
    form: Form,
    /// `ONCE token sequence`, or nothing.
    once: Vec<Bytes>,
    /// The command, with 0 as its timeout. See [`keeps_waiting`].
    args: Vec<Bytes>,
    /// The positions of the awaited keys.
    keys: Range<usize>,
    /// The argument of XREADGROUP's CLAIM.
    claim_idle_ms: Option<u64>,
    pub timeout: Option<Duration>,
}

/// Where a blocking command has its keys and its timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// `key [key ...] timeout`
    Pop(Kind),
    /// `timeout numkeys key [key ...] end [COUNT count]`
    MultiPop(Kind),
    /// `source destination ... timeout`
    Move,
    /// `[BLOCK timeout] STREAMS key [key ...] id [id ...]`
    Read,
    /// Holds the position of the group's name.
    GroupRead(usize),
}

/// The next step for a client.
pub enum Step {
    Wait,
    Reply(Reply),
    /// Propose this request. If it is a read, execute it.
    Attempt(Vec<Bytes>),
}

/// What older waiters have left for each queue in one view.
#[derive(Default)]
pub struct Supplies {
    left: BTreeMap<Queue, u64>,
    /// The queues that will get more without a write, and after what time.
    pub due: Vec<(Queue, Duration)>,
    /// The release that clients are told, if it is not the view's.
    reported: Option<Redis>,
}

impl Supplies {
    /// For waiters that get the errors of this release.
    pub fn reporting(redis: Redis) -> Self {
        Supplies {
            reported: Some(redis),
            ..Supplies::default()
        }
    }
}

/// The form of a request that may wait, the position of its timeout, and the timeout.
fn parse(spec: &Spec, args: &[&[u8]]) -> Option<(Form, usize, Option<Duration>)> {
    let form = spec.behaviour().blocking?;
    let at = match form {
        Form::Pop(_) | Form::Move => args.len() - 1,
        Form::MultiPop(_) => 1,
        Form::Read | Form::GroupRead(_) => {
            let value_of = |word| {
                crate::command::table::columns::last_option(
                    &args[..spec.all_key_positions(args).next()?],
                    word,
                )
                .map(|at| at + 1)
            };
            let form = value_of("GROUP").map_or(Form::Read, Form::GroupRead);
            return Some((form, value_of("BLOCK")?, stream::block_request(args)?));
        }
    };
    Some((form, at, timeout_seconds(args[at]).ok()?))
}

/// Whether an attempt of a woken client found its key empty or of another type.
pub fn came_too_late(reply: &Reply) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray) || reply.error_prefix() == Some("WRONGTYPE")
}

/// Whether another attempt may follow this one, so that ONCE must not store its reply.
pub(crate) fn keeps_waiting(spec: &Spec, args: &[&[u8]], reply: &Reply) -> bool {
    matches!(parse(spec, args), Some((_, _, None))) && came_too_late(reply)
}

impl Blocking {
    /// `None` for a request that never waits. The request must have been validated.
    pub fn of(spec: &'static Spec, request: &[&[u8]]) -> Option<Self> {
        let (spec, inner) = unwrapped(spec, request);
        let (form, timeout_at, timeout) = parse(spec, inner)?;
        let mut positions = spec.all_key_positions(inner);
        let first = positions.next()?;
        let further = if form == Form::Move {
            0
        } else {
            positions.count()
        };
        let mut once: Vec<_> = request.iter().copied().map(owned).collect();
        let mut args = once.split_off(request.len() - inner.len());
        args[timeout_at] = "0".into();
        Some(Blocking {
            spec,
            form,
            once,
            args,
            keys: first..first + 1 + further,
            claim_idle_ms: matches!(form, Form::GroupRead(_))
                .then(|| stream::claim_request(inner))
                .flatten(),
            timeout,
        })
    }

    fn keys(&self) -> &[Bytes] {
        &self.args[self.keys.clone()]
    }

    /// The keys of its [`queues`](Self::queues).
    pub fn awaited_keys(&self, db: Db) -> Vec<(Db, Bytes)> {
        self.queues(db).map(|queue| (queue.db, queue.key)).collect()
    }

    /// One for each key, then one for a reply that another try of the same ONCE request may store.
    pub fn queues(&self, db: Db) -> impl Iterator<Item = Queue> {
        let stored = match &self.once[..] {
            [_, token, sequence] => once::stored_reply_key(token, sequence),
            _ => None,
        };
        let stored = stored.map(|name| Queue {
            db: Db::FIRST,
            key: name.into(),
            interest: Interest::StoredReply,
        });
        let keys = self.keys.clone().map(move |at| self.queue(db, at));
        keys.chain(stored)
    }

    fn queue(&self, db: Db, at: usize) -> Queue {
        let interest = match self.form {
            Form::Read => Interest::Entries(stream::awaited_id(&self.args[at + self.keys.len()])),
            Form::GroupRead(name) => match self.claim_idle_ms {
                Some(idle_ms) => Interest::Claim(self.args[name].clone(), idle_ms),
                None => Interest::Group(self.args[name].clone()),
            },
            _ if self.kind() == Kind::List => Interest::List,
            _ => Interest::SortedSet,
        };
        let key = self.args[at].clone();
        Queue { db, key, interest }
    }

    /// The list that it pushes to.
    pub fn destination(&self) -> Option<&Bytes> {
        (self.form == Form::Move).then(|| &self.args[2])
    }

    /// Whether the passing of time may serve it. See [`Supplies::due`].
    pub fn waits_for_time(&self) -> bool {
        self.claim_idle_ms.is_some()
    }

    pub fn is_once(&self) -> bool {
        !self.once.is_empty()
    }

    /// Whether its attempts are executed as reads.
    pub fn is_read(&self) -> bool {
        self.form == Form::Read && !self.is_once()
    }

    /// The step for a request that has just arrived. Fixes the meaning of XREAD's `$`.
    pub fn first_step(&mut self, view: &View<'_>) -> Result<Step, Failure> {
        // From an attempt, a stored timeout would look like an empty key.
        if let Some(timeout) = self.stored_reply(view)?.filter(came_too_late) {
            return Ok(Step::Reply(timeout));
        }
        let args = slices(&self.args);
        let is_useful = match self.form {
            // The reply may be stored already, and the token must be renewed.
            _ if self.is_once() => true,
            Form::Read => {
                match self.read(&args, view, BUILT_REPLY_BYTES_MAX)? {
                    Step::Wait => {
                        self.args = stream::resolve_ids(&args, view)?;
                        false
                    }
                    // The ordinary read has the full limit, and repeats any other error.
                    Step::Reply(reply) if reply.is_error() => true,
                    step => return Ok(step),
                }
            }
            Form::GroupRead(_) => self.is_promising(view)? || stream::is_unseen(&args, view)?,
            Form::Pop(_) | Form::MultiPop(_) | Form::Move => self.is_promising(view)?,
        };
        Ok(if is_useful {
            self.attempt(&self.args)
        } else {
            Step::Wait
        })
    }

    /// Whether a view has something that this command would take.
    fn is_promising(&self, view: &View<'_>) -> Result<bool, Failure> {
        match self.form {
            Form::Read => Ok(false),
            Form::GroupRead(_) => Ok(stream::deliverable(&slices(&self.args), view)? > 0),
            Form::Pop(_) | Form::MultiPop(_) | Form::Move => {
                for key in self.keys() {
                    if view.exists(key)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
        }
    }

    /// Whether an attempt tries all its keys. Its result then does not depend on the view behind it.
    pub fn is_whole(&self, attempt: &[Bytes]) -> bool {
        attempt.len() == self.once.len() + self.args.len()
    }

    /// Whether nothing is left for the queue at `position` of its [`queues`](Self::queues). A failure
    /// is left for [`Self::next_step`] to report.
    pub fn finds_nothing(&self, position: usize, view: &View<'_>, supplies: &mut Supplies) -> bool {
        match self.keys.clone().nth(position) {
            Some(at) => matches!(self.left(at, view, supplies), Ok(0)),
            None => matches!(self.stored_reply(view), Ok(None)),
        }
    }

    /// The step for a waiting client. Its share is deducted from `supplies`.
    pub fn next_step(&self, view: &View<'_>, supplies: &mut Supplies) -> Result<Step, Failure> {
        if let Some(reply) = self.stored_reply(view)? {
            return Ok(Step::Reply(reply));
        }
        for at in self.keys.clone() {
            let supply = self.left(at, view, supplies)?;
            if *supply == 0 {
                continue;
            }
            if self.form == Form::Read {
                let args = self.narrowed(at);
                match self.read(&slices(&args), view, BUILT_REPLY_BYTES_MAX)? {
                    Step::Wait => continue,
                    Step::Reply(reply) if reply.is_error() => return Ok(self.attempt(&args)),
                    step => return Ok(step),
                }
            }
            if let Some(destination) = self.destination()
                && view
                    .kind(destination)?
                    .is_some_and(|kind| kind != Kind::List)
            {
                return Err(keyspace::Failure::WrongType.into());
            }
            *supply = supply.saturating_sub(self.demand()?);
            return Ok(self.attempt(&self.without_other_types(at, view)?));
        }
        Ok(Step::Wait)
    }

    /// The reply that another try of the same ONCE request has stored.
    fn stored_reply(&self, view: &View<'_>) -> Result<Option<Reply>, Failure> {
        match &self.once[..] {
            [_, token, sequence] => once::stored_reply(view, token, sequence),
            _ => Ok(None),
        }
    }

    fn kind(&self) -> Kind {
        match self.form {
            Form::Pop(kind) | Form::MultiPop(kind) => kind,
            Form::Move => Kind::List,
            Form::Read | Form::GroupRead(_) => Kind::Stream,
        }
    }

    /// What older waiters have left of the key at `at`.
    fn left<'s>(
        &self,
        at: usize,
        view: &View<'_>,
        supplies: &'s mut Supplies,
    ) -> Result<&'s mut u64, Failure> {
        let redis = supplies.reported.unwrap_or(view.redis());
        Ok(match supplies.left.entry(self.queue(view.db(), at)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let (supply, queue) = (self.supply(at, view, redis)?, unknown.key());
                if let Interest::Claim(group, idle_ms) = &queue.interest
                    && let Some(time) =
                        stream::time_to_next_claim(view, [&queue.key, group], *idle_ms)?
                {
                    supplies.due.push((queue.clone(), time));
                }
                unknown.insert(supply)
            }
        })
    }

    /// The elements of the key at `at`; for a stream, the attempts that it can serve.
    fn supply(&self, at: usize, view: &View<'_>, redis: Redis) -> Result<u64, Failure> {
        let key = &self.args[at];
        match (self.form, view.kind(key)? == Some(self.kind())) {
            (Form::GroupRead(_), false) if redis >= Redis::V7_4 => {
                stream::useful_attempts(&slices(&self.narrowed(at)), view)
            }
            (Form::GroupRead(_), false) => refusal("UNBLOCKED the stream key no longer exists"),
            (Form::GroupRead(_), true) => stream::deliverable(&slices(&self.narrowed(at)), view),
            (_, false) => Ok(0),
            (Form::Read, true) => {
                let after = stream::awaited_id(&self.args[at + self.keys.len()]);
                let has_newer = Stream::open(view, key)?.last_entry_id()? > after;
                Ok(if has_newer { u64::MAX } else { 0 })
            }
            (_, true) => Ok(view.collection(key, self.kind())?.len(Tree::MAIN)),
        }
    }

    fn demand(&self) -> Result<u64, Reply> {
        match (self.form, &self.args[self.keys.end..]) {
            (Form::MultiPop(_), [_, _, wanted]) => count(wanted),
            _ => Ok(1),
        }
    }

    /// The read of only the stream at `at`, since the other keys may have changed their types.
    fn narrowed(&self, at: usize) -> Vec<Bytes> {
        let id = &self.args[at + self.keys.len()..][..1];
        [&self.args[..self.keys.start], &self.args[at..=at], id].concat()
    }

    /// The command with all its keys, except those before `at` that now have another type. A waiter
    /// ignores such a key, but the command would fail on it.
    fn without_other_types(&self, at: usize, view: &View<'_>) -> Result<Vec<Bytes>, Failure> {
        if self.kind() == Kind::Stream {
            // A group's reader fails on any stream that is gone, also on a later one.
            let is_intact = stream::useful_attempts(&slices(&self.args), view).is_ok();
            return Ok(if is_intact {
                self.args.clone()
            } else {
                self.narrowed(at)
            });
        }
        let mut args = self.args[..self.keys.start].to_vec();
        for key in &self.args[self.keys.start..at] {
            if view.kind(key)?.is_none_or(|kind| kind == self.kind()) {
                args.push(key.clone());
            }
        }
        if let Form::MultiPop(_) = self.form {
            let left_out = at - args.len();
            args[2] = (self.keys.len() - left_out).to_string().into();
        }
        args.extend_from_slice(&self.args[at..]);
        Ok(args)
    }

    fn attempt(&self, args: &[Bytes]) -> Step {
        Step::Attempt([&self.once, args].concat())
    }

    fn read(&self, args: &[&[u8]], view: &View<'_>, room: usize) -> Result<Step, Failure> {
        let call = Call {
            room,
            ..Call::new(args, 0)
        };
        Ok(
            match run_read(self.spec, &call, view).map_err(Failure::Engine)? {
                Reply::NullArray => Step::Wait,
                reply => Step::Reply(reply),
            },
        )
    }
}

fn slices(args: &[Bytes]) -> Vec<&[u8]> {
    args.iter().map(|arg| &arg[..]).collect()
}
