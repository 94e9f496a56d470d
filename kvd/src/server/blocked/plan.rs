//! Decides which waiters a view can serve.
//!
//! It merges the signalled queues by ticket, and leaves each as soon as its key has nothing more. The
//! work therefore depends on the waiters that are served, and not on those that remain.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvd_core::command::Failure;
use kvd_core::command::data::blocking::{Step, Supplies};
use kvd_core::command::data::wait_queue::Queue;
use kvd_core::keyspace::{Ownership, Verdict};

use super::Waiter;
use crate::node::Reading;
use crate::push::Queued;

/// The oldest waiter of each queue that has not been looked at, with the queue's position among its own.
#[derive(Default)]
pub(super) struct Heads(BTreeMap<(u64, Queue), (usize, Arc<Waiter>)>);

impl Heads {
    pub(super) fn push(&mut self, queue: Queue, head: Option<(Queued, Arc<Waiter>)>) {
        if let Some((Queued { ticket, position }, waiter)) = head {
            self.0.insert((ticket, queue), (position, waiter));
        }
    }

    /// The steps of the waiters that may be served, oldest first. `next_in` finds the waiter that
    /// follows a ticket in a queue. A waiter whose slot has left gets no step.
    pub(super) fn plan(
        mut self,
        reading: &Reading,
        ownership: Option<&Ownership>,
        supplies: &mut Supplies,
        mut next_in: impl FnMut(&Queue, u64) -> Option<(Queued, Arc<Waiter>)>,
    ) -> Vec<(Arc<Waiter>, Option<Result<Step, Failure>>)> {
        let (mut steps, mut planned) = (Vec::new(), None);
        while let Some(((ticket, queue), (position, waiter))) = self.0.pop_first() {
            if planned != Some(ticket) {
                let verdict = match ownership {
                    Some(ownership) => waiter.slot.map(|slot| ownership.verdict(slot)),
                    None => Some(Verdict::Serve),
                };
                let step = match reading.database(waiter.db) {
                    // The end of the move signals every queue.
                    _ if verdict == Some(Verdict::Hold) => continue,
                    _ if verdict != Some(Verdict::Serve) => None,
                    Ok(view) if waiter.command.finds_nothing(position, &view, supplies) => {
                        continue;
                    }
                    Ok(view) => Some(waiter.command.next_step(&view, supplies)),
                    Err(failure) => Some(Err(failure.into())),
                };
                steps.push((waiter, step));
                planned = Some(ticket);
            }
            let head = next_in(&queue, ticket);
            self.push(queue, head);
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::command;
    use kvd_core::command::Call;
    use kvd_core::command::data::blocking::Blocking;
    use kvd_core::keyspace::{Db, Limits, Txn};
    use kvd_core::storage::{Mark, MemoryEngine, Store};

    use super::*;
    use crate::push::AwaitedKeys;

    fn words(request: &str) -> Vec<&[u8]> {
        request.split(' ').map(str::as_bytes).collect()
    }

    /// Blocks the requests in order and applies the writes, which signal the keys `a` and `b`. Returns
    /// the requests that get a step, and how many waiters were looked at.
    fn served(requests: &[&str], writes: &[&str]) -> (Vec<usize>, usize) {
        let (awaited, mut waiters) = (AwaitedKeys::default(), Vec::new());
        for request in requests {
            let args = words(request);
            let command = Blocking::of(command::lookup(&args).unwrap(), &args).unwrap();
            let since = awaited.register(&command.awaited_keys(Db::FIRST));
            let waiter = Arc::new(Waiter::new(
                command,
                None,
                Db::FIRST,
                None,
                Box::new(|| Ok(None)),
            ));
            awaited.enqueue(waiters.len() as u64 + 1, waiter.queues(), since);
            waiters.push(waiter);
        }
        let store = Store::new(Arc::new(MemoryEngine::new()));
        let base = store.read().unwrap();
        let mut txn = Txn::new(&base, 1, 1, 0, Limits::default()).unwrap();
        for args in writes.iter().map(|write| words(write)) {
            let spec = command::lookup(&args).unwrap();
            let reply = command::run_write(spec, &Call::new(&args, 0), &mut txn).unwrap();
            assert!(!reply.is_error(), "{reply:?}");
        }
        let mark = Mark {
            index: 1,
            ..Mark::default()
        };
        store.write(txn.finish().layer, &mark).unwrap();
        awaited.signal([(Db::FIRST, "a"), (Db::FIRST, "b")]);

        let (mut heads, mut visits) = (Heads::default(), 0);
        let mut next_in = |queue: &Queue, after| {
            visits += 1;
            let queued = awaited.next_in(queue, after)?;
            Some((queued, waiters[queued.ticket as usize - 1].clone()))
        };
        for queue in awaited.take_signalled() {
            let head = next_in(&queue, 0);
            heads.push(queue, head);
        }
        let steps = heads.plan(
            &Reading::new(store.read().unwrap(), 1, 1),
            None,
            &mut Supplies::default(),
            next_in,
        );
        let number = |(waiter, step): (Arc<Waiter>, Option<Result<Step, Failure>>)| {
            assert!(!matches!(step, None | Some(Ok(Step::Wait))));
            waiters.iter().position(|w| Arc::ptr_eq(w, &waiter))
        };
        (steps.into_iter().filter_map(number).collect(), visits)
    }

    #[test]
    fn work_does_not_grow_with_the_waiters_that_remain() {
        let groups = [
            "XGROUP CREATE a g $ MKSTREAM",
            "XGROUP CREATE b g $ MKSTREAM",
            "XGROUP CREATECONSUMER a g c",
            "XGROUP CREATECONSUMER b g c",
            "XADD b 1 f v",
        ];
        let once = format!("ONCE {:032} 1 BLPOP a b 0", 0);
        for (request, writes, count) in [
            ("BRPOP a b 0", &["LPUSH b x"][..], 1),
            (&once, &["LPUSH b x"], 1),
            ("BLMOVE a c LEFT LEFT 0", &["LPUSH a x y"], 2),
            ("BLMPOP 0 2 a b LEFT COUNT 2", &["LPUSH b x y z"], 2),
            ("BZPOPMIN a b 0", &["ZADD a 1 x", "LPUSH b x"], 1),
            ("BZMPOP 0 2 a b MIN", &["ZADD a 1 x", "ZADD b 1 x"], 2),
            ("XREAD BLOCK 0 STREAMS a b 5-0 5-0", &["XADD a 5 f v"], 0),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS a b > >", &groups, 1),
        ] {
            let few = served(&[request; 5], writes);
            assert_eq!(few.0, Vec::from_iter(0..count), "{request}");
            assert_eq!(served(&[request; 500], writes), few, "{request}");
        }
    }

    #[test]
    fn waiters_of_several_keys_and_types_are_served_oldest_first() {
        let requests = [
            "BZPOPMIN a 0",
            "BLPOP a b 0",
            "XREAD BLOCK 0 STREAMS a 0-0",
            "BLPOP a 0",
            "BLPOP a b 0",
            "BLPOP b 0",
        ];
        assert_eq!(served(&requests, &["LPUSH a x", "LPUSH b x"]).0, [1, 4]);
        let readers =
            ["9-0", "1-0", "2-0", "0-0"].map(|id| format!("XREAD BLOCK 0 STREAMS a {id}"));
        let readers = readers.each_ref().map(String::as_str);
        assert_eq!(served(&readers, &["XADD a 2 f v"]).0, [1, 3]);
    }
}
