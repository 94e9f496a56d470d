//! Members greet each other every few seconds, and warn of clock skew and slow links.
//!
//! Raft gives followers no reason to talk to each other. But the more members have seen a node's
//! latest start, the fewer an old copy of its directory can deceive. A node that was removed while it
//! was down also learns that here, since no member contacts it any more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use tokio::time::{Instant, sleep};

use crate::node::core::Core;
use crate::node::messages::{Request, Response};
use crate::node::read::Barrier;
use crate::raft::{Member, NodeId};

/// A member that answered slowly or not at all is greeted again after this time.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Any other member after this time.
const GREET_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// Clocks that differ by more get a warning.
const CLOCKS_DIFFER_MS: u64 = 1000;

/// This many slow greetings in a row get a warning. A single one may include a handshake or a
/// stall.
const SLOW_GREETINGS: u32 = 3;

/// A member's answer to a greeting.
pub(in crate::node) enum Answer {
    Greeting {
        /// Its wall clock, as of the arrival of the answer.
        wall_ms: u64,
        /// The least by which its clock is ahead of this node's.
        ahead_ms: i64,
        round_trip: Duration,
    },
    /// This node was removed from the cluster.
    Removed,
    Nothing,
}

/// The results of earlier greetings to one member.
#[derive(Default)]
struct Greeted {
    next: Option<Instant>,
    clocks_differ: bool,
    slow_in_a_row: u32,
}

/// Greets the other members, and answers their greetings.
#[derive(new)]
pub(in crate::node) struct Greeter {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
}

impl Greeter {
    /// Greets the other members until one answers that this node was removed.
    pub(in crate::node) async fn run(&self, was_member: impl Fn() -> bool) {
        let mut known: BTreeMap<NodeId, Greeted> = BTreeMap::new();
        loop {
            let members = self.core.members();
            known.retain(|id, _| members.iter().any(|(member, _)| member == id));
            let due = members.into_iter().filter(|(id, _)| {
                let next = known.get(id).and_then(|greeted| greeted.next);
                *id != self.core.id && next.is_none_or(|next| next <= Instant::now())
            });
            let answers = due.map(|(id, member)| {
                let was_member = was_member();
                async move {
                    let answer = greet(&self.core, id, &member, was_member).await;
                    (id, member, answer)
                }
            });
            for (id, member, answer) in futures_util::future::join_all(answers).await {
                match answer {
                    Answer::Greeting {
                        ahead_ms,
                        round_trip,
                        ..
                    } => {
                        let greeted = known.entry(id).or_default();
                        self.review(greeted, &member, ahead_ms, round_trip);
                    }
                    Answer::Removed => return,
                    Answer::Nothing => {}
                }
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Warns once of a member's clock or link, and schedules its next greeting.
    fn review(&self, greeted: &mut Greeted, member: &Member, ahead_ms: i64, round_trip: Duration) {
        let differ = ahead_ms.unsigned_abs() > CLOCKS_DIFFER_MS;
        if differ && !greeted.clocks_differ {
            tracing::warn!(
                member = %member.name,
                ahead_ms,
                "the clocks of two members differ; expiry follows the majority of the voters"
            );
        }
        greeted.clocks_differ = differ;
        if round_trip <= self.core.round_trip_max() {
            greeted.slow_in_a_row = 0;
            greeted.next = Some(Instant::now() + GREET_AGAIN_AFTER);
            return;
        }
        greeted.slow_in_a_row = greeted.slow_in_a_row.saturating_add(1);
        if greeted.slow_in_a_row == SLOW_GREETINGS {
            tracing::warn!(
                member = %member.name,
                round_trip_ms = round_trip.as_millis(),
                election_timeout_ms = self.core.settings.election_timeout.as_millis(),
                "the round trip to a member is too long for the election timeout; set \
                 --election-timeout to at least twice the round trip on every member"
            );
        }
    }

    /// Answers a node's greeting.
    pub(in crate::node) async fn answer(&self, from: NodeId, was_member: bool) -> Response {
        let wall_ms = self.core.env.clock.wall_ms();
        let unknown = self.core.member(from).is_none();
        // A newer leader may have added the node. After a read barrier, the applied state includes
        // every acknowledged change.
        if unknown
            && was_member
            && self.barrier.pass().await.is_ok()
            && !self.core.machine.position().has_member(from)
        {
            return Response::Removed;
        }
        Response::Greeting { wall_ms }
    }
}

/// Greets one member. Only a node that says it `was_member` can be notified of its removal.
pub(in crate::node) async fn greet(
    core: &Core,
    id: NodeId,
    member: &Member,
    was_member: bool,
) -> Answer {
    let sent = Instant::now();
    let deadline = sent + 2 * core.peer_timeout();
    let request = Request::Greet { member: was_member };
    match core.ask(id, member, &request, deadline).await {
        Ok(Response::Greeting { wall_ms }) => {
            // The member read its clock at some point during the round trip.
            let (after, round_trip) = (core.env.clock.wall_ms(), sent.elapsed());
            let before = after.saturating_sub(round_trip.as_millis() as u64 + 1);
            let ahead_ms = outside(wall_ms, before, after);
            Answer::Greeting {
                wall_ms: after.saturating_add_signed(ahead_ms),
                ahead_ms,
                round_trip,
            }
        }
        Ok(Response::Removed) => Answer::Removed,
        _ => Answer::Nothing,
    }
}

/// How far `at` is after `to`, or before `from` as a negative number; 0 between the two.
fn outside(at: u64, from: u64, to: u64) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    match () {
        () if at > to => signed(at - to),
        () if at < from => -signed(from - at),
        () => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::outside;

    #[test]
    fn clock_offset_excludes_the_round_trip_time() {
        assert_eq!(outside(150, 100, 200), 0);
        assert_eq!(outside(250, 100, 200), 50);
        assert_eq!(outside(40, 100, 200), -60);
    }
}
