//! Log retention during snapshot transfers. If the entries after a snapshot were purged meanwhile,
//! it would be stale on arrival, and so would the next.
//!
//! A hold starts with the transfer. It ends when the transfer fails or the member has caught up: it
//! has everything the log held on arrival, and lags little. Holds are also bounded in time and log
//! size.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use crate::raft::types::NodeId;

/// The longest hold for one member, so that a member that dies right after its snapshot does not
/// block purging for long.
pub const HELD_TIME_MAX: Duration = Duration::from_secs(600);

/// While held, the log may grow by this multiple of `--max-log-bytes`. Startup reads the whole log,
/// so this also bounds what a hold adds to the startup time.
pub const HELD_LOGS_MAX: u64 = 16;

struct Held {
    /// Entries after this one stay.
    from: u64,
    since: Instant,
    /// Distinguishes this transfer from a later one to the same member.
    number: u64,
    sending: Sending,
}

enum Sending {
    /// The snapshot is being sent.
    Lasts,
    /// It has arrived, and the member catches up after it.
    Arrived,
    /// The same, and this was the log's last entry then. A small lag in entries is not enough,
    /// because the entries may be large.
    ArrivedAt(u64),
}

#[derive(Default)]
struct Table {
    members: BTreeMap<NodeId, Held>,
    begun: u64,
}

/// All holds, by member.
#[derive(Clone, Default)]
pub(super) struct Holds(Arc<Mutex<Table>>);

impl Holds {
    /// Keeps the entries after `from` for `member`, which is about to be sent a snapshot that ends
    /// there.
    pub(super) fn begin(&self, member: NodeId, from: u64) -> Hold {
        let mut table = self.0.locked();
        table.begun += 1;
        let number = table.begun;
        let held = Held {
            from,
            since: Instant::now(),
            number,
            sending: Sending::Lasts,
        };
        table.members.insert(member, held);
        Hold {
            of: Some((self.clone(), member, number)),
        }
    }

    /// The last entry that may be purged, where something is held. `matched` gives a member's match
    /// index and `last` is the log's last index; a member that lags by more than `far` entries has
    /// not caught up.
    pub(super) fn limit(
        &self,
        matched: &BTreeMap<NodeId, u64>,
        last: u64,
        far: u64,
    ) -> Option<u64> {
        let mut table = self.0.locked();
        table.members.retain(|member, held| {
            // A removed member needs no entries.
            let Some(matched) = matched.get(member) else {
                return false;
            };
            held.from = held.from.max(*matched);
            if matches!(held.sending, Sending::Arrived) {
                held.sending = Sending::ArrivedAt(last);
            }
            let level = match held.sending {
                Sending::ArrivedAt(then) => *matched >= then && matched + far >= last,
                Sending::Lasts | Sending::Arrived => false,
            };
            held.since.elapsed() < HELD_TIME_MAX && !level
        });
        table.members.values().map(|held| held.from).min()
    }

    /// Drops all holds; the members will need another snapshot.
    pub(super) fn give_up(&self) {
        self.0.locked().members.clear();
    }

    fn arrived(&self, member: NodeId, number: u64) {
        let mut table = self.0.locked();
        if let Some(held) = table.members.get_mut(&member)
            && held.number == number
        {
            held.sending = Sending::Arrived;
        }
    }

    fn end(&self, member: NodeId, number: u64) {
        let mut table = self.0.locked();
        if table
            .members
            .get(&member)
            .is_some_and(|held| held.number == number)
        {
            table.members.remove(&member);
        }
    }
}

/// Retains the log after a snapshot while this exists, and longer if the snapshot was delivered.
#[must_use = "the hold is released when dropped"]
pub struct Hold {
    of: Option<(Holds, NodeId, u64)>,
}

impl Hold {
    /// Holds nothing.
    pub fn nothing() -> Self {
        Hold { of: None }
    }

    /// The snapshot has arrived: what is after it stays until the member has caught up.
    pub fn arrived(mut self) {
        if let Some((holds, member, number)) = self.of.take() {
            holds.arrived(member, number);
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some((holds, member, number)) = self.of.take() {
            holds.end(member, number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAR: u64 = 1000;

    fn at(members: &[(NodeId, u64)]) -> BTreeMap<NodeId, u64> {
        members.iter().copied().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_retained_until_a_snapshot_receiver_catches_up() {
        let holds = Holds::default();
        let limit = |matched, last| holds.limit(&at(&[(1, last), (2, matched)]), last, FAR);
        assert_eq!(limit(0, 2000), None);
        let hold = holds.begin(2, 500);
        assert_eq!(limit(0, 2000), Some(500));
        hold.arrived();
        assert_eq!(limit(0, 2000), Some(500));
        // Entries that the member has received are no longer needed.
        assert_eq!(limit(700, 2000), Some(700));
        assert_eq!(
            limit(2000, 3001),
            Some(2000),
            "the member still lags too far"
        );
        assert_eq!(limit(2001, 3001), None);
        assert_eq!(limit(600, 2000), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_tail_is_retained_until_the_receiver_has_it() {
        let holds = Holds::default();
        let limit = |matched, last| holds.limit(&at(&[(2, matched)]), last, FAR);
        holds.begin(2, 50).arrived();
        assert_eq!(
            limit(0, 60),
            Some(50),
            "the leader has not seen the member's progress yet"
        );
        assert_eq!(limit(50, 62), Some(50));
        assert_eq!(limit(59, 62), Some(59));
        assert_eq!(limit(60, 62), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_transfer_releases_only_its_own_hold() {
        let holds = Holds::default();
        let members = at(&[(2, 0)]);
        let first = holds.begin(2, 500);
        let second = holds.begin(2, 600);
        drop(first);
        assert_eq!(holds.limit(&members, 2000, FAR), Some(600));
        drop(second);
        assert_eq!(holds.limit(&members, 2000, FAR), None);
    }

    #[tokio::test(start_paused = true)]
    async fn holds_end_on_timeout_removal_or_request() {
        let holds = Holds::default();
        let members = at(&[(2, 0), (3, 0)]);
        let (slow, gone) = (holds.begin(2, 500), holds.begin(4, 10));
        let limit = || holds.limit(&members, 2000, FAR);
        assert_eq!(limit(), Some(500), "4 is not a member");
        tokio::time::advance(HELD_TIME_MAX).await;
        assert_eq!(limit(), None);
        let third = holds.begin(3, 500);
        holds.give_up();
        assert_eq!(limit(), None);
        drop((slow, gone, third));
    }
}
