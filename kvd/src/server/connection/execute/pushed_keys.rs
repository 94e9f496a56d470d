//! Ends a proposal before a step that could find a job which belongs to a blocked worker.
//!
//! As in Redis, the worker comes before the pusher's next command. But its attempt follows the whole
//! proposal, so that command has to wait for the next one.

use std::collections::BTreeMap;

use derive_new::new;
use kvd_core::command::data::wait_queue::{ExpectedElements, Interest};
use kvd_core::command::unwrapped;
use kvd_core::keyspace::Db;

use crate::push::AwaitedKeys;
use crate::server::connection::batch::BatchStep;

/// The keys that the steps of one proposal push to, and that clients of this node wait to pop from.
#[derive(new)]
pub(super) struct PushedKeys<'a> {
    awaited: &'a AwaitedKeys,
    /// An earlier proposal of the batch has ended for a worker.
    has_yielded: bool,
    /// The position of each key's last push.
    #[new(default)]
    pushed_at: BTreeMap<(Db, Vec<u8>), usize>,
    /// The position from which all steps are plain commands.
    #[new(default)]
    plain_from: usize,
}

impl PushedKeys<'_> {
    /// Records the next step, and returns whether it may join the proposal.
    ///
    /// A further push always joins. Among plain commands only the first read of a batch waits.
    /// Otherwise callers that follow each push with LTRIM or LLEN would need a commit each.
    pub(super) fn admits(&mut self, position: usize, step: &BatchStep) -> bool {
        if !matches!(step, BatchStep::Command(request) if !request.is_costly_read()) {
            self.plain_from = position + 1;
        }
        let mut used = Vec::new();
        for request in step.commands() {
            let args = request.args.slices();
            let (spec, args) = unwrapped(request.spec, &args);
            let pushes = spec.is_write() && ExpectedElements::of(spec, args).count > 0;
            for key in spec.keys_of(args) {
                if pushes && self.has_worker(request.db, key) {
                    self.pushed_at.insert((request.db, key.to_vec()), position);
                } else if !self.pushed_at.is_empty() {
                    used.push((request.db, key.to_vec()));
                }
            }
        }
        used.iter()
            .filter_map(|key| self.pushed_at.get(key))
            .all(|&push| {
                push == position || push >= self.plain_from && (step.writes() || self.has_yielded)
            })
    }

    /// A stream's reader does not count, because it leaves the entries in place.
    fn has_worker(&self, db: Db, key: &[u8]) -> bool {
        let queues = self.awaited.queues_of(db, key);
        queues
            .iter()
            .any(|queue| matches!(queue.interest, Interest::List | Interest::SortedSet))
    }
}
