//! What the watchdog has found, and what other members have reported of their disks. It stands
//! outside Raft and the log, so it can be read while either is blocked.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use crate::metrics::status::Hang;
use crate::node::judge::report::Waits;
use crate::raft::NodeId;

/// A member repeats the report of its hang well within this time.
const REPORT_TIME: Duration = Duration::from_secs(4);

/// After a member has handed over for a fault, its priority does not count for this long. The time
/// grows fourfold with each repetition within the memory.
const PROBATION_MIN: Duration = Duration::from_secs(10);
const PROBATION_MAX: Duration = Duration::from_secs(640);
const PROBATION_MEMORY: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(in crate::node) struct Vitals {
    /// Spares commands the lock while the disk works.
    hangs: AtomicBool,
    state: Mutex<Findings>,
}

#[derive(Default)]
struct Findings {
    hang: Option<Hang>,
    waits: Waits,
    sidelined: Option<Sidelined>,
    /// The start and length of the last probation.
    probation: Option<(Instant, Duration)>,
    reports: BTreeMap<NodeId, (Hang, Instant)>,
}

/// A member whose disk hangs is sidelined while the other voters can do without it. It then does not
/// lead, and sends its clients away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) struct Sidelined {
    /// The term and id of the member that says it leads. This node's Raft may not learn them.
    pub(in crate::node) leader: Option<(u64, NodeId)>,
}

impl Vitals {
    pub(in crate::node) fn hang(&self) -> Option<Hang> {
        let state = self.hangs.load(Relaxed).then(|| self.state.locked())?;
        Some(Hang {
            sidelined: state.sidelined.is_some(),
            ..state.hang.clone()?
        })
    }

    pub(in crate::node) fn sidelined(&self) -> Option<Sidelined> {
        self.hangs
            .load(Relaxed)
            .then(|| self.state.locked().sidelined)?
    }

    pub(in crate::node) fn waits(&self) -> Waits {
        self.state.locked().waits
    }

    pub(in crate::node) fn observe(&self, hang: Option<Hang>, waits: Waits) {
        let mut state = self.state.locked();
        self.hangs.store(hang.is_some(), Relaxed);
        state.hang = hang;
        state.waits = waits;
    }

    pub(super) fn set_sidelined(&self, sidelined: Option<Sidelined>) {
        self.state.locked().sidelined = sidelined;
    }

    /// Records that this member hands leadership over because of a fault.
    pub(in crate::node) fn begin_probation(&self) {
        let probation = &mut self.state.locked().probation;
        let last = probation.filter(|(began, _)| began.elapsed() < PROBATION_MEMORY);
        let time = last.map_or(PROBATION_MIN, |(_, time)| (4 * time).min(PROBATION_MAX));
        *probation = Some((Instant::now(), time));
    }

    pub(super) fn is_on_probation(&self) -> bool {
        self.state
            .locked()
            .probation
            .is_some_and(|(began, time)| began.elapsed() < time)
    }

    /// Takes another member's report that its disk hangs, or no longer does.
    pub(in crate::node) fn record(&self, member: NodeId, hang: Option<Hang>) {
        let reports = &mut self.state.locked().reports;
        reports.retain(|id, (_, at)| *id != member && at.elapsed() < REPORT_TIME);
        reports.extend(hang.map(|hang| (member, (hang, Instant::now()))));
    }

    pub(in crate::node) fn hang_of(&self, member: NodeId) -> Option<Hang> {
        let state = self.state.locked();
        let (hang, at) = state.reports.get(&member)?;
        (at.elapsed() < REPORT_TIME).then(|| hang.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_fails_again_gets_a_longer_probation() {
        let vitals = Vitals::default();
        for (seconds, calm) in [(10, 1), (40, 1), (160, 1), (640, 1), (640, 3600), (10, 1)] {
            vitals.begin_probation();
            advance(Duration::from_secs(seconds - 1)).await;
            assert!(vitals.is_on_probation());
            advance(Duration::from_secs(calm)).await;
            assert!(!vitals.is_on_probation());
        }
    }
}
