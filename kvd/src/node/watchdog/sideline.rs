//! Sidelines a member whose disk hangs, and reports the hang to the others.
//!
//! A member is sidelined only if the other voters are a majority whose disks do much better. So a sole
//! voter keeps its clients, and disks that hang together keep their leader.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::hangs::Wait;
use crate::env::Watched as _;
use crate::metrics::health::is_slower;
use crate::node::core::Core;
use crate::node::core::fitness::{Fitness, Survey};
use crate::node::core::vitals::Sidelined;
use crate::node::messages::Request;
use crate::node::peer::status::deadline;
use crate::raft::NodeId;
use crate::raft::transport::RequestClient;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// By then the others know of this hang, and of those that began with it.
const REPORTED_AFTER: Duration = Duration::from_millis(1500);

pub(super) struct Sideliner<'a> {
    pub(super) core: &'a Core,
    pub(super) peers: &'a RequestClient,
    /// The present hang, and its duration.
    pub(super) hang: watch::Receiver<Option<(Wait, Duration)>>,
    /// The last term in which this node has handed leadership over.
    pub(super) left_term: u64,
}

impl Sideliner<'_> {
    pub(super) async fn run(mut self) {
        while self.hang.wait_for(Option::is_some).await.is_ok() {
            let mut answers = BTreeMap::new();
            let mut hang = self.hang.clone();
            tokio::select! {
                biased;
                _ = hang.wait_for(Option::is_none) => {}
                () = self.during_hang(&mut answers) => {}
            }
            self.core.set_sidelined(None);
            self.report(&answers).await;
        }
    }

    async fn during_hang(&mut self, answers: &mut BTreeMap<NodeId, (Fitness, Instant)>) {
        let core = self.core;
        let began = Instant::now();
        let mut was_needed = false;
        while let Some((wait, lasted)) = self.hang.current() {
            let survey = core.survey(self.peers, deadline(core)).await;
            // One lost answer does not bring the member back.
            answers.retain(|_, (_, at)| at.elapsed() < 3 * core.peer_timeout());
            answers.extend(survey.iter().map(|(id, it)| (*id, (*it, Instant::now()))));
            let does_better = |id| {
                answers.get(&id).is_some_and(|(other, _)| {
                    is_slower(lasted.as_millis() as u64, wait.ms_in(&other.waits))
                })
            };
            let recent: Survey = answers.iter().map(|(id, (it, _))| (*id, *it)).collect();
            // The majority may have members that this node cannot reach.
            let is_vouched = began.elapsed() >= REPORTED_AFTER
                && recent
                    .iter()
                    .any(|(id, it)| it.has_majority && does_better(*id));
            let is_needed = !core.is_majority(does_better) && !is_vouched;
            if wait.blocks() && !is_needed {
                if was_needed {
                    // Disks that hang together often recover together, and the others may only have
                    // noticed it first. The end of this node's hang cancels this function.
                    sleep(POLL_INTERVAL).await;
                }
                self.sideline(&recent, does_better).await;
            } else {
                core.set_sidelined(None);
            }
            was_needed = is_needed;
            self.report(answers).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn sideline(&mut self, survey: &Survey, does_better: impl Fn(NodeId) -> bool) {
        let core = self.core;
        let leaders = survey.iter().filter_map(|(id, it)| Some((it.leads?, *id)));
        core.set_sidelined(Some(Sidelined {
            leader: leaders.max(),
        }));
        if let Some(term) = core.term_led_by_raft()
            && self.left_term < term
        {
            // A transfer needs no disk, and stops the heartbeats. If the successor has not caught
            // up, the others elect one. The transfer then expires, but this node campaigns again
            // only once it is no longer sidelined.
            let any = || survey.keys().copied().find(|id| does_better(*id));
            if let Some(next) = core.successor(survey, &does_better).or_else(any) {
                let trigger = core.raft.trigger();
                if timeout(POLL_INTERVAL, trigger.transfer_leader(next))
                    .await
                    .is_ok()
                {
                    tracing::warn!("handing leadership over, because this node's disk hangs");
                    self.left_term = term;
                    core.vitals.begin_probation();
                }
            }
        }
    }

    async fn report(&self, answers: &BTreeMap<NodeId, (Fitness, Instant)>) {
        let (core, members) = (self.core, self.core.members());
        let request = Request::Hang(core.vitals.hang()).encode();
        // An earlier release would log a warning for each report.
        let is_earlier = |id| answers.get(id).is_some_and(|(it, _)| it.sync_ms.is_none());
        let others = members
            .iter()
            .filter(|(id, _)| *id != core.id && !is_earlier(id));
        let sent = others.map(|(id, member)| {
            self.peers
                .call(*id, &member.raft_addr, request.clone(), POLL_INTERVAL)
        });
        join_all(sent).await;
    }
}
