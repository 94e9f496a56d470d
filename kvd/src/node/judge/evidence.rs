//! What one node knows about all members, and the figures that follow from several reports.

use std::collections::BTreeMap;

use super::report::{Delay, Delays, Fitness, LinkReport, MemberProgress};
use crate::metrics::status::Hang;
use crate::raft::NodeId;

#[derive(Debug, Clone)]
pub(in crate::node) struct Evidence {
    pub(in crate::node) members: BTreeMap<NodeId, Observed>,
    /// One of the `members`.
    pub(in crate::node) leader: Option<NodeId>,
    /// The limits on time grow with it, for slow links.
    pub(in crate::node) election_timeout_ms: u64,
}

#[derive(Debug, Clone, Default)]
pub(in crate::node) struct Observed {
    pub(in crate::node) is_voter: bool,
    /// `None` without a recent one.
    pub(in crate::node) report: Option<Fitness>,
    /// Its last report had a claim to stop that may still hold, even if it is silent now.
    pub(in crate::node) claims_stop: bool,
    /// It has sent no report for so long that its silence is more than a pause.
    pub(in crate::node) is_gone: bool,
    /// It has just been asked, and has not answered.
    pub(in crate::node) is_silent: bool,
    /// The longer of the lag that it reports and the lag that the observer finds.
    pub(in crate::node) lag_ms: u64,
    /// For the observer itself: it knows of committed entries that it has not applied.
    pub(in crate::node) has_backlog: bool,
    /// A member of release 0.5.0 reports this separately.
    pub(in crate::node) hang: Option<Hang>,
    pub(in crate::node) is_short_of_space: bool,
    /// On the leader: it answers heartbeats.
    pub(in crate::node) is_heard: bool,
    /// On the leader: it has received nearly all entries, as a transfer requires.
    pub(in crate::node) holds_log: bool,
    /// On the leader: the last entry that it has received.
    pub(in crate::node) matched: Option<u64>,
}

/// The round trip from a member to a majority.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Reach {
    pub(super) round_trip: Delay,
    pub(super) best_ms: u64,
}

impl Evidence {
    pub(super) fn voters(&self) -> impl Iterator<Item = (NodeId, &Observed)> {
        self.members
            .iter()
            .filter(|(_, member)| member.is_voter)
            .map(|(id, member)| (*id, member))
    }

    /// How many other voters complete a voter's majority.
    pub(super) fn peers_needed(&self) -> usize {
        self.voters().count() / 2
    }

    pub(super) fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.voters().filter(|(id, _)| counts(*id)).count() > self.peers_needed()
    }

    pub(super) fn report(&self, id: NodeId) -> Option<&Fitness> {
        self.members.get(&id)?.report.as_ref()
    }

    pub(super) fn progress(&self, id: NodeId) -> Option<&MemberProgress> {
        self.report(id)?.progress.as_ref()
    }

    /// A member of release 0.5.0 reports only its syncs, and an earlier one nothing.
    pub(super) fn delays(&self, id: NodeId) -> Option<Delays> {
        if let Some(progress) = self.progress(id) {
            return Some(progress.delays);
        }
        let sync_ms = self.report(id)?.sync_ms?;
        Some(Delays {
            sync: Delay {
                usual_ms: sync_ms,
                high_ms: sync_ms,
            },
            ..Delays::default()
        })
    }

    fn link(&self, from: NodeId, to: NodeId) -> Option<LinkReport> {
        self.progress(from)?.links.get(&to).copied()
    }

    pub(super) fn requests_fail(&self, from: NodeId, to: NodeId) -> bool {
        self.link(from, to) == Some(LinkReport::Fails)
    }

    /// The loss on the link between two members, if either measures it.
    pub(super) fn loss_permille(&self, a: NodeId, b: NodeId) -> Option<u16> {
        [self.link(a, b), self.link(b, a)]
            .into_iter()
            .filter_map(|link| match link? {
                LinkReport::Works { loss_permille, .. } => loss_permille,
                LinkReport::Fails => None,
            })
            .max()
    }

    /// `None` unless enough of its links are measured.
    pub(super) fn reach(&self, id: NodeId) -> Option<Reach> {
        let mut round_trips = Vec::new();
        let mut distances = Vec::new();
        for (peer, _) in self.voters().filter(|(peer, _)| *peer != id) {
            // A busy member answers late, so the quicker direction shows the link itself.
            let measured = [self.link(id, peer), self.link(peer, id)]
                .into_iter()
                .filter_map(|link| match link? {
                    LinkReport::Works {
                        round_trip,
                        best_ms,
                        ..
                    } => Some((round_trip, u64::from(best_ms))),
                    LinkReport::Fails => None,
                });
            round_trips.extend(measured.clone().map(|(round_trip, _)| round_trip).min());
            distances.extend(measured.map(|(_, best_ms)| best_ms).min());
        }
        round_trips.sort();
        distances.sort_unstable();
        let last = self.peers_needed().checked_sub(1)?;
        Some(Reach {
            round_trip: *round_trips.get(last)?,
            best_ms: distances[last],
        })
    }

    /// A high estimate of a commit's time if this member led.
    pub(super) fn commit_time_ms(&self, id: NodeId) -> u64 {
        let delays = self.delays(id).unwrap_or_default();
        let round_trip = self.reach(id).unwrap_or_default().round_trip;
        delays
            .sync
            .high_ms
            .saturating_add(delays.pause.high_ms + round_trip.high_ms)
    }
}
