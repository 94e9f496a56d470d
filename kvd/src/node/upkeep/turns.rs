//! Members take turns at heavy background work, so that the others keep serving at full speed.
//!
//! This is Lamport's bakery. A member draws a ticket above all that it sees, and begins once few
//! enough members hold a lower one. Only latency depends on it, so a member that does not answer, or
//! is too old to know the request, counts as idle.
//!
//! A member asks before its checkpoint is due, so waiting for a turn never breaks a limit (see `plan`).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use futures_util::future::join_all;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep, timeout};

use crate::node::core::Core;
use crate::node::messages::{Chore, Request, Response};
use crate::raft::{Member, NodeId};

/// The answer of a member that wants no turn.
const IDLE: i64 = 0;

/// The ticket of a member that is at work or still drawing. It precedes all others.
const BUSY: i64 = 1;

/// How often a waiting member asks the others.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The tickets of this member's tasks.
#[derive(Default)]
struct Tickets(Mutex<Vec<(Chore, i64)>>);

/// A turn, or a place in the queue for one. Dropping it lets the next member begin.
#[must_use]
pub(in crate::node) struct Turn<'a> {
    tickets: &'a Tickets,
    chore: Chore,
    ticket: i64,
}

/// This member's side of the queues.
#[derive(new)]
pub(in crate::node) struct Turns {
    core: Arc<Core>,
    #[new(default)]
    tickets: Tickets,
}

impl Turns {
    /// Waits for this member's turn, or takes it anyway after `patience`. Members are served in the
    /// order of their arrival, so long work can take a turn for each of its steps. Cancelling the
    /// future leaves the queue.
    pub(in crate::node) async fn take_turn(&self, chore: Chore, patience: Duration) -> Turn<'_> {
        let (rivals, places) = self.rivals(chore);
        let tickets = || self.tickets_of(&rivals, chore);
        self.tickets
            .take(chore, self.core.id, places, patience, tickets)
            .await
    }

    /// Whether other members compete with this one for turns.
    pub(in crate::node) fn takes_turns(&self, chore: Chore) -> bool {
        !self.rivals(chore).0.is_empty()
    }

    /// This member's answer to [`Request::Ticket`].
    pub(in crate::node) fn answer_ticket(&self, chore: Chore) -> Response {
        // A checkpoint that a limit forces has no turn, but the others should wait for it.
        let ticket = match chore {
            Chore::Checkpoint if self.core.machine.flusher().is_checkpointing() => BUSY,
            _ => self.tickets.ticket(chore),
        };
        Response::Reply(Reply::Int(ticket))
    }

    /// The members that this one takes turns with, and how many may work at once.
    fn rivals(&self, chore: Chore) -> (Vec<(NodeId, Member)>, usize) {
        let mut rivals = self.core.members();
        rivals.retain(|(id, _)| *id != self.core.id);
        if chore == Chore::Compaction {
            return (rivals, 1);
        }
        // No commit waits for a learner, or for a minority of the voters.
        let raft_state = self.core.raft_state.borrow_watched();
        let voters: Vec<NodeId> = raft_state.membership_config.voter_ids().collect();
        rivals.retain(|(id, _)| voters.contains(id) && voters.contains(&self.core.id));
        let places = (rivals.len() / 2).max(1);
        (rivals, places)
    }

    /// The tickets of those that hold one.
    async fn tickets_of(&self, rivals: &[(NodeId, Member)], chore: Chore) -> Vec<(i64, NodeId)> {
        // A hung member delays each round by this much, and checkpoints have little time to spare.
        let patience = match chore {
            Chore::Checkpoint => self.core.round_trip_max(),
            Chore::Compaction => self.core.peer_timeout(),
        };
        let deadline = Instant::now() + patience;
        let asked = rivals.iter().map(|(id, member)| async move {
            let request = Request::Ticket(chore);
            match self.core.ask(*id, member, &request, deadline).await {
                Ok(Response::Reply(Reply::Int(ticket))) if ticket > IDLE => Some((ticket, *id)),
                _ => None,
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

impl Tickets {
    fn ticket(&self, chore: Chore) -> i64 {
        let tickets = self.0.locked();
        let own = tickets.iter().filter(|(of, _)| *of == chore);
        own.map(|(_, ticket)| *ticket).min().unwrap_or(IDLE)
    }

    fn hold(&self, chore: Chore, ticket: i64) -> Turn<'_> {
        self.0.locked().push((chore, ticket));
        Turn {
            tickets: self,
            chore,
            ticket,
        }
    }

    /// `tickets` asks the other members for theirs.
    async fn take<F: Future<Output = Vec<(i64, NodeId)>>>(
        &self,
        chore: Chore,
        own: NodeId,
        places: usize,
        patience: Duration,
        tickets: impl Fn() -> F,
    ) -> Turn<'_> {
        let mut place = self.hold(chore, BUSY);
        let queue = async {
            let mut ahead = tickets().await;
            let last = ahead.iter().map(|(ticket, _)| *ticket).max();
            let drawn = last.unwrap_or(BUSY).saturating_add(1);
            while ahead.len() >= places {
                place = self.hold(chore, drawn);
                sleep(POLL_INTERVAL).await;
                ahead = tickets().await;
                ahead.retain(|other| *other < (drawn, own));
            }
        };
        if timeout(patience, queue).await.is_err() {
            tracing::debug!(
                ?chore,
                "timed out waiting for the other members; starting anyway"
            );
        }
        // The place is kept until the turn is visible.
        let turn = self.hold(chore, BUSY);
        drop(place);
        turn
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let (mut tickets, own) = (self.tickets.0.locked(), (self.chore, self.ticket));
        if let Some(at) = tickets.iter().position(|held| *held == own) {
            tickets.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;
    use crate::env::Random;

    const CHORE: Chore = Chore::Checkpoint;
    const STEP: Duration = Duration::from_millis(150);

    /// Members whose messages take up to 5 ms each way.
    struct Cluster {
        members: Vec<Tickets>,
        places: usize,
        random: Random,
    }

    impl Cluster {
        fn new(members: usize, places: usize, seed: u64) -> Self {
            Cluster {
                members: (0..members).map(|_| Tickets::default()).collect(),
                places,
                random: Random::from_seed(seed),
            }
        }

        async fn delay(&self) {
            sleep(Duration::from_millis(self.random.next() % 6)).await;
        }

        async fn take(&self, own: usize, patience: Duration) -> Turn<'_> {
            let ask = move |other: usize| async move {
                self.delay().await;
                let ticket = self.members[other].ticket(CHORE);
                self.delay().await;
                (other != own && ticket > IDLE).then_some((ticket, other as NodeId))
            };
            let tickets = move || async move {
                let answers = join_all((0..self.members.len()).map(ask)).await;
                answers.into_iter().flatten().collect()
            };
            self.members[own]
                .take(CHORE, own as NodeId, self.places, patience, tickets)
                .await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn members_that_ask_at_once_fill_only_the_places_and_none_starves() {
        for (seed, (members, places)) in (0..40).zip([(3, 1), (5, 2)].into_iter().cycle()) {
            let cluster = Cluster::new(members, places, seed);
            let (working, most, order) = (Cell::new(0), Cell::new(0), RefCell::new(Vec::new()));
            let work = async |own| {
                for _ in 0..4 {
                    let _turn = cluster.take(own, Duration::MAX).await;
                    working.set(working.get() + 1);
                    most.set(most.get().max(working.get()));
                    order.borrow_mut().push(own);
                    sleep(STEP).await;
                    working.set(working.get() - 1);
                }
            };
            join_all((0..members).map(work)).await;
            assert_eq!(most.get(), places, "seed {seed}");
            // Members that get their places together may begin in any order.
            let order = order.take();
            let first = &order[..members + places - 1];
            assert!((0..members).all(|own| first.contains(&own)), "{order:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stuck_member_holds_the_others_up_only_for_their_patience() {
        let cluster = Cluster::new(3, 1, 0);
        let _stuck = cluster.take(0, Duration::MAX).await;
        let began = Instant::now();
        let _turn = cluster.take(1, STEP).await;
        assert_eq!(began.elapsed(), STEP);
        assert_eq!(cluster.members[1].ticket(CHORE), BUSY);
        assert_eq!(cluster.members[1].ticket(Chore::Compaction), IDLE);
        assert!(timeout(STEP, cluster.take(2, Duration::MAX)).await.is_err());
        assert_eq!(cluster.members[2].ticket(CHORE), IDLE);
    }
}
