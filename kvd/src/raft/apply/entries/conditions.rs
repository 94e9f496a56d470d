//! Decides the conditions of steps. A queue is given by its number among those of the batch.

use kvd_core::command;
use kvd_core::command::data::supply::Supply;
use kvd_core::command::data::wait_queue::{Queue, is_trim};
use kvd_core::keyspace::{Failure, Txn};

/// The first queue that has something for its waiters.
pub(super) fn first_supplied(queues: &[Queue], txn: &Txn<'_>) -> Result<Option<usize>, Failure> {
    for (number, queue) in queues.iter().enumerate() {
        if Supply::of(queue, &txn.view())?.is_some() {
            return Ok(Some(number));
        }
    }
    Ok(None)
}

/// What the queues of a trim's key have before it.
pub(super) struct Endangered<'q>(Vec<(usize, Supply<'q>)>);

impl<'q> Endangered<'q> {
    /// It is empty unless `request` is a trim.
    pub(super) fn by(
        request: &[&[u8]],
        queues: &'q [Queue],
        txn: &Txn<'_>,
    ) -> Result<Self, Failure> {
        let mut supplies = Vec::new();
        if let Ok(spec) = command::lookup(request)
            && let (spec, args) = command::unwrapped(spec, request)
            && is_trim(spec, args)
        {
            for (number, queue) in queues.iter().enumerate() {
                if spec.keys_of(args).any(|key| key == queue.key)
                    && let Some(supply) = Supply::of(queue, &txn.view())?
                {
                    supplies.push((number, supply));
                }
            }
        }
        Ok(Endangered(supplies))
    }

    /// The first queue from which the trim has removed something.
    pub(super) fn first_trimmed(&self, txn: &Txn<'_>) -> Result<Option<usize>, Failure> {
        for (number, supply) in &self.0 {
            if !supply.is_intact(&txn.view())? {
                return Ok(Some(*number));
            }
        }
        Ok(None)
    }
}
