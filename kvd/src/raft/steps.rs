//! The steps of a command batch: the units that apply executes whole or not at all.

use bytes::Bytes;

use super::codec::Malformed;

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

/// Added to the mark of the step that the watched keys belong to.
const WATCHED: u8 = 128;

/// A mark for each command of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StepMarks(Bytes);

impl StepMarks {
    /// `watched_at` is the position at which the step with the watched keys begins.
    pub(crate) fn new(marks: &[StepMark], watched_at: Option<usize>) -> Self {
        let mut bytes: Vec<u8> = marks.iter().map(|mark| *mark as u8).collect();
        if let Some(position) = watched_at {
            bytes[position] |= WATCHED;
        }
        StepMarks(bytes.into())
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        if bytes
            .iter()
            .any(|mark| usize::from(mark & !WATCHED) >= ALL.len())
        {
            return Err(Malformed("command batch: unknown step"));
        }
        Ok(StepMarks(bytes))
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The mark of the command at `position`. A command without one is a step of its own.
    #[inline]
    pub(crate) fn at(&self, position: usize) -> StepMark {
        let mark = self.0.get(position);
        mark.map_or(StepMark::Begins, |mark| ALL[usize::from(mark & !WATCHED)])
    }

    pub(crate) fn contains(&self, mark: StepMark) -> bool {
        (0..self.0.len()).any(|position| self.at(position) == mark)
    }

    pub(crate) fn is_watched(&self, position: usize) -> bool {
        self.0.get(position).is_some_and(|mark| mark & WATCHED != 0)
    }

    /// The number of commands in the step that begins at `position`.
    pub(crate) fn step_len(&self, position: usize) -> usize {
        let rest = (position + 1..).take_while(|next| self.at(*next) == StepMark::Continues);
        1 + rest.count()
    }
}
