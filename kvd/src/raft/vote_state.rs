//! A node's vote and commit state, without the lag of openraft's metrics.
//!
//! A vote is recorded before it is persisted, so before it can be counted. A commit is recorded
//! before it is sent to a peer or applied, so before any reply depends on it. The read barrier can
//! therefore tell, without the Raft task, whether this node may have helped elect a later leader,
//! and which index a read must wait for.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::planted;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::promises::Promises;
use super::types::{LogId, Vote};

/// A node's latest vote and commit state.
#[derive(Debug, Default)]
pub struct Standing {
    term: AtomicU64,
    /// This node sends no entries as the leader of a term below this one.
    abdicated_below: AtomicU64,
    committed: Mutex<Option<LogId>>,
    /// When a commit or a round of the read barrier last showed that a majority answers.
    majority_seen_at: Mutex<Option<Instant>>,
    wanted: watch::Sender<()>,
    restraint: Mutex<Restraint>,
    promises: Promises,
}

/// Enough to apply a short entry and to plan the pops that it allows.
const RECENT_MAJORITY: Duration = Duration::from_millis(20);

/// The longest that a node stays out of new elections after a wait for its disk.
const RESTRAINT_MAX: Duration = Duration::from_secs(2);

/// What keeps a node out of new elections.
#[derive(Debug, Default)]
struct Restraint {
    disk_waits: usize,
    until: Option<Instant>,
    is_sidelined: bool,
    handovers: usize,
}

impl Restraint {
    fn extend_to(&mut self, until: Instant) {
        self.until = self.until.max(Some(until));
    }
}

/// Raft waits for the disk until this is dropped.
pub(crate) struct DiskWait<'a>(&'a Standing, Instant);

impl Drop for DiskWait<'_> {
    fn drop(&mut self) {
        let (mut restraint, now) = (self.0.restraint.locked(), Instant::now());
        let until = now + (2 * (now - self.1)).min(RESTRAINT_MAX);
        restraint.disk_waits -= 1;
        restraint.extend_to(until);
    }
}

/// The node does not campaign until this is dropped.
pub(crate) struct Handover<'a>(&'a Standing);

impl Drop for Handover<'_> {
    fn drop(&mut self) {
        self.0.restraint.locked().handovers -= 1;
    }
}

impl Standing {
    /// The state of a node whose stored vote has this term.
    pub fn new(term: u64) -> Self {
        Standing {
            term: AtomicU64::new(term),
            ..Standing::default()
        }
    }

    /// Records that the node is about to vote or follow a leader in this term.
    pub fn note_term(&self, term: u64) {
        self.term.fetch_max(term, SeqCst);
    }

    /// The highest term in which the node voted or followed a leader.
    pub fn term(&self) -> u64 {
        self.term.load(SeqCst)
    }

    /// Whether this node has neither voted in a term above `term` nor followed a leader of one.
    pub fn stands_by(&self, term: u64) -> bool {
        self.term() <= term || planted!("unheld_barrier")
    }

    pub(crate) fn promises(&self) -> &Promises {
        &self.promises
    }

    /// Waits until no promise holds `vote` back. The node makes no further promise meanwhile.
    pub(crate) async fn keep_promises(&self, vote: &Vote) {
        let term = vote.leader_id.term;
        if vote.committed {
            // The election is over, so the leases of earlier terms are too.
            self.promises.end_leases(term.saturating_sub(1));
        }
        if let Some(until) = self.promises.close(term)
            && !(planted!("sidelined_promise") && self.restraint.locked().is_sidelined)
        {
            // Others must not cut the election short meanwhile, as with a slow disk.
            self.restraint.locked().extend_to(until);
            sleep_until(until).await;
        }
    }

    /// Records that entries up to `id` are committed.
    pub fn note_committed(&self, id: LogId) {
        let mut committed = self.committed.locked();
        if *committed < Some(id) {
            *committed = Some(id);
            self.note_majority();
        }
    }

    /// Records that a majority has just answered the leader.
    pub(crate) fn note_majority(&self) {
        *self.majority_seen_at.locked() = Some(Instant::now());
    }

    /// Whether this node has learnt of such an answer a moment ago.
    pub(crate) fn has_recent_majority(&self) -> bool {
        let seen_at = *self.majority_seen_at.locked();
        seen_at.is_some_and(|at| at.elapsed() <= RECENT_MAJORITY)
    }

    /// Requests that the commit index be sent to the peers without delay.
    pub fn want_news(&self) {
        self.wanted.send_replace(());
    }

    /// Changes on each such request.
    pub fn news_wanted(&self) -> watch::Receiver<()> {
        self.wanted.subscribe()
    }

    /// The last entry that was recorded as committed since the start.
    pub(crate) fn committed(&self) -> Option<LogId> {
        *self.committed.locked()
    }

    /// The last committed entry, if it is of `term`. It then covers all commits of earlier leaders.
    pub fn committed_in(&self, term: u64) -> Option<LogId> {
        let committed = *self.committed.locked();
        committed.filter(|id| id.leader_id.term == term)
    }

    /// Records that Raft handles no message until the disk has answered.
    pub(crate) fn wait_for_disk(&self) -> DiskWait<'_> {
        self.restraint.locked().disk_waits += 1;
        DiskWait(self, Instant::now())
    }

    /// Whether Raft waits for the disk or for a promise to end, or has just waited for the disk. A
    /// timeout then says nothing about the leader or the running election, so the node neither asks
    /// for pre-votes nor grants them.
    pub(crate) fn is_held_by_disk(&self) -> bool {
        let restraint = self.restraint.locked();
        restraint.disk_waits > 0 || restraint.until.is_some_and(|until| Instant::now() < until)
    }

    /// A sidelined node votes, but does not try to lead.
    pub(crate) fn set_sidelined(&self, is_sidelined: bool) {
        self.restraint.locked().is_sidelined = is_sidelined;
    }

    /// Records that this leader waits for its successor. openraft lets a transfer expire after an
    /// election timeout, and the leader would then compete with a successor that is still syncing.
    pub(crate) fn begin_handover(&self) -> Handover<'_> {
        self.restraint.locked().handovers += 1;
        Handover(self)
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.restraint.locked().handovers > 0
    }

    /// Ends replication for a term whose transfer has begun. Raft never resumes such a term.
    pub(crate) fn abdicate(&self, term: u64) {
        self.abdicated_below.fetch_max(term + 1, SeqCst);
    }

    pub(crate) fn has_abdicated(&self, term: u64) -> bool {
        term < self.abdicated_below.load(SeqCst)
    }

    pub(crate) fn may_campaign(&self) -> bool {
        if self.is_held_by_disk() {
            return false;
        }
        let restraint = self.restraint.locked();
        !restraint.is_sidelined && restraint.handovers == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;
    use crate::raft::promises::PROMISE_TIME;

    #[test]
    fn a_term_is_current_until_a_vote_in_a_higher_term() {
        let standing = Standing::new(3);
        assert!(!standing.stands_by(2));
        assert!(standing.stands_by(3) && standing.stands_by(4));
        standing.note_term(5);
        standing.note_term(4);
        assert!(!standing.stands_by(4) && standing.stands_by(5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_promise_keeps_the_node_out_of_elections_no_longer_than_it_runs() {
        let standing = Standing::new(4);
        standing.promises().open(4);
        assert!(standing.promises().make(4, PROMISE_TIME));
        let began = Instant::now();
        let vote = Vote::new(5, 1);
        let meanwhile = async {
            tokio::time::sleep(PROMISE_TIME / 2).await;
            assert!(!standing.may_campaign());
        };
        tokio::join!(standing.keep_promises(&vote), meanwhile);
        assert_eq!(began.elapsed(), PROMISE_TIME);
        assert!(standing.may_campaign());
    }

    #[test]
    fn a_commit_index_serves_reads_only_in_its_own_term() {
        let standing = Standing::default();
        assert_eq!(standing.committed_in(2), None);
        standing.note_committed(log_id(2, 7));
        standing.note_committed(log_id(2, 6));
        assert_eq!(standing.committed_in(2), Some(log_id(2, 7)));
        assert_eq!(
            standing.committed_in(3),
            None,
            "term 3 has not committed an entry yet"
        );
        standing.note_committed(log_id(3, 9));
        assert_eq!(standing.committed_in(3), Some(log_id(3, 9)));
        assert_eq!(standing.committed_in(2), None);
    }
}
