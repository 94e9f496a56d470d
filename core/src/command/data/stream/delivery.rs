//! The part that XREADGROUP, XCLAIM and XAUTOCLAIM share: handing entries to a consumer.

use bytes::Bytes;

use super::group::checked_name;
use super::open_group;
use crate::command::Failure;
use crate::command::args::owned;
use crate::keyspace::collection::Edit;
use crate::keyspace::types::stream::{Consumer, Group, Id, Pending, Stream};
use crate::keyspace::{Txn, View};
use crate::level::Redis;
use crate::resp::Reply;
use crate::result_limit::ResultSize;

/// One attempt by a consumer to get entries of a stream. As since Redis 7.2, it creates the
/// consumer and resets its idle time even if it gets none.
pub(super) struct Delivery<'a> {
    pub(super) stream: Stream<'a>,
    pub(super) group_name: &'a [u8],
    pub(super) group: Group,
    pub(super) consumer_name: Bytes,
    pub(super) now_ms: u64,
    pub(super) redis: Redis,
    /// The number of pending entries written.
    assigned: u64,
}

/// The changes of a [`Delivery`], which no longer borrow the transaction.
pub(super) struct Delivered {
    edit: Edit,
    size: ResultSize,
    created_consumer: bool,
}

impl<'a> Delivery<'a> {
    /// Fails as [`open_group`] does.
    pub(super) fn open(
        view: &View<'a>,
        key: &[u8],
        [group_name, consumer_name]: [&'a [u8]; 2],
        context: &str,
    ) -> Result<Self, Failure> {
        let (stream, group) = open_group(view, key, group_name, context)?;
        Ok(Delivery {
            stream,
            group_name,
            group,
            consumer_name: owned(checked_name(consumer_name)?),
            now_ms: view.now_ms(),
            redis: view.redis(),
            assigned: 0,
        })
    }

    /// The consumer, unless this attempt would create it.
    pub(super) fn consumer(&self) -> Result<Option<Consumer>, Failure> {
        Ok(self.stream.consumer(self.group_name, &self.consumer_name)?)
    }

    /// Checks the size of `count` pending entries, each of which stores both names twice.
    pub(super) fn check_size(&self, count: u64) -> Result<ResultSize, Reply> {
        let names = (self.group_name.len() + self.consumer_name.len()) as u64;
        ResultSize::new(count, count.saturating_mul(2 * names))
    }

    /// The first `count` entries that were released, or delivered before `before_ms`.
    pub(super) fn idle_entries(
        &mut self,
        before_ms: u64,
        count: u64,
    ) -> Result<Vec<Pending>, Failure> {
        let group = self.group_name;
        if !self.stream.has_idle_index(group)? {
            let rows = self.stream.pending_count(group, None, ..)?;
            ResultSize::new(rows, rows * group.len() as u64)?;
            self.stream.build_idle_index(group)?;
        }
        self.check_size(self.stream.idle_count(group, before_ms)?.min(count))?;
        Ok(self.stream.idle_entries(group, before_ms, count)?)
    }

    /// Makes an entry pending for the consumer.
    pub(super) fn assign(
        &mut self,
        id: Id,
        delivered_ms: u64,
        deliveries: u64,
    ) -> Result<(), Failure> {
        self.assigned += 1;
        self.check_size(self.assigned)?;
        let pending = Pending {
            id,
            consumer: self.consumer_name.clone(),
            delivered_ms,
            deliveries,
            release: None,
        };
        Ok(self.stream.put_pending(self.group_name, &pending)?)
    }

    /// `is_reread` says that the consumer had its entries already, which does not make it active.
    pub(super) fn finish(mut self, is_reread: bool) -> Result<Delivered, Failure> {
        let old = self.consumer()?;
        let active_ms = match self.assigned > 0 && !is_reread {
            true => Some(self.now_ms),
            false => old.and_then(|old| old.active_ms),
        };
        let consumer = Consumer {
            seen_ms: self.now_ms,
            active_ms,
        };
        self.stream
            .put_consumer(self.group_name, &self.consumer_name, consumer)?;
        self.stream.put_group(self.group_name, self.group)?;
        Ok(Delivered {
            size: self.check_size(self.assigned)?,
            edit: self.stream.finish(),
            created_consumer: old.is_none(),
        })
    }
}

impl Delivered {
    pub(super) fn save(self, txn: &mut Txn<'_>, key: &[u8]) -> Result<(), Failure> {
        self.size.charge(txn)?;
        let event = self.created_consumer.then_some("xgroup-createconsumer");
        Ok(txn.save(key, self.edit, event.as_slice())?)
    }
}
