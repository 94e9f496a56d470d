//! One stall, and what the cases know about it.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use kvd::env::{Net, Random};
use kvd::resp::Reply;
use kvd_tests::{request, words};
use tokio::time::{Instant, sleep, sleep_until};

use super::findings::{Check, Finding};
use crate::clients::Client;
use crate::world::{World, client_addr, name, say};

pub(super) const VOTERS: usize = 3;

const HANG: Duration = Duration::from_secs(3600);

/// A worker that connects at the start of a round is blocked after this time, when the stall begins.
const LEAD_TIME: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stall {
    SlowFollowerApply,
    HungDisks,
    ClientPause,
    FrozenFollowers,
    IsolatedLeader,
    IsolatedFollower,
    HeldApply,
    HungLeader,
    SlowDisks,
}

impl Stall {
    pub(super) const ALL: [Stall; 9] = [
        Stall::SlowFollowerApply,
        Stall::HungDisks,
        Stall::ClientPause,
        Stall::FrozenFollowers,
        Stall::IsolatedLeader,
        Stall::IsolatedFollower,
        Stall::HeldApply,
        Stall::HungLeader,
        Stall::SlowDisks,
    ];

    /// Whether it holds all writes for longer than a queue takes to find an overload.
    pub(super) fn is_long(self) -> bool {
        matches!(self, Stall::HungDisks | Stall::ClientPause)
    }
}

pub(super) struct Round {
    pub(super) stall: Stall,
    /// The leader before the stall.
    pub(super) leader: usize,
    pub(super) begins: Instant,
    pub(super) ends: Instant,
    /// Just before or after `begins`, so that only some stalls meet entries in flight.
    rush_begins: Instant,
    net: Arc<dyn Net>,
    random: Random,
    cases: Cell<usize>,
}

impl Round {
    pub(super) fn new(stall: Stall, leader: usize, net: Arc<dyn Net>, random: Random) -> Self {
        let begins = Instant::now() + LEAD_TIME;
        let ms = if stall.is_long() {
            7000
        } else {
            1500 + random.next() % 3000
        };
        Round {
            stall,
            leader,
            begins,
            ends: begins + Duration::from_millis(ms),
            rush_begins: begins - Duration::from_millis(40)
                + Duration::from_millis(random.next() % 100),
            net,
            random,
            cases: Cell::new(0),
        }
    }

    /// A new case, whose clients use member `n`.
    pub(super) fn case(&self, n: usize) -> Case<'_> {
        let number = self.cases.replace(self.cases.get() + 1);
        Case {
            round: self,
            n,
            id: self.stall as usize * 1000 + number,
        }
    }

    /// Begins and ends the stall.
    pub(super) async fn stall(&self, world: &World) -> Result<(), String> {
        sleep_until(self.begins).await;
        say!("the stall begins");
        let time = self.ends - self.begins;
        let slow = self.millis(300..900);
        for n in 0..VOTERS {
            let leads = n == self.leader;
            match self.stall {
                Stall::SlowFollowerApply if !leads => world.delay_apply(n, slow / 10),
                Stall::HungDisks => world.delay_syncs(n, HANG),
                Stall::ClientPause => {
                    let pause = format!("CLIENT PAUSE {} WRITE", time.as_millis());
                    answered(&self.net, n, &pause).await?;
                }
                Stall::FrozenFollowers if !leads => world.pause(n, time),
                Stall::IsolatedLeader | Stall::IsolatedFollower if self.lacks_quorum(n) => {
                    world.cut_off(n)
                }
                Stall::HeldApply => world.delay_apply(n, HANG),
                Stall::HungLeader if leads => world.delay_syncs(n, HANG),
                Stall::SlowDisks => world.delay_syncs(n, slow),
                _ => {}
            }
        }
        sleep_until(self.ends).await;
        say!("the stall ends");
        world.heal();
        Ok(())
    }

    /// Whether no majority answers member `n` during the stall.
    pub(super) fn lacks_quorum(&self, n: usize) -> bool {
        match self.stall {
            Stall::FrozenFollowers => true,
            Stall::IsolatedLeader => n == self.leader,
            Stall::IsolatedFollower => n == (self.leader + 1) % VOTERS,
            _ => false,
        }
    }

    pub(super) fn below(&self, end: usize) -> usize {
        self.random.next() as usize % end
    }

    pub(super) fn millis(&self, range: Range<usize>) -> Duration {
        Duration::from_millis((range.start + self.below(range.len())) as u64)
    }

    /// A random moment. Half of them are near the stall's beginning, when no member has noticed it.
    pub(super) fn moment(&self) -> Instant {
        if self.below(2) == 0 {
            self.rush_begins + self.millis(0..200)
        } else {
            self.begins + self.millis(0..(self.ends - self.begins).as_millis() as usize)
        }
    }

    /// A time for a message, in seconds since the stall began.
    pub(super) fn offset(&self, at: Instant) -> String {
        let seconds = (at - (self.begins - LEAD_TIME)).as_secs_f64() - LEAD_TIME.as_secs_f64();
        format!("{seconds:.3}")
    }
}

/// A few clients with keys of their own. In their pipelines, `{k}` stands for the case's key.
#[derive(Clone, Copy)]
pub(super) struct Case<'r> {
    pub(super) round: &'r Round,
    /// The member that they use.
    pub(super) n: usize,
    pub(super) id: usize,
}

impl Case<'_> {
    pub(super) fn key(self) -> String {
        format!("k{}", self.id)
    }

    pub(super) fn through(self, n: usize) -> Self {
        Case { n, ..self }
    }

    /// A frozen member reads neither requests nor closes.
    pub(super) fn is_frozen(self) -> bool {
        self.round.stall == Stall::FrozenFollowers && self.n != self.round.leader
    }

    /// Sends a pipeline on a new connection.
    pub(super) async fn send(self, pipeline: &str) -> Client {
        send(
            &self.round.net,
            self.n,
            &pipeline.replace("{k}", &self.key()),
        )
        .await
    }

    /// The last reply to a pipeline, or `None` after any failure.
    pub(super) async fn call(self, pipeline: &str) -> Option<Reply> {
        last_reply(&mut self.send(pipeline).await, pipeline)
            .await
            .ok()
    }

    /// Repeats a pipeline until it succeeds, and returns its last reply.
    pub(super) async fn answered(self, pipeline: &str) -> Result<Reply, String> {
        answered(
            &self.round.net,
            self.n,
            &pipeline.replace("{k}", &self.key()),
        )
        .await
    }

    pub(super) fn finding(self, check: Check, holds: bool, story: &str) -> Finding {
        let is_on_leader = self.n == self.round.leader;
        let role = if is_on_leader { "leader" } else { "follower" };
        let violation = (!holds).then(|| {
            format!(
                "{:?} until {}, {} on {role} {}: {story}",
                self.round.stall,
                self.round.offset(self.round.ends),
                self.key(),
                name(self.n)
            )
        });
        Finding {
            check,
            is_on_leader,
            violation,
        }
    }
}

/// The commands of a pipeline are separated by `; `.
async fn send(net: &Arc<dyn Net>, n: usize, pipeline: &str) -> Client {
    let client = Client::connect(net, &client_addr(n)).await;
    let mut client = client.expect("no stall affects the links of clients");
    let requests: Vec<Vec<u8>> = pipeline
        .split("; ")
        .map(|command| request(&words(command)))
        .collect();
    // A failure shows at the next reply.
    client.send(&requests.concat()).await;
    client
}

/// Fails at the first error, or at the end of the connection.
pub(super) async fn last_reply(client: &mut Client, pipeline: &str) -> Result<Reply, String> {
    let mut last = Reply::Null;
    for _ in pipeline.split("; ") {
        last = client.receive().await.ok_or("no reply")?;
        if let Reply::Error(error) = last {
            return Err(error.to_string());
        }
    }
    Ok(last)
}

/// Repeats a pipeline through member `n` until it succeeds, and returns its last reply.
pub(super) async fn answered(
    net: &Arc<dyn Net>,
    n: usize,
    pipeline: &str,
) -> Result<Reply, String> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match last_reply(&mut send(net, n, pipeline).await, pipeline).await {
            Ok(reply) => return Ok(reply),
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            Err(error) => return Err(format!("{pipeline} through {}: {error}", name(n))),
        }
    }
}
