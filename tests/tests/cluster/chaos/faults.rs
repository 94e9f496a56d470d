//! The kinds of fault, and the order in which they are injected.

use std::time::Duration;

use kvd_tests::proxy::Trouble;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::cluster::Cluster;
use super::disks::Damage;

/// The names of all fault kinds, as used in `KVD_CHAOS_FAULTS`.
pub(super) const FAULTS: &[&str] = &[
    // Processes.
    "kill",
    "kill-leader",
    "kill-all",
    "power",
    "power-all",
    "pause",
    "pause-leader",
    // Network links.
    "isolate",
    "isolate-leader",
    "one-way",
    "bridge",
    "ring",
    "slow-wire",
    "lossy-wire",
    // Disks and clocks.
    "disk-error",
    "fsync-once",
    "disk-slow",
    "disk-full",
    "clock",
    // Slow disks, with a check of liveness.
    "hung-leader",
    "hung-follower",
    "slow-leader",
    "slow-election",
    // Logs.
    "torn-tail",
    "damage",
    "hole",
    "truncate",
    // Members.
    "handover",
    "replace",
];

/// Disk faults that last until they are healed, in the syntax of `preload/fail_io.c`.
const DISK_ERRORS: [&str; 6] = [
    "sync /log/",
    "write /log/",
    "read /log/",
    "sync /engine/",
    "write /engine/",
    "read /engine/",
];

const CLOCKS_OFF_MS: [i64; 5] = [0, 1_500, -1_500, 3_600_000, -3_600_000];

/// Fault kinds in random order, each equally often.
pub(super) struct Deck {
    kinds: Vec<&'static str>,
    left: Vec<&'static str>,
    /// Kinds that were dealt in this round but could not be injected.
    later: Vec<&'static str>,
}

impl Deck {
    pub(super) fn new(kinds: &[&'static str], random: &mut StdRng) -> Self {
        let mut deck = Deck {
            kinds: kinds.to_vec(),
            left: Vec::new(),
            later: Vec::new(),
        };
        deck.shuffle(random);
        deck
    }

    fn shuffle(&mut self, random: &mut StdRng) {
        self.left.clone_from(&self.kinds);
        self.left.shuffle(random);
        self.later.clear();
    }

    /// The next kind; `None` at the end of a round.
    pub(super) fn deal(&mut self) -> Option<&'static str> {
        if self.left.is_empty() {
            self.left = std::mem::take(&mut self.later);
        }
        self.left.pop()
    }

    /// Returns a kind that could not be injected, to retry it in this round.
    pub(super) fn put_back(&mut self, kind: &'static str) {
        self.later.push(kind);
    }

    /// Begins a new round.
    pub(super) fn again(&mut self, random: &mut StdRng) -> &'static str {
        self.shuffle(random);
        self.left.pop().expect("there are kinds")
    }
}

impl Cluster<'_> {
    /// Injects a fault. Returns whether that was possible.
    pub(super) fn fault(&mut self, name: &str, random: &mut StdRng) -> bool {
        let count = self.nodes.len();
        let mut below = |end: usize| random.next_u64() as usize % end;
        let mut n = below(count);
        // A different member.
        let m = (n + 1 + below(count - 1)) % count;
        let what = below(1000);
        if name.ends_with("-leader") {
            let Some(leader) = self.leads() else {
                return false;
            };
            n = leader;
        }
        match name {
            "kill" | "kill-leader" => self.kill(n),
            "kill-all" => {
                for n in 0..count {
                    self.kill(n);
                }
                self.mend();
            }
            "power" => self.lose_power(n),
            "power-all" => {
                for n in 0..count {
                    self.kill(n);
                }
                for n in 0..count {
                    self.lose_power(n);
                }
                self.mend();
            }
            "pause" | "pause-leader" if self.awake(n) => self.pause(n),
            "isolate" | "isolate-leader" => self.isolate(n),
            "one-way" => self.wires.cut(self.id(n), self.id(m)),
            // Two halves, and one member that is connected to both.
            "bridge" => {
                for (a, b) in pairs(count) {
                    let half = |of: usize| (of + count - n) % count <= count / 2;
                    if a != n && b != n && half(a) != half(b) {
                        self.part(a, b);
                    }
                }
            }
            // Each member reaches only its two neighbours, so each sees a different majority.
            "ring" if count >= 5 => {
                for (a, b) in pairs(count) {
                    if (b - a) != 1 && (b - a) != count - 1 {
                        self.part(a, b);
                    }
                }
            }
            "slow-wire" => {
                let delay = Duration::from_millis(20 + what as u64 % 300);
                self.trouble(n, Trouble::Slow(delay));
            }
            "lossy-wire" => self.trouble(n, Trouble::Lossy(5 + what as u32 % 40)),
            "disk-error" => self.arm(n, DISK_ERRORS[what % DISK_ERRORS.len()]),
            "fsync-once" => self.arm(n, ["sync-once /log/", "sync-once /engine/"][what % 2]),
            "disk-slow" => self.delay(n, "sync", Duration::from_millis(50 + what as u64 / 2), ""),
            "hung-leader" | "hung-follower" | "slow-leader" | "slow-election" => {
                self.slow_fault(name, what)
            }
            // Leave no space, or so little that growing writes are refused.
            "disk-full" => return self.fill_disk(n, [0, 2 << 20, 12 << 20][what % 3]),
            "clock" => self.set_clock(n, CLOCKS_OFF_MS[what % CLOCKS_OFF_MS.len()]),
            "torn-tail" => return self.tear_log(n, random),
            "damage" => return self.damage(n, Damage::Flip, random),
            "hole" => return self.damage(n, Damage::Hole, random),
            "truncate" => return self.damage(n, Damage::Tail, random),
            // The transfer may fail.
            "handover" if self.awake(n) => self.hand_over(n, m),
            "replace" => return self.begin_change(n),
            _ => return false,
        }
        true
    }

    /// A member that claims to be the leader.
    pub(super) fn leads(&self) -> Option<usize> {
        (0..self.nodes.len()).find(|n| {
            self.awake(*n) && self.nodes[*n].info("raft_role").as_deref() == Some("leader")
        })
    }

    /// Cuts all links of a member.
    pub(super) fn isolate(&self, n: usize) {
        for other in 0..self.nodes.len() {
            self.part(n, other);
        }
    }

    /// Cuts the link between two members.
    fn part(&self, a: usize, b: usize) {
        self.wires.cut(self.id(a), self.id(b));
        self.wires.cut(self.id(b), self.id(a));
    }

    /// Injects a fault on all links from and to a member.
    fn trouble(&self, n: usize, trouble: Trouble) {
        for other in 0..self.nodes.len() {
            self.wires.trouble(self.id(n), self.id(other), trouble);
            self.wires.trouble(self.id(other), self.id(n), trouble);
        }
    }
}

fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count).flat_map(move |a| (a + 1..count).map(move |b| (a, b)))
}
