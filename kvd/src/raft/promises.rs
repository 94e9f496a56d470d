//! The promises that this node has made to a leader, and that hold back its votes.
//!
//! Every vote passes the log's `save_vote` before it counts: the node's own, a granted one, and one
//! whose request was queued before the promise. So that is the one place where a vote waits.
//! `node::lease` has the proof.
//!
//! A promise is timed by the monotonic clock. If that clock stands still while the machine is
//! suspended, the promise only lasts longer.

use std::sync::Mutex;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::planted;
use tokio::time::Instant;

/// How long a promise binds. It is no setting, so all members agree on it, also across a restart.
/// It must never shrink in a later release, and it is the most that a lease adds to a failover.
pub(crate) const PROMISE_TIME: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(crate) struct Promises(Mutex<PromiseState>);

#[derive(Debug, Default)]
struct PromiseState {
    /// The term that this node may make promises for. Its last vote is on disk, and is of this term.
    open_term: Option<u64>,
    last: Option<Promise>,
    /// The leases of all terms below this one have ended for good.
    ended_below: u64,
}

/// The node casts no vote in a term above `term` before `until`.
#[derive(Debug, Clone, Copy)]
struct Promise {
    term: u64,
    until: Instant,
}

impl Promises {
    /// Promises for `time` to vote in no term above `term`. Returns false if the node cannot.
    pub(crate) fn make(&self, term: u64, time: Duration) -> bool {
        let mut state = self.0.locked();
        if state.open_term != Some(term) || term < state.ended_below {
            return false;
        }
        let until = Instant::now() + time;
        state.last = Some(Promise { term, until });
        true
    }

    /// Allows promises for `term`. The vote for its leader must be on disk, so that a restart
    /// inherits them.
    pub(crate) fn open(&self, term: u64) {
        self.0.locked().open_term = Some(term);
    }

    /// Stops making promises, because the node is about to vote in `term`. Returns the time until
    /// which that vote must wait.
    pub(crate) fn close(&self, term: u64) -> Option<Instant> {
        let mut state = self.0.locked();
        state.open_term = None;
        let last = state.last?;
        let binds = (state.ended_below..term).contains(&last.term);
        (binds && Instant::now() < last.until).then_some(last.until)
    }

    /// Records that no leader of `term` or an earlier one will read under a lease again.
    pub(crate) fn end_leases(&self, term: u64) {
        let mut state = self.0.locked();
        state.ended_below = state.ended_below.max(term.saturating_add(1));
        drop(state);
        if planted!("late_transfer") {
            self.forget();
        }
    }

    /// Breaks the running promise. Only injected bugs call this.
    pub(crate) fn forget(&self) {
        self.0.locked().last = None;
    }

    pub(crate) fn have_leases_ended(&self, term: u64) -> bool {
        term < self.0.locked().ended_below
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn promised(term: u64) -> Promises {
        let promises = Promises::default();
        promises.open(term);
        assert!(promises.make(term, PROMISE_TIME));
        promises
    }

    #[tokio::test(start_paused = true)]
    async fn a_promise_holds_back_votes_of_later_terms_for_its_time() {
        let until = Instant::now() + PROMISE_TIME;
        let promises = promised(4);
        assert_eq!(promises.close(4), None);
        assert_eq!(promises.close(5), Some(until));
        assert_eq!(promises.close(6), Some(until));
        advance(PROMISE_TIME).await;
        assert_eq!(promises.close(6), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_promises_only_in_the_term_of_its_stored_vote() {
        let promises = Promises::default();
        assert!(!promises.make(4, PROMISE_TIME));
        promises.open(4);
        assert!(!promises.make(3, PROMISE_TIME));
        assert!(!promises.make(5, PROMISE_TIME));
        assert_eq!(promises.close(5), None, "it has promised nothing");
        assert!(!promises.make(4, PROMISE_TIME), "its vote is under way");
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_ends_the_promises_of_its_own_term_only() {
        let promises = promised(4);
        promises.end_leases(4);
        assert!(!promises.make(4, PROMISE_TIME), "a late request");
        assert_eq!(promises.close(5), None);

        let promises = promised(5);
        promises.end_leases(4);
        assert!(promises.close(6).is_some());
        assert!(promises.have_leases_ended(4) && !promises.have_leases_ended(5));
    }
}
