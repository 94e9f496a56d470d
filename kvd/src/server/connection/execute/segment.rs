//! Decides how many steps at the front of a batch execute together.

use kvd_core::command::Flags;
use kvd_core::level::{STEP_DETAILS_LEVEL, STEPS_LEVEL};
use kvd_core::pubsub::Message;

use crate::config::Consistency;
use crate::push::Topics;
use crate::server::blocked::BlockedClients;
use crate::server::connection::batch::{BatchStep, commands};
use crate::server::host::Host;
use crate::server::reads::SHORT_SCAN_KEYS_MAX;
use crate::server::request::Request;
use crate::server::session::Session;

/// The most reads in a proposal that cannot mark its steps. Below level 11 nothing else bounds the
/// replies that the apply worker holds at once.
const UNMARKED_READS_MAX: usize = 128;

/// The first steps of a batch, with their number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Segment {
    /// Steps with a write, which become one command batch in the log.
    Proposal(usize),
    /// Reads in one database, and known replies. They share a view.
    Reads(usize),
    /// A local or blocking command, or a transaction without writes.
    Single,
}

impl Segment {
    pub(super) fn len(self) -> usize {
        match self {
            Segment::Proposal(len) | Segment::Reads(len) => len,
            Segment::Single => 1,
        }
    }
}

/// What the proposals of one batch may hold.
pub(super) struct ProposalRules<'a> {
    /// Otherwise a proposal is one transaction, or writes and point reads in one database.
    pub(super) marks_steps: bool,
    /// Other clients wait for the writes of a closed connection, so those take one commit if they can.
    pub(super) is_closed: bool,
    level: u16,
    has_local_reads: bool,
    bytes_max: usize,
    topics: &'a Topics,
    blocked: &'a BlockedClients,
}

impl<'a> ProposalRules<'a> {
    pub(super) fn new(
        host: &'a dyn Host,
        blocked: &'a BlockedClients,
        session: &Session,
        steps: &[BatchStep],
    ) -> Self {
        // Such scripts add a reply to their command batch, so apply cannot cut it.
        let has_author = session.tracker.author().is_some();
        let adds_reply =
            |request: &Request| (has_author || request.is_tracked) && request.runs_script();
        let level = host.feature_level();
        ProposalRules {
            marks_steps: level >= STEPS_LEVEL && !commands(steps).any(adds_reply),
            is_closed: false,
            level,
            has_local_reads: session.read_level() == Consistency::Local,
            bytes_max: host.limits().group_bytes_max,
            topics: &host.audience().topics,
            blocked,
        }
    }

    /// Records that the client has closed. As a sender of a batch, its scripts add no reply.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.marks_steps |= self.level >= STEP_DETAILS_LEVEL;
    }

    /// The longest proposal that begins with the first step, if it has a write.
    pub(super) fn proposal(&self, steps: &[BatchStep]) -> Option<Segment> {
        let first = &steps[0];
        let db = first.commands().next()?.db;
        if steps.len() == 1 || !self.may_share(first) {
            return first.writes().then_some(Segment::Proposal(1));
        }
        let mut bytes = 0;
        let mut reads = 0;
        let mut len = 0;
        let mut last_write = 0;
        if self.is_closed {
            last_write = steps.iter().rposition(BatchStep::writes).unwrap_or(0);
        }
        for step in steps {
            bytes += step.bytes();
            let mut joins = self.may_share(step) || len < last_write && self.may_be_passed(step);
            joins &= bytes <= self.bytes_max;
            if first.attempt().is_some() {
                // A job must not wait for a slow script.
                joins &= !step.commands().any(Request::runs_script);
            } else {
                // A client's close withdraws its attempts, but not the writes before them.
                joins &= step.attempt().is_none();
            }
            if !self.marks_steps
                && let BatchStep::Command(request) = step
            {
                joins &= request.db == db && reads < UNMARKED_READS_MAX;
                reads += usize::from(request.spec.is_read());
            }
            if len > 0 && !joins {
                break;
            }
            len += 1;
            if step
                .messages()
                .any(|request| self.could_be_overtaken(request))
            {
                break;
            }
        }
        steps[..len]
            .iter()
            .any(BatchStep::writes)
            .then_some(Segment::Proposal(len))
    }

    /// Whether a step may be in a proposal with other steps.
    fn may_share(&self, step: &BatchStep) -> bool {
        match step {
            BatchStep::Reply(_) => true,
            BatchStep::Command(request) if request.is_attempt => {
                self.marks_steps && !self.has_older_waiter(request)
            }
            BatchStep::Command(request) if !request.is_costly_read() => {
                !request.spec.has(Flags::LOCAL)
            }
            _ if !self.marks_steps || step.runs_alone() || step.is_wait() => false,
            _ if step.writes() => true,
            // No command would carry its mark.
            _ if step.watched().is_some() && !step.has_commands() => false,
            _ => step
                .commands()
                .all(|request| !self.has_local_reads && has_counted_work(request)),
        }
    }

    /// Whether a step has its right reply in a proposal, although it is better executed outside one.
    fn may_be_passed(&self, step: &BatchStep) -> bool {
        let may_be_logged = |read: &Request| {
            let spec = read.spec;
            // Without a mark, nothing bounds its work.
            let is_bounded = self.marks_steps || spec.has(Flags::FAST);
            is_bounded && !spec.has(Flags::LOCAL) && !spec.is_query()
        };
        match step {
            _ if step.runs_alone() => false,
            BatchStep::Local(request, _) => request.is_met_by_commit,
            BatchStep::Command(read) => read.spec.is_read() && may_be_logged(read),
            _ => self.marks_steps && step.has_commands() && step.commands().all(may_be_logged),
        }
    }

    fn has_older_waiter(&self, pop: &Request) -> bool {
        self.blocked.awaited().any()
            && pop
                .spec
                .keys_of(&pop.args.slices())
                .any(|key| self.blocked.awaited().is_awaited(pop.db, key))
    }

    /// Whether a subscriber could see the keyspace events of later writes before this message. The
    /// events leave at apply, and the message after it.
    fn could_be_overtaken(&self, publish: &Request) -> bool {
        let has_receivers = |shard| {
            let message = Message {
                shard,
                channel: publish.args[1].to_vec().into(),
                payload: Default::default(),
            };
            self.topics.receivers(&message) > 0
        };
        self.topics.hear_events() && (has_receivers(false) || has_receivers(true))
    }
}

/// Whether every member can execute a read alike, and stop it when its work grows.
pub(super) fn has_counted_work(read: &Request) -> bool {
    let spec = read.spec;
    let names_keys = || spec.all_key_positions(&read.args.slices()).next().is_some();
    !spec.has(Flags::LOCAL)
        && !spec.has(Flags::INTERPRETED)
        && !spec.is_query()
        && (!read.is_costly_read() || names_keys())
}

/// The first steps, which execute outside the log.
pub(super) fn unlogged(steps: &[BatchStep]) -> Segment {
    let BatchStep::Command(first) = &steps[0] else {
        return Segment::Single;
    };
    let is_scan = first.scan_count().is_some();
    let mut scanned_keys: usize = 0;
    let joins = |step: &&BatchStep| match step {
        BatchStep::Reply(_) => true,
        BatchStep::Command(request) if request.db != first.db => false,
        BatchStep::Command(request) if is_scan => {
            scanned_keys = scanned_keys.saturating_add(request.scan_count().unwrap_or(usize::MAX));
            scanned_keys <= SHORT_SCAN_KEYS_MAX
        }
        BatchStep::Command(request) => request.spec.is_read() && !reads_apart(request),
        _ => false,
    };
    Segment::Reads(steps.iter().take_while(joins).count().max(1))
}

/// A local read skips the read barrier, and a costly scan holds one of few permits.
fn reads_apart(request: &Request) -> bool {
    request.spec.has(Flags::LOCAL) || request.is_costly_read() && request.scans_keys()
}
