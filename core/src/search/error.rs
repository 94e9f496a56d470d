//! Why an operation on an index gives no result.

use crate::keyspace::Failure;
use crate::resp::Reply;

#[derive(Debug)]
pub(crate) enum SearchError {
    /// An error reply.
    Refused(Reply),
    Keyspace(Failure),
}

impl From<Reply> for SearchError {
    fn from(reply: Reply) -> Self {
        SearchError::Refused(reply)
    }
}

impl From<Failure> for SearchError {
    fn from(failure: Failure) -> Self {
        SearchError::Keyspace(failure)
    }
}
