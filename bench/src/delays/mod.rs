//! A distant network and a slow disk, on one machine.

mod link;
pub(crate) mod syncs;

use std::time::Duration;

pub(crate) use self::link::Link;

/// What is added to a system's messages and syncs. Clients are not delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delays {
    /// Between any two members.
    pub round_trip: Duration,
    pub sync: Duration,
}

impl Delays {
    /// Three zones of one region.
    pub(crate) const ZONES: Delays = Delays {
        round_trip: Duration::from_millis(1),
        sync: Duration::from_millis(1),
    };

    /// So far apart that CPU time hardly matters.
    pub(crate) const REGIONS: Delays = Delays {
        round_trip: Duration::from_millis(20),
        sync: Duration::from_millis(2),
    };

    /// The least time in which a leader can learn that a follower has synced an entry.
    pub(crate) const fn commit(self) -> Duration {
        self.round_trip.saturating_add(self.sync)
    }

    /// The delays of a single server whose sync takes as long as a commit.
    pub(crate) const fn of_control(self) -> Delays {
        Delays {
            round_trip: Duration::ZERO,
            sync: self.commit(),
        }
    }
}
