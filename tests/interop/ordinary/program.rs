//! Generates a program from a seed, by crossing what real clients do.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::shape::{Operation, Queue, Shape, Wrapper};

/// A client that closes at once sends at most this many rounds. Redis drops the input that it has not
/// read when a reply meets the closed socket, and it reads 16 KiB at a time.
const CLOSING_ROUNDS_MAX: usize = 10;

/// Pipelines are short if each round needs a commit of its own anyway.
const SERIAL_ROUNDS_MAX: usize = 20;

/// Senders, who connect one after another and each send one pipeline, and the workers beside them.
#[derive(Debug, Clone)]
pub(super) struct Program {
    pub(super) seed: u64,
    pub(super) place: Place,
    pub(super) trouble: Trouble,
    /// How long a stall goes on after the last pipeline has arrived.
    pub(super) stall_time: Duration,
    /// The first sender that arrives during `CLIENT PAUSE`. The pause lasts until all have sent.
    pub(super) pause_from: Option<usize>,
    pub(super) workers: Workers,
    pub(super) login: Login,
    pub(super) uses_tracking: bool,
    /// Each pipeline begins with a blocking pop of a job that is already there.
    pub(super) pops_first: bool,
    pub(super) shape: Shape,
    /// How often a pipeline repeats the shape.
    pub(super) rounds: usize,
    /// What each sender does after it has sent.
    pub(super) endings: Vec<Ending>,
}

/// The node that the clients use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    SoleNode,
    Leader,
    Follower,
}

/// What delays kvd's commits. Redis runs without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    QuickDisk,
    SlowSyncs,
    HungSync,
    FrozenFollower,
}

impl Trouble {
    pub(super) fn is_stall(self) -> bool {
        matches!(self, Trouble::HungSync | Trouble::FrozenFollower)
    }
}

/// The clients that take jobs from the shape's queue with a blocking command.
#[derive(Debug, Clone, Copy)]
pub(super) struct Workers {
    pub(super) count: usize,
    pub(super) habit: Habit,
    /// They use `BLMOVE` and `LREM`, or `XACK`.
    pub(super) acknowledge: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Habit {
    /// They are blocked at the start, and come back right after each job.
    Idle,
    /// They have a backlog at the start, and each job takes a moment.
    Busy,
    /// They are blocked at the start, and do not come back after their job.
    OneJob,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Login {
    DefaultUser,
    /// Senders have several users in turn, and wait for the reply to `AUTH`.
    BeforePipeline,
    /// Senders have several users in turn, and their pipelines begin with `AUTH`.
    InPipeline,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Waits,
    Closes,
    /// It closes its writing side at once, and reads.
    HalfCloses,
    /// It closes a moment after the server has read its pipeline. The next sender is its retry.
    TimesOut,
}

impl Ending {
    pub(super) fn reads_replies(self) -> bool {
        matches!(self, Ending::Waits | Ending::HalfCloses)
    }
}

impl Program {
    pub(super) fn generate(seed: u64) -> Self {
        use Habit::{Busy, Idle, OneJob};
        let mut dice = Dice(StdRng::seed_from_u64(seed));
        let trouble = dice.pick(&[
            Trouble::QuickDisk,
            Trouble::SlowSyncs,
            Trouble::SlowSyncs,
            Trouble::HungSync,
            Trouble::FrozenFollower,
        ]);
        let place = if trouble == Trouble::FrozenFollower {
            Place::Leader
        } else {
            dice.pick(&[Place::SoleNode, Place::Follower])
        };
        let (endings, mut rounds) = dice.senders();
        let uses_tracking = dice.one_in(6);
        let mut shape = dice.shape();
        // A shape that ends its batch in each round hides what else costs commits.
        let is_unbroken = rounds > SERIAL_ROUNDS_MAX && !dice.one_in(4);
        while is_unbroken && shape.batch_ends(uses_tracking) > 0 {
            shape = dice.shape();
        }
        if endings.contains(&Ending::Closes) {
            rounds = rounds.min(CLOSING_ROUNDS_MAX);
        }
        if shape.batch_ends(uses_tracking) > 0 {
            rounds = rounds.min(SERIAL_ROUNDS_MAX);
        }
        // Only a client that still reads can show what becomes of a pop that a stall has delayed.
        let shows_withdrawal = trouble.is_stall() && endings.contains(&Ending::HalfCloses);
        let pops_first = dice.one_in(if shows_withdrawal { 2 } else { 8 });
        let later_sender = dice.0.random_range(0..endings.len());
        let pause_from = dice.pick(&[0, later_sender]);
        Program {
            seed,
            place,
            trouble,
            stall_time: dice.stall_time(pops_first),
            pause_from: dice.one_in(6).then_some(pause_from),
            workers: Workers {
                count: dice.pick(&[0, 0, 1, 2, 2, 4, 4, 10]),
                habit: dice.pick(&[Idle, Idle, Idle, Busy, OneJob]),
                acknowledge: shape.queue != Queue::SortedSet && dice.one_in(3),
            },
            login: dice.pick(&[Login::DefaultUser, Login::BeforePipeline, Login::InPipeline]),
            uses_tracking,
            pops_first,
            shape,
            rounds,
            endings,
        }
    }

    /// Whether this sender arrives during the pause, and closes in it.
    pub(super) fn leaves_in_pause(&self, sender: usize) -> bool {
        self.endings[sender] != Ending::Waits && self.pause_from.is_some_and(|from| sender >= from)
    }

    /// Whether the writes of later senders have to follow this sender's.
    pub(super) fn precedes_later_senders(&self, sender: usize) -> bool {
        self.endings[sender] != Ending::Waits && !self.pops_first
    }

    /// Whether the senders' writes have only one right order.
    pub(super) fn is_ordered(&self) -> bool {
        (0..self.endings.len() - 1).all(|sender| self.precedes_later_senders(sender))
    }
}

impl fmt::Display for Program {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}, {:?}", self.place, self.trouble)?;
        if self.trouble.is_stall() {
            write!(out, " for {:?} more", self.stall_time)?;
        }
        if let Some(sender) = self.pause_from {
            write!(out, ", paused from sender {sender} on")?;
        }
        if self.workers.count > 0 {
            write!(out, ", {:?} on a {:?}", self.workers, self.shape.queue)?;
        }
        write!(out, ", login {:?}, senders", self.login)?;
        for run in self.endings.chunk_by(|a, b| a == b) {
            write!(out, " {}x{:?}", run.len(), run[0])?;
        }
        Ok(())
    }
}

struct Dice(StdRng);

impl Dice {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.0.random_range(0..from.len())]
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.0.random_range(0..count) == 0
    }

    /// Each of `operations` with a chance of one in `count`, in any order.
    fn some(&mut self, count: u32, operations: &[Operation]) -> Vec<Operation> {
        let mut chosen = operations.to_vec();
        chosen.retain(|_| self.one_in(count));
        chosen.shuffle(&mut self.0);
        chosen
    }

    fn stall_time(&mut self, has_pops: bool) -> Duration {
        let ms = if has_pops {
            // A half-closed client's pop has 100 ms to reach a majority, and 1 s to reach the log.
            self.pick(&[0, 300, 1200, 1200])
        } else if self.one_in(30) {
            // A queue that waits for this long could be taken for an overload.
            6000
        } else {
            self.pick(&[0, 0, 300])
        };
        Duration::from_millis(ms)
    }

    /// The senders' endings, and their rounds: a few long pipelines, or many short ones.
    fn senders(&mut self) -> (Vec<Ending>, usize) {
        use Ending::{Closes, HalfCloses, TimesOut, Waits};
        let long = self.pick(&[2, 120, 120, 200, 200, 400]);
        let short = self.pick(&[1, 1, 2]);
        let crowd = self.pick(&[3, 60, 100]);
        match self.0.random_range(0..10) {
            0..3 => (vec![Waits], long),
            3 => {
                let ending = self.pick(&[Waits, Closes, HalfCloses, HalfCloses]);
                (vec![ending; self.pick(&[1, 3])], long.min(120))
            }
            4 => (vec![TimesOut, TimesOut, Waits], long.min(120)),
            5..9 => {
                let ending = self.pick(&[Closes, Closes, HalfCloses, HalfCloses, TimesOut]);
                let mut endings = vec![ending; crowd];
                endings.extend(self.one_in(3).then_some(Waits));
                (endings, short)
            }
            _ => {
                let any = |_| self.pick(&[Waits, Closes, HalfCloses, TimesOut]);
                ((0..12).map(any).collect(), short)
            }
        }
    }

    fn shape(&mut self) -> Shape {
        let queue = self.pick(&[Queue::List, Queue::List, Queue::Stream, Queue::SortedSet]);
        let mut operations = match self.0.random_range(0..6) {
            0..3 => self.queue_operations(queue),
            3 => self.counter_operations(),
            4 => [self.counter_operations(), self.queue_operations(queue)].concat(),
            _ => self.lock_operations(),
        };
        operations.extend(self.some(8, &[Operation::Publish]));
        let wrapper = self.pick(&[
            Wrapper::Pipeline,
            Wrapper::Pipeline,
            Wrapper::Pipeline,
            Wrapper::Transaction,
            Wrapper::WatchedTransaction,
            Wrapper::Script,
            Wrapper::ScriptInTransaction,
        ]);
        let some_wrapped = self.0.random_range(1..=operations.len());
        let wrapped = self.pick(&[some_wrapped, operations.len()]);
        let rare = [Operation::Wait, Operation::KeyCount, Operation::Keys];
        for operation in self.some(9, &rare) {
            let at = self.0.random_range(wrapped..=operations.len());
            operations.insert(at, operation);
        }
        Shape {
            queue,
            wrapper,
            plain: operations.split_off(wrapped),
            wrapped: operations,
            scripts_name_queue: self.one_in(2),
        }
    }

    fn queue_operations(&mut self, queue: Queue) -> Vec<Operation> {
        let keep = self.pick(&[10_000, 10_000, 1, 5]);
        let mut operations = if self.one_in(2) {
            vec![Operation::Push]
        } else if queue == Queue::Stream {
            vec![Operation::CappedPush(keep)]
        } else {
            vec![Operation::Push, Operation::Trim(keep)]
        };
        let others = [
            Operation::ExpireQueue,
            Operation::QueueLength,
            Operation::QueueTtl,
        ];
        operations.extend(self.some(4, &others));
        operations
    }

    fn counter_operations(&mut self) -> Vec<Operation> {
        let others = [
            Operation::CountForUser,
            Operation::ExpireCounter,
            Operation::ReadCounter,
        ];
        [vec![Operation::Increment], self.some(3, &others)].concat()
    }

    fn lock_operations(&mut self) -> Vec<Operation> {
        let mut operations = vec![Operation::Lock, Operation::Increment];
        operations.extend(self.some(3, &[Operation::RenewLock]));
        operations.extend((!self.one_in(4)).then_some(Operation::Unlock));
        operations
    }
}
