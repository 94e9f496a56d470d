//! The records that await a flush. A large proposal is encoded only then, straight into the file.

use std::io::{self, Read, Write};

use bytes::Bytes;
use codeq::Encode as _;
use raft_log::{RaftLogAction, RaftLogRecord};

use super::record::{Callback, Id, Nothing, StoredVote, write_body};
use crate::raft::codec::PAYLOAD_NORMAL;
use crate::raft::types::LogId;

#[derive(Default)]
pub(super) struct PendingRecords {
    pub(super) encoded: Vec<u8>,
    /// Each comes with the length of the encoded records before it.
    large: Vec<(usize, RaftLogRecord<ProposalTypes>)>,
}

impl PendingRecords {
    /// `buffer` must be empty.
    pub(super) fn in_buffer(buffer: Vec<u8>) -> Self {
        PendingRecords {
            encoded: buffer,
            large: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.encoded.is_empty() && self.large.is_empty()
    }

    pub(super) fn has_large(&self) -> bool {
        !self.large.is_empty()
    }

    /// Adds the record of an entry, and returns its length.
    pub(super) fn push_large(&mut self, id: LogId, proposal: Bytes) -> io::Result<usize> {
        let record = |bytes| {
            RaftLogRecord::<ProposalTypes>::Action(RaftLogAction::Append(
                Id(id),
                ProposalBody(bytes),
            ))
        };
        let len = record(Bytes::new()).encode(io::sink())? + proposal.len();
        self.large.push((self.encoded.len(), record(proposal)));
        Ok(len)
    }

    /// Writes all records in order, and returns their length.
    pub(super) fn write_to(&self, out: &mut dyn Write) -> io::Result<usize> {
        let mut start = 0;
        let mut len = self.encoded.len();
        for (end, record) in &self.large {
            out.write_all(&self.encoded[start..*end])?;
            len += record.encode(&mut *out)?;
            start = *end;
        }
        out.write_all(&self.encoded[start..])?;
        Ok(len)
    }
}

/// The log's record types, with a proposal in place of its encoded body.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct ProposalTypes;

impl raft_log::Types for ProposalTypes {
    type LogId = Id;
    type LogPayload = ProposalBody;
    type Vote = StoredVote;
    type Callback = Callback;
    type UserData = Nothing;

    fn log_index(id: &Id) -> u64 {
        id.0.index
    }

    fn payload_size(body: &ProposalBody) -> u64 {
        body.0.len() as u64
    }
}

#[derive(Debug, Clone)]
struct ProposalBody(Bytes);

impl codeq::Encode for ProposalBody {
    fn encode<W: Write>(&self, out: W) -> io::Result<usize> {
        write_body(&[&[PAYLOAD_NORMAL], &self.0], out)
    }
}

impl codeq::Decode for ProposalBody {
    fn decode<R: Read>(_input: R) -> io::Result<Self> {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "a proposal is read as an encoded body",
        ))
    }
}
