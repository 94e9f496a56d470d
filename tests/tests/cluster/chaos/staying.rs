//! Readers that stay on a leader while it is replaced, which is when a lease could serve stale data.
//!
//! Each member has a writer that increments one counter, and a reader that never moves to another
//! member. A read must return at least the highest value that any client had seen when it was sent.
//! A history could not hold as many calls as these readers make.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Client, history, pause, until};

use super::clients::{PATIENCE, Shared};
use super::cluster::Cluster;

const KEY: &str = "staying";

/// A reader sends its next read after this long without a reply. A paused leader then wakes up to
/// reads that began after its successor's writes.
const NEXT_READ_AFTER: Duration = Duration::from_millis(50);

/// The time between two reads on the member that led when the last fault began.
const LEADER_PAUSE: Duration = Duration::from_millis(1);

/// The time between all other calls, which leaves CPU time to the nodes.
const OTHER_PAUSE: Duration = Duration::from_millis(25);

/// A way to make the members elect another leader.
#[derive(Debug, Clone, Copy)]
pub(super) enum Deposition {
    Isolation,
    Pause,
    Handover,
    /// The leader is isolated, and all who have made promises to it restart.
    RestartOfVoters,
}

pub(super) const DEPOSITIONS: [Deposition; 4] = [
    Deposition::Isolation,
    Deposition::Pause,
    Deposition::Handover,
    Deposition::RestartOfVoters,
];

/// The readers and writers of all members.
#[derive(Default)]
pub(super) struct StayingReaders {
    /// The highest value that a reply has shown.
    highest: AtomicU64,
    /// The member that led when the last fault began.
    leader: AtomicUsize,
    members: Vec<MemberReads>,
    first_stale_read: OnceLock<String>,
    lease_reads: AtomicU64,
    replaced_leaders: AtomicUsize,
}

/// The reads on one member.
#[derive(Default)]
struct MemberReads {
    /// The least value that the last read sent may return.
    demanded: AtomicU64,
    answered: AtomicU64,
    stale: AtomicU64,
    /// The last sample of `raft_lease_reads`.
    leased: AtomicU64,
}

impl StayingReaders {
    pub(super) fn new(members: usize) -> Self {
        StayingReaders {
            members: (0..members).map(|_| MemberReads::default()).collect(),
            ..StayingReaders::default()
        }
    }

    /// Increments the counter through member `n` until told to stop.
    pub(super) fn write(&self, shared: &Shared<'_>, n: usize) {
        stay_on(shared, n, |mut client| {
            while !shared.stopped() {
                let reply = client.try_call(&["INCR", KEY])?;
                if let Reply::Int(value) = reply {
                    self.highest.fetch_max(value as u64, SeqCst);
                }
                shared.note("staying incr", true, history::fate(Some(&reply)));
                pause("limits the rate of writes", OTHER_PAUSE);
            }
            Ok(())
        });
    }

    /// Reads the counter on member `n` until told to stop.
    pub(super) fn read(&self, shared: &Shared<'_>, n: usize) {
        stay_on(shared, n, |mut client| {
            // A TLS handshake can take longer than the timeout below.
            client.try_call(&["PING"])?;
            client.set_patience(NEXT_READ_AFTER);
            let mut demands = VecDeque::new();
            while !shared.stopped() {
                let least = self.highest.load(SeqCst);
                client.send(&["GET", KEY])?;
                demands.push_back(least);
                self.members[n].demanded.store(least, SeqCst);
                while let Some(&least) = demands.front() {
                    let reply = match client.receive() {
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                        reply => reply?,
                    };
                    demands.pop_front();
                    shared.note("staying get", false, history::fate(Some(&reply)));
                    self.judge(n, least, &reply);
                }
                let led = self.leader.load(SeqCst) == n;
                let time = if led { LEADER_PAUSE } else { OTHER_PAUSE };
                pause("limits the rate of reads", time);
            }
            Ok(())
        });
    }

    fn judge(&self, n: usize, least: u64, reply: &Reply) {
        if reply.is_error() {
            return;
        }
        let value = history::text(reply).map_or(0, |text| text.parse().expect("a counter"));
        if value < least {
            self.first_stale_read.get_or_init(|| {
                format!("a stale read: node{n} answered {value} after a client had seen {least}")
            });
            self.members[n].stale.fetch_add(1, SeqCst);
        }
        self.highest.fetch_max(value, SeqCst);
        self.members[n].answered.fetch_add(1, SeqCst);
    }

    pub(super) fn stale_reads(&self, n: usize) -> u64 {
        self.members[n].stale.load(SeqCst)
    }

    /// Returns how often the behaviour under test occurred.
    ///
    /// # Errors
    ///
    /// A read was stale, or the round has not tested a lease.
    pub(super) fn check(&self) -> Result<Vec<(&'static str, usize)>, String> {
        if let Some(stale) = self.first_stale_read.get() {
            return Err(stale.clone());
        }
        let lease_reads = self.lease_reads.load(SeqCst) as usize;
        let replaced = self.replaced_leaders.load(SeqCst);
        let counts = vec![
            ("reads under a lease, at least", lease_reads),
            ("leaders deposed under a reader", replaced),
        ];
        match counts.iter().find(|(_, count)| *count == 0) {
            Some((what, _)) => Err(format!("never exercised: {what}")),
            None => Ok(counts),
        }
    }

    /// Makes the present leader's reader the quick one, and counts that leader's leased reads.
    pub(super) fn watch_leader(&self, cluster: &Cluster<'_>) -> Option<usize> {
        let n = cluster.leads()?;
        self.leader.store(n, SeqCst);
        let leased = number(cluster, n, "raft_lease_reads")?;
        let before = self.members[n].leased.swap(leased, SeqCst);
        // A restart resets the figure.
        let added = leased.checked_sub(before).unwrap_or(leased);
        self.lease_reads.fetch_add(added, SeqCst);
        Some(n)
    }

    /// Heals the cluster, deposes a leader that reads under a lease, and heals the cluster again.
    pub(super) fn depose(&self, cluster: &mut Cluster<'_>, way: Deposition) {
        cluster.settle();
        let n = self.await_lease(cluster);
        self.replace_leader(cluster, n, way);
        cluster.mend();
        let answered = &self.members[n].answered;
        let before = answered.load(SeqCst);
        until("the deposed leader answers its reader", || {
            answered.load(SeqCst) > before
        });
    }

    /// Waits for a leader that answers its reader and holds a lease.
    fn await_lease(&self, cluster: &Cluster<'_>) -> usize {
        let mut last = None;
        until("a leader reads under a lease", || {
            let Some(n) = self.watch_leader(cluster) else {
                return false;
            };
            let answered = self.members[n].answered.load(SeqCst);
            let leased = self.members[n].leased.load(SeqCst);
            let before = last.replace((n, answered, leased));
            let has_read = before.is_some_and(|(member, was_answered, was_leased)| {
                member == n && was_answered < answered && was_leased < leased
            });
            has_read && number(cluster, n, "raft_has_lease") == Some(1)
        });
        last.expect("a leader was found").0
    }

    /// Injects a fault, and waits until the reader of the leader `n` has asked it for a write of a
    /// successor. The fault stays.
    pub(super) fn replace_leader(&self, cluster: &mut Cluster<'_>, n: usize, way: Deposition) {
        let term = cluster.nodes[n].info_number("raft_term");
        let others: Vec<usize> = (0..self.members.len()).filter(|m| *m != n).collect();
        match way {
            Deposition::Isolation => cluster.isolate(n),
            Deposition::Pause => cluster.pause(n),
            Deposition::Handover => {}
            Deposition::RestartOfVoters => {
                cluster.isolate(n);
                for &voter in &others {
                    cluster.kill(voter);
                    cluster.nodes[voter].spawn();
                }
            }
        }
        until(&format!("the leader is replaced by {way:?}"), || {
            // A transfer may fail.
            if matches!(way, Deposition::Handover) {
                cluster.hand_over(n, others[0]);
            }
            others.iter().any(|&m| {
                // The terms are equal if a busy machine had replaced `n` just before the fault.
                number(cluster, m, "raft_term") >= Some(term)
                    && cluster.nodes[m].info("raft_role").as_deref() == Some("leader")
            })
        });
        let highest = self.highest.load(SeqCst);
        until("the old leader is asked for a later write", || {
            self.members[n].demanded.load(SeqCst) > highest
        });
        self.replaced_leaders.fetch_add(1, SeqCst);
    }
}

/// Runs `session` on one connection to member `n` after another, until told to stop.
fn stay_on(shared: &Shared<'_>, n: usize, session: impl Fn(Client) -> io::Result<()>) {
    while !shared.stopped() {
        if let Ok(mut client) = Client::connect(&shared.addrs[n]) {
            client.set_patience(PATIENCE);
            // Faults break connections all the time.
            drop(session(client));
        }
        pause("the node may be restarting", OTHER_PAUSE);
    }
}

/// A field of INFO; `None` while the member is down or starting.
fn number(cluster: &Cluster<'_>, n: usize, field: &str) -> Option<u64> {
    cluster.nodes[n].info(field)?.parse().ok()
}
