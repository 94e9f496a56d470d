//! The steps of a command batch: the units that apply executes whole or not at all.

use std::sync::Arc;

use bytes::Bytes;
use kvd_core::command::data::wait_queue::Queue;
use kvd_core::wire::Wire as _;
use kvd_core::wire_struct;

use super::codec::Malformed;
use crate::access::Caller;

/// What a command is within its batch. The values are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepMark {
    /// It belongs to the step of the previous command.
    Continues = 0,
    Begins = 1,
    /// It begins a step that only reads. If that is too much work, the batch ends before it.
    BeginsBoundedRead = 2,
    /// It begins a transaction whose scripts leave their messages to the client's connection; see
    /// `apply::scripts::messages`.
    BeginsReturningMessages = 3,
    /// It begins a step with scripts, after a PUBLISH that the connection has yet to perform. If a
    /// script publishes, the step is undone and the batch ends before it.
    BeginsAfterMessage = 4,
    /// It begins the step of a blocking pop. If that finds nothing, the batch ends before it.
    BeginsAttempt = 5,
}

const ALL: [StepMark; 6] = [
    StepMark::Continues,
    StepMark::Begins,
    StepMark::BeginsBoundedRead,
    StepMark::BeginsReturningMessages,
    StepMark::BeginsAfterMessage,
    StepMark::BeginsAttempt,
];

/// What a step needs of the batch's [queues](StepDetails::queues). Otherwise the batch ends before it.
/// The values are stored, added to the step's mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepCondition {
    /// No queue has anything for its waiters.
    NoSupply = 64,
    /// Its trims remove nothing that those waiters would get. The step has no script.
    KeepsSupply = 32,
}

/// Added to the mark of a step that has watched keys.
const WATCHED: u8 = 128;

const MARK_BITS: u8 = 31;

/// It is no mark, and separates the marks from the details.
const DETAILS_FOLLOW: u8 = 255;

/// One of the clients whose commands form a batch. It has what a batch of one client has in its own
/// fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sender {
    /// That of its first command, which begins a step.
    pub(crate) position: u64,
    /// See [`Group::author`](super::entry::Group::author).
    pub(crate) author: Option<u64>,
    /// The keys and WATCH tokens of its watched step.
    pub(crate) watched: Vec<(Bytes, u64)>,
    /// Never logged; see [`Group::grant`](super::entry::Group::grant).
    pub(crate) grant: Option<u64>,
    /// Never logged; see [`Group::caller`](super::entry::Group::caller).
    pub(crate) caller: Option<Caller>,
}

/// What the steps refer to, from feature level 14 on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StepDetails {
    /// By position. The batch of an open connection has none.
    pub(crate) senders: Vec<Sender>,
    /// The queues of the waiters that the batch may wake on its own node.
    pub(crate) queues: Vec<Queue>,
}

wire_struct!(Caller { user, client });
wire_struct!(Sender {
    position,
    author,
    watched,
    grant,
    caller
});
wire_struct!(StepDetails { senders, queues });

/// A mark for each command of a batch, and the details.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StepMarks {
    encoded: Bytes,
    /// The number of marks.
    len: usize,
    details: Option<Arc<StepDetails>>,
}

/// Collects the marks of a batch.
#[derive(Default)]
pub(crate) struct StepMarksBuilder {
    marks: Vec<u8>,
    pub(crate) details: StepDetails,
}

impl StepMarksBuilder {
    /// Adds the mark of the next command.
    pub(crate) fn push(&mut self, mark: StepMark, is_watched: bool) {
        let watched = if is_watched { WATCHED } else { 0 };
        self.marks.push(mark as u8 | watched);
    }

    /// Gives a condition to the step that begins at `position`.
    pub(crate) fn require(&mut self, position: usize, condition: StepCondition) {
        self.marks[position] |= condition as u8;
    }

    pub(crate) fn finish(self) -> StepMarks {
        let mut encoded = self.marks;
        let len = encoded.len();
        let has_details = self.details != StepDetails::default();
        if has_details {
            encoded.push(DETAILS_FOLLOW);
            self.details.put(&mut encoded);
        }
        StepMarks {
            encoded: encoded.into(),
            len,
            details: has_details.then(|| Arc::new(self.details)),
        }
    }
}

impl StepMarks {
    /// `watched_at` is the position at which the step with the watched keys begins.
    pub(crate) fn new(marks: &[StepMark], watched_at: Option<usize>) -> Self {
        let mut builder = StepMarksBuilder::default();
        builder.marks.reserve_exact(marks.len());
        for (position, mark) in marks.iter().enumerate() {
            builder.push(*mark, watched_at == Some(position));
        }
        builder.finish()
    }

    /// A builder that has the first `len` marks, with their details.
    pub(crate) fn first(&self, len: usize) -> StepMarksBuilder {
        let mut details = self.details.as_deref().cloned().unwrap_or_default();
        details
            .senders
            .retain(|sender| sender.position < len as u64);
        StepMarksBuilder {
            marks: self.marks()[..len.min(self.len)].to_vec(),
            details,
        }
    }

    pub(super) fn decode(encoded: Bytes) -> Result<Self, Malformed> {
        let separator = encoded.iter().position(|byte| *byte == DETAILS_FOLLOW);
        let len = separator.unwrap_or(encoded.len());
        let details = separator
            .map(|at| StepDetails::decode(&encoded[at + 1..]))
            .map(|details| details.ok_or(Malformed("command batch: details of steps")))
            .transpose()?;
        // Only a batch with details has conditions.
        let known_bits = if details.is_some() {
            MARK_BITS
        } else {
            !WATCHED
        };
        if encoded[..len]
            .iter()
            .any(|mark| usize::from(mark & known_bits) >= ALL.len())
        {
            return Err(Malformed("command batch: unknown step"));
        }
        Ok(StepMarks {
            encoded,
            len,
            details: details.map(Arc::new),
        })
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.encoded
    }

    #[inline]
    fn marks(&self) -> &[u8] {
        &self.encoded[..self.len]
    }

    /// The mark of the command at `position`. A command without one is a step of its own.
    #[inline]
    pub(crate) fn at(&self, position: usize) -> StepMark {
        let mark = self.marks().get(position);
        mark.map_or(StepMark::Begins, |mark| ALL[usize::from(mark & MARK_BITS)])
    }

    #[inline]
    fn has_bit(&self, position: usize, bit: u8) -> bool {
        self.marks()
            .get(position)
            .is_some_and(|mark| mark & bit != 0)
    }

    /// Whether it needs feature level 14.
    pub(crate) fn has_details(&self) -> bool {
        self.details.is_some()
    }

    /// The condition of the step that begins at `position`.
    #[inline]
    pub(crate) fn condition(&self, position: usize) -> Option<StepCondition> {
        [StepCondition::NoSupply, StepCondition::KeepsSupply]
            .into_iter()
            .find(|condition| self.has_bit(position, *condition as u8))
    }

    pub(crate) fn queues(&self) -> &[Queue] {
        self.details.as_ref().map_or(&[], |details| &details.queues)
    }

    #[inline]
    pub(crate) fn senders(&self) -> &[Sender] {
        self.details
            .as_ref()
            .map_or(&[], |details| &details.senders)
    }

    /// The sender of the command at `position`.
    pub(crate) fn sender_of(&self, position: usize) -> Option<&Sender> {
        let senders = self.senders();
        let begun = senders.partition_point(|sender| sender.position <= position as u64);
        senders[..begun].last()
    }

    /// Whether the command at `position` is the first of a sender.
    pub(crate) fn begins_sender(&self, position: usize) -> bool {
        self.sender_of(position)
            .is_some_and(|sender| sender.position == position as u64)
    }

    /// Removes what the senders say about their users, which must not reach the log.
    pub(crate) fn remove_users(&mut self) {
        if self.senders().is_empty() {
            return;
        }
        let mut builder = self.first(self.len);
        for sender in &mut builder.details.senders {
            sender.grant = None;
            sender.caller = None;
        }
        *self = builder.finish();
    }

    pub(crate) fn contains(&self, mark: StepMark) -> bool {
        (0..self.len).any(|position| self.at(position) == mark)
    }

    pub(crate) fn is_watched(&self, position: usize) -> bool {
        self.has_bit(position, WATCHED)
    }

    /// The number of commands in the step that begins at `position`.
    pub(crate) fn step_len(&self, position: usize) -> usize {
        let rest = (position + 1..).take_while(|next| self.at(*next) == StepMark::Continues);
        1 + rest.count()
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::command::data::wait_queue::Interest;
    use kvd_core::keyspace::Db;

    use super::*;

    fn sender(position: u64) -> Sender {
        Sender {
            position,
            author: Some(7),
            watched: vec![("key".into(), u64::MAX)],
            grant: Some(9),
            caller: Some(Caller {
                user: "secret-user".into(),
                client: "id=1".into(),
            }),
        }
    }

    fn marks() -> StepMarks {
        let mut builder = StepMarksBuilder::default();
        builder.push(StepMark::Begins, true);
        builder.push(StepMark::Continues, false);
        builder.push(StepMark::BeginsBoundedRead, true);
        builder.require(2, StepCondition::NoSupply);
        builder.details.senders = vec![sender(0), sender(2)];
        builder.details.queues.push(Queue {
            db: Db::new(3).unwrap(),
            key: "jobs".into(),
            interest: Interest::Group("workers".into()),
        });
        builder.finish()
    }

    #[test]
    fn details_survive_the_round_trip_and_no_truncation_does() {
        let marks = marks();
        let bytes = Bytes::copy_from_slice(marks.as_bytes());
        let decoded = StepMarks::decode(bytes.clone()).unwrap();
        assert_eq!(decoded, marks);
        assert_eq!(decoded.at(2), StepMark::BeginsBoundedRead);
        assert_eq!(decoded.condition(2), Some(StepCondition::NoSupply));
        assert_eq!(decoded.sender_of(1), Some(&sender(0)));
        assert!(decoded.begins_sender(2) && !decoded.begins_sender(1));
        // The first two marks alone are those of an earlier level.
        for len in 3..bytes.len() {
            assert!(StepMarks::decode(bytes.slice(..len)).is_err(), "{len}");
        }
    }

    #[test]
    fn the_log_gets_no_user_of_a_sender() {
        let mut marks = marks();
        marks.remove_users();
        let logged = StepMarks::decode(Bytes::copy_from_slice(marks.as_bytes())).unwrap();
        let expected = [0, 2].map(|position| Sender {
            grant: None,
            caller: None,
            ..sender(position)
        });
        assert_eq!(logged.senders(), expected);
    }
}
