//! One job and one worker, which may close or time out.

use std::time::Duration;

use kvd::outcome::Fate;
use kvd::resp::Reply;
use kvd_tests::history::{fate, text};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::findings::{Check, Finding};
use super::log_times::LogTimes;
use super::round::{Case, Stall, VOTERS};

/// A close or a timeout reaches the leader's queue within this time, even over two slow hops.
const NOTICE_TIME: Duration = Duration::from_millis(400);

/// A client that is not blocked yet may only have closed its writing side. It gets this long for its
/// first look at the keys and its first attempt.
const HALF_CLOSE_GRACE: Duration = Duration::from_millis(1200);

/// A patient worker must have an answer this long after the stall.
const DELIVERY_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Worker {
    /// It is blocked before the push, and closes.
    Closes,
    /// It is blocked before the push, and its command has a timeout.
    TimesOut,
    /// It is blocked before the push, and stays until kvd answers or closes.
    Stays,
    /// It arrives after the push, and closes.
    ArrivesAndCloses,
}

pub(super) struct JobCase<'r> {
    case: Case<'r>,
    worker: Worker,
    sent_at: Instant,
    /// When the worker means to close, or its command times out.
    deadline: Instant,
    /// When it got its reply, or either side closed.
    left_at: Instant,
    reply: Option<Reply>,
}

impl<'r> JobCase<'r> {
    pub(super) async fn play(case: Case<'r>) -> Result<Self, String> {
        let round = case.round;
        let workers = [
            Worker::Closes,
            Worker::TimesOut,
            Worker::Stays,
            Worker::ArrivesAndCloses,
        ];
        let worker = workers[case.id % workers.len()];
        let mut moment = round.moment();
        if worker == Worker::ArrivesAndCloses && round.below(2) == 0 {
            // A leader appends only one entry after it has lost its quorum.
            moment = round.begins;
        }
        let (push_at, pop_at) = match worker {
            Worker::ArrivesAndCloses => (Instant::now(), moment),
            _ => (moment, Instant::now()),
        };
        let deadline = match worker {
            Worker::Stays => round.ends + DELIVERY_TIME,
            _ => moment + round.millis(100..1500),
        };
        let (push, pop) = [
            ("LPUSH {k} job", "BRPOP {k}"),
            ("RPUSH {k} job", "BLPOP {k}:empty {k}"),
            ("ZADD {k} 1 job", "BZPOPMIN {k}"),
        ][round.below(3)];
        let producer = [case, case.through(round.below(VOTERS))][round.below(2)];
        let producing = async {
            let token = text(&producer.answered("ONCE.TOKEN").await?).ok_or("no token")?;
            sleep_until(push_at).await;
            producer.answered(&format!("ONCE {token} 1 {push}")).await
        };
        let working = async {
            sleep_until(pop_at).await;
            let (timeout, closes_at) = match worker {
                Worker::TimesOut => (deadline - pop_at, round.ends + DELIVERY_TIME),
                _ => (Duration::ZERO, deadline),
            };
            let mut client = case.send(&format!("{pop} {}", timeout.as_secs_f64())).await;
            let sent_at = Instant::now();
            let reply = timeout_at(closes_at, client.receive()).await;
            JobCase {
                case,
                worker,
                sent_at,
                deadline,
                left_at: Instant::now(),
                reply: reply.ok().flatten(),
            }
        };
        let (pushed, played) = tokio::join!(producing, working);
        pushed.map(|_| played)
    }

    pub(super) async fn judge(self, log: &LogTimes) -> Result<Vec<Finding>, String> {
        let case = self.case;
        let round = case.round;
        let key = case.key();
        let is_queued = case.answered("EXISTS {k}").await? == Reply::Int(1);
        let is_delivered = matches!(self.reply, Some(Reply::Array(_)));
        let pushes = [log.commands("PUSH", &key), log.commands("ZADD", &key)].concat();
        let pushed_at = pushes.iter().find_map(|push| push.committed_at);
        let pushed_at = pushed_at.ok_or(format!("no majority has synced the push to {key}"))?;
        let pops = [log.commands("POP", &key), log.commands("POPMIN", &key)].concat();
        let appends: Vec<Instant> = pops.iter().map(|pop| pop.appended_at).collect();
        let story = format!(
            "a worker that {:?} at {} sent its pop at {} and left at {} with {:?}; the push \
             committed at {}; pops were appended at {:?}; the job is {}",
            self.worker,
            round.offset(self.deadline),
            round.offset(self.sent_at),
            round.offset(self.left_at),
            self.reply,
            round.offset(pushed_at),
            appends
                .iter()
                .map(|at| round.offset(*at))
                .collect::<Vec<_>>(),
            if is_queued { "queued" } else { "not queued" },
        );
        let mut findings = Vec::new();
        let mut check = |check, holds| findings.push(case.finding(check, holds, &story));

        let follows_commit = appends.iter().all(|at| *at >= pushed_at);
        if !appends.is_empty() {
            check(Check::CommittedElement, follows_commit);
        }
        let mut follows_majority = true;
        if round.lacks_quorum(case.n) && self.sent_at > round.begins {
            follows_majority = appends.iter().all(|at| *at >= round.ends);
            check(Check::Majority, follows_majority);
        }

        let is_kept = if is_delivered {
            !is_queued
        } else if is_queued {
            self.worker != Worker::Stays || self.left_at < self.deadline
        } else {
            let withdrawn_at = self.withdrawn_at(self.left_at, pushed_at);
            fate(self.reply.as_ref()) == Some(Fate::Unknown)
                && follows_commit
                && follows_majority
                && appends.last().is_some_and(|at| *at <= withdrawn_at)
        };
        check(Check::JobKept, is_kept);

        if self.worker == Worker::TimesOut {
            let withdrawn_at = self.withdrawn_at(self.deadline, pushed_at);
            let was_appended = appends
                .iter()
                .any(|at| (pushed_at..=withdrawn_at).contains(at));
            // kvd rounds a timeout to milliseconds.
            let is_early = self.reply == Some(Reply::NullArray)
                && self.left_at + Duration::from_millis(1) < self.deadline;
            if !was_appended {
                check(
                    Check::Timeout,
                    !is_early && self.left_at <= withdrawn_at + NOTICE_TIME,
                );
            }
        }
        Ok(findings)
    }

    /// The end of the window in which the leader may append the pop of a worker that has given up.
    fn withdrawn_at(&self, given_up_at: Instant, pushed_at: Instant) -> Instant {
        let round = self.case.round;
        let is_parted = self.case.n != round.leader
            && (round.lacks_quorum(self.case.n) || round.stall == Stall::IsolatedLeader);
        let may_be_forwarded = self.sent_at.max(pushed_at) <= round.begins;
        let mut noticed_at = given_up_at;
        if self.case.is_frozen() || is_parted && may_be_forwarded {
            noticed_at = noticed_at.max(round.ends);
        }
        if self.worker == Worker::ArrivesAndCloses {
            noticed_at += HALF_CLOSE_GRACE;
        }
        noticed_at + NOTICE_TIME
    }
}
