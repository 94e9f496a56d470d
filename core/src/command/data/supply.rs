//! What a key holds for the waiters of a queue. Apply ends batches by it, so it is replicated
//! behaviour.

use std::ops::Bound;

use super::wait_queue::{Interest, Queue};
use crate::keyspace::collection::Tree;
use crate::keyspace::types::stream::{Id, Stream};
use crate::keyspace::{Failure, Kind, View};

/// The elements that a queue's waiters would get at one moment. There is at least one.
pub struct Supply<'q> {
    queue: &'q Queue,
    count: u64,
    /// The newest entry of a stream at that moment.
    last: Id,
}

impl<'q> Supply<'q> {
    /// Whether the state alone decides the supply. Otherwise time or a stored reply may serve a waiter.
    pub fn is_known_for(queue: &Queue) -> bool {
        !matches!(queue.interest, Interest::Claim(..) | Interest::StoredReply)
    }

    /// `None` if the key has nothing for the queue.
    pub fn of(queue: &'q Queue, view: &View<'_>) -> Result<Option<Self>, Failure> {
        let (count, last) = count_through(queue, view, Id::MAX)?;
        Ok((count > 0).then_some(Supply { queue, count, last }))
    }

    /// Whether a trim has left all its elements in `view`.
    pub fn is_intact(&self, view: &View<'_>) -> Result<bool, Failure> {
        let (count, _) = count_through(self.queue, view, self.last)?;
        Ok(count >= self.count)
    }
}

/// Counts the elements for `queue`, and in a stream only those up to `last`. Also returns the id of a
/// stream's newest entry.
fn count_through(queue: &Queue, view: &View<'_>, last: Id) -> Result<(u64, Id), Failure> {
    const NOTHING: (u64, Id) = (0, Id::ZERO);
    let kind = match queue.interest {
        Interest::List => Kind::List,
        Interest::SortedSet => Kind::SortedSet,
        Interest::Entries(_) | Interest::Group(_) | Interest::Claim(..) => Kind::Stream,
        Interest::StoredReply => return Ok(NOTHING),
    };
    view.in_database(queue.db, |view| {
        if view.kind(&queue.key)? != Some(kind) {
            return Ok(NOTHING);
        }
        if kind != Kind::Stream {
            let count = view.collection(&queue.key, kind)?.len(Tree::MAIN);
            return Ok((count, Id::ZERO));
        }
        let stream = Stream::open(view, &queue.key)?;
        let passed = match &queue.interest {
            Interest::Entries(id) => Some(*id),
            Interest::Group(name) | Interest::Claim(name, _) => {
                stream.group(name)?.map(|group| group.last_delivered_id)
            }
            _ => None,
        };
        let Some(passed) = passed.filter(|passed| *passed < last) else {
            return Ok(NOTHING);
        };
        let count = stream.count((Bound::Excluded(passed), Bound::Included(last)))?;
        Ok((count, stream.last_entry_id()?))
    })?
}
