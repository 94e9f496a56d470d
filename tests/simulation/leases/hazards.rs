//! Deposes a leader that holds a lease, writes through its successor, and at once reads from the old one.
//!
//! With the default timeouts, Raft's own delays outlast every lease and would hide a broken promise.
//! So the members here have short timeouts, which differ and change at each start.

use std::time::Duration;

use kvd::env::Random;
use kvd::node::Role;
use kvd::resp::Reply;
use tokio::time::{Instant, sleep, timeout};

use super::{call, new_world, until, until_leased};
use crate::net::LinkFault;
use crate::world::{World, name, raft_addr, say};

const VOTERS: usize = 3;

/// With the nodes that join for [`Hazard::Growth`].
const NODES: usize = 5;

/// Longer than a promise.
const LAPSE: Duration = Duration::from_millis(400);

/// A read under a lease takes less. One that asks a majority never ends.
const READ_TIME: Duration = Duration::from_millis(50);

/// The longest election timeout, four times, and the 0.3 s that promises may add.
const FAILOVER_TIME: Duration = Duration::from_millis(4 * 35 + 300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hazard {
    Partition,
    /// The lease rests on one follower, which then campaigns or votes.
    OnePromise,
    /// That follower restarts with other timeouts.
    Restart,
    /// That follower is sidelined.
    Sidelined,
    /// That follower's reply is late.
    LateReply,
    /// The followers' requests still reach the leader.
    OneWay,
    /// The leader's machine is suspended.
    Suspension,
    /// The leader does not hear that its transfer has succeeded.
    Transfer,
    /// A transfer arrives during the lease of a later term.
    LateTransfer,
    /// The leader keeps a follower, which would have been enough before two members joined.
    Growth,
}

/// These need luck with the timing, and take little time.
const QUICK: [Hazard; 8] = [
    Hazard::Partition,
    Hazard::OnePromise,
    Hazard::Restart,
    Hazard::LateReply,
    Hazard::OneWay,
    Hazard::Suspension,
    Hazard::Transfer,
    Hazard::LateTransfer,
];
const ROUNDS: usize = 3;

struct Trial<'a> {
    world: World,
    random: &'a Random,
}

/// The roles in one attempt.
#[derive(Clone, Copy)]
struct Cast {
    leader: usize,
    term: u64,
    /// The follower that the leader keeps longest.
    near: usize,
    far: usize,
}

/// Returns the number of leaders that were deposed.
pub(super) async fn run(random: &Random) -> Result<usize, String> {
    let world = new_world(random, NODES)?;
    let mut trial = Trial { world, random };
    for n in 0..NODES {
        trial.start(n).await?;
    }
    for n in 1..VOTERS {
        trial.join(n).await?;
    }
    let mut hazards = QUICK.repeat(ROUNDS);
    hazards.extend([Hazard::Sidelined, Hazard::Growth]);
    let mut failovers = Vec::new();
    for hazard in &hazards {
        say!("{hazard:?}");
        let survived = trial.survive(*hazard).await;
        let time = survived.map_err(|violation| format!("{hazard:?}: {violation}"))?;
        say!("{hazard:?}: the successor wrote after {time:?}");
        if *hazard == Hazard::Partition {
            failovers.push(time);
        }
    }
    // A split vote or a slow link makes a single one longer, also without leases.
    if failovers.iter().all(|time| *time > FAILOVER_TIME) {
        return Err(format!("the failovers took {failovers:?}"));
    }
    for n in 0..NODES {
        trial.world.crash(n).await;
    }
    Ok(hazards.len())
}

impl Trial<'_> {
    async fn start(&mut self, n: usize) -> Result<(), String> {
        let election_timeout = self.time(25, 35);
        self.world.election_timeouts.insert(n, election_timeout);
        self.world.start(n).await
    }

    async fn join(&self, n: usize) -> Result<(), String> {
        let world = &self.world;
        let (name, addr) = (name(n), raft_addr(n));
        let join = async || call(world, 0, &["JOIN", &name, &addr]).await.ok();
        until(world, "a JOIN", join).await.map(drop)
    }

    fn time(&self, min_ms: u64, max_ms: u64) -> Duration {
        Duration::from_millis(min_ms + self.random.next() % (max_ms - min_ms + 1))
    }

    /// Waits for a lease, and gives the followers random read levels.
    async fn cast(&self) -> Result<Cast, String> {
        let leader = until_leased(&self.world).await?;
        let mut followers: Vec<usize> = (0..VOTERS).filter(|n| *n != leader).collect();
        followers.rotate_left(self.random.next() as usize % 2);
        for n in &followers {
            let level = ["linearizable", "lease", "local"][self.random.next() as usize % 3];
            call(&self.world, *n, &["CONFIG", "SET", "read-level", level]).await?;
        }
        self.world.drift(leader);
        let node = self.world.node(leader).ok_or("the leader is down")?;
        Ok(Cast {
            leader,
            term: node.status().term,
            near: followers[0],
            far: followers[1],
        })
    }

    /// Returns the time from the last fault to the successor's first write.
    async fn survive(&mut self, hazard: Hazard) -> Result<Duration, String> {
        if hazard == Hazard::Growth {
            for n in VOTERS..NODES {
                self.join(n).await?;
            }
        }
        let mut cast = self.cast().await?;
        // The lease is renewed at intervals, so the faults must strike at any point of one.
        sleep(self.time(50, 100)).await;
        let mut resumes_at = Instant::now();
        match hazard {
            Hazard::Partition => self.world.cut_off(cast.leader),
            Hazard::OnePromise => {
                self.leave_one_promise(cast).await;
                self.world.cut_off(cast.leader);
            }
            Hazard::Restart => {
                self.leave_one_promise(cast).await;
                self.world.cut_off(cast.leader);
                self.world.crash(cast.near).await;
                self.start(cast.near).await?;
            }
            Hazard::Sidelined => {
                cast = self.sideline(cast).await?;
                self.leave_one_promise(cast).await;
                self.world.cut_off(cast.leader);
            }
            Hazard::LateReply => self.delay_reply(cast).await,
            Hazard::OneWay => self.let_followers_ask(cast).await?,
            Hazard::Suspension => {
                self.world.cut_off(cast.leader);
                self.world.pause(cast.leader, 2 * LAPSE);
                resumes_at += 2 * LAPSE;
            }
            Hazard::Transfer => self.transfer_unheard(cast).await?,
            Hazard::LateTransfer => cast = self.delay_transfer(cast).await?,
            Hazard::Growth => {
                for n in (0..NODES).filter(|n| ![cast.leader, cast.near].contains(n)) {
                    self.sever(cast.leader, n);
                    self.sever(cast.near, n);
                }
            }
        }
        let began = Instant::now();
        let count = self.increment_through_successor(cast).await?;
        let time = began.elapsed();
        tokio::time::sleep_until(resumes_at).await;
        self.check_read(cast.leader, count).await?;
        self.world.heal();
        self.world.look()?;
        Ok(time)
    }

    fn sever(&self, one: usize, other: usize) {
        self.world.wires.cut(one, other);
        self.world.wires.cut(other, one);
    }

    async fn leave_one_promise(&self, cast: Cast) {
        self.sever(cast.leader, cast.far);
        sleep(LAPSE).await;
    }

    /// Fills the table of the near follower, whose engine hangs.
    async fn sideline(&self, cast: Cast) -> Result<Cast, String> {
        let (world, near) = (&self.world, cast.near);
        world.delay_engine(near, Duration::from_secs(3600));
        let value = "x".repeat(50_000);
        let mut writes = 0;
        let fill = async || {
            writes += 1;
            drop(call(world, cast.far, &["SET", &format!("fill:{writes}"), &value]).await);
            sleep(Duration::from_millis(100)).await;
            world.is_set(near, "raft_sidelined").then_some(())
        };
        until(world, "a sidelined member", fill).await?;
        loop {
            // The leader may have changed meanwhile.
            let cast = self.cast().await?;
            if cast.near == near {
                return Ok(cast);
            }
        }
    }

    async fn delay_reply(&self, cast: Cast) {
        let wires = &self.world.wires;
        self.leave_one_promise(cast).await;
        // The follower promises only while it still hears the leader's heartbeats.
        wires.cut(cast.near, cast.leader);
        sleep(self.time(30, 40)).await;
        wires.cut(cast.leader, cast.near);
        sleep(self.time(170, 190)).await;
        wires.heal_link(cast.near, cast.leader);
        sleep(Duration::from_millis(5)).await;
        self.world.cut_off(cast.leader);
    }

    async fn let_followers_ask(&self, cast: Cast) -> Result<(), String> {
        let world = &self.world;
        call(world, cast.near, &["CONFIG", "SET", "read-level", "lease"]).await?;
        for n in [cast.near, cast.far] {
            world.wires.cut(cast.leader, n);
        }
        sleep(self.time(50, 70)).await;
        let read = call(world, cast.near, &["GET", "count"]);
        drop(timeout(Duration::from_millis(10), read).await);
        world.cut_off(cast.leader);
        Ok(())
    }

    async fn transfer_unheard(&self, cast: Cast) -> Result<(), String> {
        let world = &self.world;
        for n in [cast.near, cast.far] {
            let delay = LinkFault::Latency(Duration::from_millis(15));
            world.wires.impair(n, cast.leader, delay);
        }
        let has_begun = async || (world.node(cast.near)?.status().term > cast.term).then_some(());
        let to = name(cast.near);
        let transfers = async {
            loop {
                drop(call(world, cast.leader, &["RAFT.TRANSFER_LEADER", &to]).await);
                sleep(LAPSE).await;
            }
        };
        tokio::select! {
            biased;
            begun = until(world, "a transfer", has_begun) => begun?,
            () = transfers => {}
        }
        world.cut_off(cast.leader);
        Ok(())
    }

    /// Returns the roles in the next term, whose lease rests on the receiver of the late transfer.
    async fn delay_transfer(&self, cast: Cast) -> Result<Cast, String> {
        let world = &self.world;
        world.wires.cut(cast.leader, cast.near);
        let transfer = ["RAFT.TRANSFER_LEADER", &name(cast.far)];
        drop(timeout(LAPSE, call(world, cast.leader, &transfer)).await);
        let next = self.cast().await?;
        if next.leader != cast.far {
            world.heal();
            world.cut_off(next.leader);
            return Ok(next);
        }
        let next = Cast {
            near: cast.near,
            far: cast.leader,
            ..next
        };
        self.leave_one_promise(next).await;
        world.cut_off(next.leader);
        world.wires.heal_link(cast.leader, cast.near);
        Ok(next)
    }

    async fn increment_through_successor(&self, cast: Cast) -> Result<i64, String> {
        let world = &self.world;
        let is_successor = |n: &usize| {
            let status = world.node(*n).map(|node| node.status());
            *n != cast.leader
                && status.is_some_and(|it| it.role == Role::Leader && it.term > cast.term)
        };
        let increment = async || {
            let successor = (0..NODES).find(is_successor)?;
            match timeout(LAPSE, call(world, successor, &["INCR", "count"])).await {
                Ok(Ok(Reply::Int(count))) => Some(count),
                _ => None,
            }
        };
        until(world, "a successor's write", increment).await
    }

    /// Fails if member `n` answers with less than `count`.
    async fn check_read(&self, n: usize, count: i64) -> Result<(), String> {
        let read = timeout(READ_TIME, call(&self.world, n, &["GET", "count"])).await;
        let seen: i64 = match read {
            Ok(Ok(Reply::Bulk(text))) => String::from_utf8_lossy(&text).parse().unwrap_or(0),
            Ok(Ok(_)) => 0,
            Ok(Err(_)) | Err(_) => return Ok(()),
        };
        if seen < count {
            return Err(format!(
                "{} read {seen} after {count} was acknowledged",
                name(n)
            ));
        }
        Ok(())
    }
}
