//! Sidelines a member whose disk hangs, and reports the hang to the others.
//!
//! A member is sidelined only if the other voters are a majority whose disks do much better. So a sole
//! voter keeps its clients, and disks that hang together keep their leader.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::hangs::Wait;
use crate::env::Watched as _;
use crate::node::core::Core;
use crate::node::core::vitals::Sidelined;
use crate::node::judge::{is_slower, judge};
use crate::node::messages::Request;
use crate::raft::transport::RequestClient;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// By then the others know of this hang, and of those that began with it.
const REPORTED_AFTER: Duration = Duration::from_millis(1500);

pub(super) struct Sideliner<'a> {
    pub(super) core: &'a Core,
    pub(super) peers: &'a RequestClient,
    /// The present hang, and its duration.
    pub(super) hang: watch::Receiver<Option<(Wait, Duration)>>,
}

impl Sideliner<'_> {
    pub(super) async fn run(mut self) {
        while self.hang.wait_for(Option::is_some).await.is_ok() {
            let mut hang = self.hang.clone();
            tokio::select! {
                biased;
                _ = hang.wait_for(Option::is_none) => {}
                () = self.during_hang() => {}
            }
            self.core.set_sidelined(None);
            self.report().await;
        }
    }

    async fn during_hang(&self) {
        let core = self.core;
        let began = Instant::now();
        let mut was_needed = false;
        while let Some((wait, lasted)) = self.hang.current() {
            // An older report may not show a hang that began together with this one.
            let age_max = (began.elapsed() + POLL_INTERVAL).min(core.report_lifetime());
            let reports: BTreeMap<_, _> = core
                .voters()
                .into_iter()
                .filter_map(|id| Some((id, core.board.report_of(id, age_max)?.fitness)))
                .collect();
            let does_better = |id| {
                reports.get(&id).is_some_and(|other| {
                    is_slower(lasted.as_millis() as u64, wait.ms_in(&other.waits))
                })
            };
            // The majority may have members that this node cannot reach.
            let is_vouched = began.elapsed() >= REPORTED_AFTER
                && reports
                    .iter()
                    .any(|(id, other)| other.has_majority && does_better(*id));
            let is_needed = !core.is_majority(does_better) && !is_vouched;
            if wait.blocks() && !is_needed {
                if was_needed {
                    // Disks that hang together often recover together, and the others may only have
                    // noticed it first. The end of this node's hang cancels this function.
                    sleep(POLL_INTERVAL).await;
                }
                let leaders = reports
                    .iter()
                    .filter_map(|(id, other)| Some((other.leads?, *id)));
                core.set_sidelined(Some(Sidelined {
                    leader: leaders.max(),
                }));
                // A leader should not wait for the next sample to hand over.
                core.board.publish(judge(&core.evidence()));
            } else {
                core.set_sidelined(None);
            }
            was_needed = is_needed;
            self.report().await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reaches members of release 0.5.0, and those that cannot answer the exchange of reports.
    async fn report(&self) {
        let core = self.core;
        let members = core.members();
        let request = Request::Hang(core.vitals.hang()).encode();
        // An earlier release would log a warning for each report.
        let is_earlier = |id| {
            core.board
                .report_of(id, core.report_lifetime())
                .is_some_and(|report| report.fitness.sync_ms.is_none())
        };
        let others = members
            .iter()
            .filter(|(id, _)| *id != core.id && !is_earlier(*id));
        let sent = others.map(|(id, member)| {
            self.peers
                .call(*id, &member.raft_addr, request.clone(), POLL_INTERVAL)
        });
        join_all(sent).await;
    }
}
