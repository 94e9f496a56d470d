//! Slow and hung disks. Each fault leaves a majority that can work, so a write must succeed within a
//! bound. The fault then stays while others follow.

use std::fs;
use std::time::{Duration, Instant};

use kvd::resp::Reply;
use kvd_tests::patience::Patience;
use kvd_tests::{leader, pause, text, until};

use super::cluster::Cluster;
use crate::slow::delays::{HANG, arm};

/// The longest wait for a write, without the time that the processes wait for a CPU. A hung engine
/// takes the longest to notice.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The kinds of call, and the folders, that hang.
const HANGS: [(&str, &str); 5] = [
    ("sync", ""),
    ("write", ""),
    ("all", ""),
    ("all", "groups/0/engine"),
    ("all", "groups/0/snapshots"),
];

impl Cluster<'_> {
    /// Heals the cluster, injects a slow fault, and checks that writes go on.
    pub(super) fn slow_fault(&mut self, name: &str, what: usize) {
        self.settle();
        // A member that still needs a snapshot is not yet part of a healthy majority.
        for n in 0..self.nodes.len() {
            until("the member has caught up", || {
                matches!(
                    self.ask(n, &["EXISTS", "liveness"], PAUSE_MAX),
                    Some(Reply::Int(_))
                )
            });
        }
        let (count, mut n) = (self.nodes.len(), leader(&self.nodes));
        let slow = Duration::from_millis(300 + what as u64 % 400);
        if name == "hung-follower" {
            n = (n + 1) % count;
        }
        if name == "slow-election" {
            (0..count).for_each(|n| self.delay(n, "sync", slow, ""));
            self.kill(n);
        } else if name == "slow-leader" {
            self.delay(n, "sync", slow, "");
        } else {
            let (kind, folder) = HANGS[what % HANGS.len()];
            self.delay(n, kind, HANG, folder);
            self.states[n].hangs = true;
        }
        let began = Instant::now();
        let (healthy, mut patience) = ((n + 1) % count, Patience::new(PAUSE_MAX));
        while self.ask(healthy, &["SET", "liveness", name], PAUSE_MAX) != Some(Reply::Ok)
            || name == "slow-leader" && leader(&self.nodes) == n
        {
            assert!(
                !patience.is_over(),
                "no progress in {} of {name}",
                patience.spent()
            );
            pause("polling", Duration::from_millis(20));
        }
        self.happened("liveness checks");
        println!("{name} ({what}): progress after {:.1?}", began.elapsed());
    }

    /// Delays the calls of a `kind` below a folder of a member's data directory.
    pub(super) fn delay(&self, n: usize, kind: &str, time: Duration, folder: &str) {
        let part = format!("{}/{folder}", text(&self.nodes[n].dir));
        arm(&self.beside(n, "slow"), kind, time, &part);
    }

    pub(super) fn end_delay(&mut self, n: usize) {
        // There may be none.
        drop(fs::remove_file(self.beside(n, "slow")));
        self.states[n].hangs = false;
    }
}
