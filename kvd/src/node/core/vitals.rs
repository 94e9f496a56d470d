//! What the watchdog has found, and what other members have reported of their disks. It stands
//! outside Raft and the log, so it can be read while either is blocked.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::fitness::Waits;
use crate::metrics::status::Hang;
use crate::raft::NodeId;

/// A member repeats the report of its hang well within this time.
const REPORT_TIME: Duration = Duration::from_secs(4);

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
    fn lock(&self) -> MutexGuard<'_, Findings> {
        self.state.lock().expect("no panic while held")
    }

    pub(in crate::node) fn hang(&self) -> Option<Hang> {
        let state = self.hangs.load(Relaxed).then(|| self.lock())?;
        Some(Hang {
            sidelined: state.sidelined.is_some(),
            ..state.hang.clone()?
        })
    }

    pub(in crate::node) fn sidelined(&self) -> Option<Sidelined> {
        self.hangs.load(Relaxed).then(|| self.lock().sidelined)?
    }

    pub(super) fn waits(&self) -> Waits {
        self.lock().waits
    }

    pub(in crate::node) fn observe(&self, hang: Option<Hang>, waits: Waits) {
        let mut state = self.lock();
        self.hangs.store(hang.is_some(), Relaxed);
        state.hang = hang;
        state.waits = waits;
    }

    pub(super) fn set_sidelined(&self, sidelined: Option<Sidelined>) {
        self.lock().sidelined = sidelined;
    }

    /// Takes another member's report that its disk hangs, or no longer does.
    pub(in crate::node) fn record(&self, member: NodeId, hang: Option<Hang>) {
        let reports = &mut self.lock().reports;
        reports.retain(|id, (_, at)| *id != member && at.elapsed() < REPORT_TIME);
        reports.extend(hang.map(|hang| (member, (hang, Instant::now()))));
    }

    pub(in crate::node) fn hang_of(&self, member: NodeId) -> Option<Hang> {
        let state = self.lock();
        let (hang, at) = state.reports.get(&member)?;
        (at.elapsed() < REPORT_TIME).then(|| hang.clone())
    }
}
