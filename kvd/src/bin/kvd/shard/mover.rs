//! Measures a plan, prints it, and moves its slots step by step.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use kvd::env::stopwatch;
use kvd::progress;
use kvd_core::keyspace::SlotRange;
use kvd_core::keyspace::transfer::Size;
use kvd_core::resp::Reply;

use super::goal::Goal;
use super::link::{number, unexpected};
use super::plan::Transfer;
use super::reservation::Reservation;
use super::shards::Shards;
use super::throttle::Throttle;
use super::users::{self, DROP_HINT};
use super::{GRACE, MoverFlags, PATIENCE};
use crate::Result;
use crate::client::retry::{check_stop, persist, retry, wait_until};
use crate::client::{Cause, SlotSet, field, items};
use crate::output::{self, say};

/// The time between lines of progress without a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

const PAUSE_POLL: Duration = Duration::from_millis(100);

pub(super) struct Mover {
    is_forced: bool,
    may_drop_login: bool,
    throttle: Throttle,
    is_dry: bool,
    /// Prints nothing.
    pub(super) is_quiet: bool,
    pub(super) reservation: Reservation,
    /// The slots that only `--force` moves.
    large: SlotSet,
}

/// The transfers of a goal, each with its size.
type Plan = Vec<(Transfer, Size)>;

impl Mover {
    pub(super) fn new(moving: MoverFlags, is_dry: bool) -> Self {
        Mover {
            is_forced: moving.force,
            may_drop_login: moving.allow_no_login,
            throttle: Throttle::new(moving.rate),
            is_dry,
            is_quiet: false,
            reservation: Reservation::new(),
            large: SlotSet::default(),
        }
    }

    /// Moves slots until the goal is reached. The shards stay reserved afterwards.
    pub(super) fn reach(&mut self, shards: &mut Shards, goal: Goal) -> Result {
        retry(GRACE, || {
            shards.refresh()?;
            goal.plan(shards, &self.large).map(drop)
        })?;
        if self.is_dry {
            return self.preview(shards, &goal);
        }
        self.reservation.extend(shards)?;
        // The last move of a killed command may still be running.
        let plan = retry(PATIENCE, || {
            shards.refresh_at_rest()?;
            self.measure(shards, &goal)
        })?;
        self.compare_users(shards, &plan)?;
        self.print(shards, &plan);
        if plan.is_empty() {
            return Ok(());
        }
        let transfers = Vec::from_iter(plan.iter().map(|(transfer, _)| *transfer));
        let is_count = matches!(goal, Goal::Take { count: Some(_), .. });
        let goal = goal.fixed(&transfers);
        let hint = match &goal {
            Goal::Move { slots, to } if is_count => {
                format!("to continue, move the slots {slots} --to {to}")
            }
            _ => "no key is lost; repeat the command to continue".to_owned(),
        };
        let moved = self.execute(shards, &goal, transfers);
        moved.map_err(|error| error.or_hint(hint))?;
        // The maps would agree in a moment anyway.
        drop(shards.call_any(&["SHARD", "SYNC"]));
        Ok(())
    }

    /// Prints the plan for the status as it is.
    pub(super) fn preview(&mut self, shards: &mut Shards, goal: &Goal) -> Result {
        let plan = retry(GRACE, || self.measure(shards, goal))?;
        self.compare_users(shards, &plan)?;
        self.print(shards, &plan);
        Ok(())
    }

    /// Plans until the plan has no slot that turns out to be too large.
    fn measure(&mut self, shards: &mut Shards, goal: &Goal) -> Result<Plan> {
        let _spinner = (!self.is_quiet).then(|| progress::spinner("measuring slots"));
        let mut sizes = BTreeMap::new();
        loop {
            let (known, mut plan) = (self.large.len(), Plan::new());
            for transfer in goal.plan(shards, &self.large)? {
                let size = match sizes.entry(transfer.range) {
                    Entry::Occupied(entry) => *entry.get(),
                    Entry::Vacant(entry) => {
                        check_stop()?;
                        let call = |args: &[&str]| shards.call(transfer.from, args);
                        let (size, large) = measure(transfer.range, call)?;
                        if !self.is_forced {
                            self.large.0.extend(large);
                        }
                        *entry.insert(size)
                    }
                };
                plan.push((transfer, size));
            }
            if self.large.len() == known {
                return check(shards, &plan, self.is_dry, self.may_drop_login).map(|()| plan);
            }
        }
    }

    fn compare_users(&self, shards: &mut Shards, plan: &Plan) -> Result {
        let pairs = BTreeSet::from_iter(plan.iter().map(|(it, _)| (it.from, it.to)));
        let warnings = users::check_moves(shards, &pairs, self.may_drop_login)?;
        for warning in warnings.iter().filter(|_| !self.is_quiet) {
            say!("warning: {}", output::printable(warning));
        }
        Ok(())
    }

    fn print(&self, shards: &Shards, plan: &Plan) {
        if self.is_quiet {
            return;
        }
        if !self.large.is_empty() {
            say!("{}", staying(&self.large));
        }
        if plan.is_empty() {
            return say!("no slots to move");
        }
        let (mut pairs, mut total) = (BTreeMap::<_, (SlotSet, Size)>::new(), Size::default());
        for (transfer, size) in plan {
            let pair = pairs.entry((transfer.from, transfer.to)).or_default();
            pair.0.0.extend(transfer.range.slots());
            pair.1 += *size;
            total += *size;
        }
        let name = |at: usize| shards.status.shards[at].name.clone();
        let rows = pairs.iter().map(|((from, to), (slots, size))| {
            [
                name(*from),
                name(*to),
                slots.len().to_string(),
                size.keys.to_string(),
                HumanBytes(size.bytes).to_string(),
                slots.brief(),
            ]
        });
        let headings = ["FROM", "TO", "SLOTS", "KEYS", "SIZE", "RANGES"];
        say!("{}", output::table(headings, rows));
        if self.is_dry {
            let slots: usize = pairs.values().map(|(slots, _)| slots.len()).sum();
            say!("would move {} with {}", counted(slots, "slot"), show(total));
        }
    }

    /// Any transient failure leaves the outcome of a move open, so the plan is then made anew.
    fn execute(&mut self, shards: &mut Shards, goal: &Goal, transfers: Vec<Transfer>) -> Result {
        let mut meter = Meter::new(&transfers, self.is_quiet);
        let (mut first, announced) = (Some(transfers), self.large.clone());
        persist(PATIENCE, |has_progressed| {
            let transfers = match first.take() {
                Some(transfers) => transfers,
                None => {
                    shards.refresh_at_rest()?;
                    goal.plan(shards, &self.large)?
                }
            };
            meter.expect(&transfers);
            for mut transfer in transfers {
                loop {
                    wait_until(self.throttle.due)?;
                    let began = stopwatch();
                    let (moved, size) = self.step(shards, transfer)?;
                    *has_progressed = true;
                    meter.add(moved, size);
                    self.throttle.record(size, began, stopwatch());
                    match SlotRange::new(moved.last + 1, transfer.range.last) {
                        Some(rest) => transfer.range = rest,
                        None => break,
                    }
                }
            }
            Ok(())
        })?;
        meter.finish(&SlotSet(&self.large.0 - &announced.0));
        Ok(())
    }

    /// Moves the first slots of a transfer, and returns them.
    fn step(&mut self, shards: &mut Shards, transfer: Transfer) -> Result<(SlotRange, Size)> {
        let Transfer { from, to, range } = transfer;
        let [first, last] = [range.first, range.last].map(|slot| slot.to_string());
        let to = shards.status.shards[to].name.clone();
        let mut args = vec!["SHARD", "MOVE", &first, &last, &to];
        args.extend(["TOKEN", &self.reservation.token]);
        let bytes = self.throttle.budget.map(|bytes| bytes.to_string());
        args.extend(bytes.iter().flat_map(|bytes| ["BYTES", bytes]));
        args.extend(self.is_forced.then_some("FORCE"));
        match call_source(shards, from, &args, self.may_drop_login) {
            Ok(reply) => {
                let moved = SlotRange::new(range.first, number::<u16>(field(&reply, "last"))?);
                Ok((moved.ok_or_else(unexpected)?, size_in(&reply)?))
            }
            Err(error) if error.is_transient || self.is_forced => Err(error),
            // The slot may have grown, or copies may be slower than the source had assumed.
            Err(error) => {
                let slot = SlotRange {
                    last: range.first,
                    ..range
                };
                match measure(slot, |args| shards.call(from, args)) {
                    Ok((_, large)) if !large.is_empty() => {
                        self.large.0.extend(large);
                        Err(error.transient())
                    }
                    Err(unmeasured) if unmeasured.is_transient => Err(unmeasured),
                    _ => Err(error),
                }
            }
        }
    }
}

/// Asks each source whether its targets would take their slots, so that a refusal comes before any move.
fn check(shards: &mut Shards, plan: &Plan, is_dry: bool, may_drop_login: bool) -> Result {
    let (mut pairs, mut bytes) = (BTreeMap::new(), BTreeMap::<_, u64>::new());
    for (transfer, size) in plan {
        pairs.insert((transfer.from, transfer.to), transfer.range.first);
        *bytes.entry(transfer.to).or_default() += size.bytes;
    }
    for ((from, to), slot) in pairs {
        let target = &shards.status.shards[to];
        // The dry run of `add` plans with a shard that is not there yet.
        if !target.members.is_empty() {
            let (name, slot, bytes) = (
                target.name.clone(),
                slot.to_string(),
                bytes[&to].to_string(),
            );
            let args = [
                "SHARD", "MOVE", &slot, &slot, &name, "BYTES", &bytes, "CHECK",
            ];
            match call_source(shards, from, &args, may_drop_login) {
                // A dry run does not keep other commands from moving slots.
                Err(error) if is_dry && error.cause == Cause::NotOwner => {}
                checked => drop(checked?),
            }
        }
    }
    Ok(())
}

fn call_source(
    shards: &mut Shards,
    from: usize,
    args: &[&str],
    may_drop_login: bool,
) -> Result<Reply> {
    loop {
        match shards.call(from, args) {
            // Only now, because a source of 0.3.0 does not know the option.
            Err(error) if error.cause == Cause::DropsLogin && may_drop_login => {
                return call_source(shards, from, &[args, &["NOLOGIN"]].concat(), false);
            }
            Err(error) if error.cause == Cause::DropsLogin => return Err(error.hint(DROP_HINT)),
            // Another tool has moved it.
            Err(error) if error.cause == Cause::NotOwner => return Err(error.transient()),
            // A pause ends with its backup, however long that takes.
            Err(error) if error.cause == Cause::Paused => wait_until(stopwatch() + PAUSE_POLL)?,
            reply => return reply,
        }
    }
}

/// The size of some of a shard's slots, and those among them that are too large.
pub(super) fn measure(
    range: SlotRange,
    call: impl FnOnce(&[&str]) -> Result<Reply>,
) -> Result<(Size, Vec<u16>)> {
    let [first, last] = [range.first, range.last].map(|slot| slot.to_string());
    let reply = call(&["SHARD", "MEASURE", &first, &last])?;
    let large = items(field(&reply, "large")).iter().map(number);
    Ok((size_in(&reply)?, large.collect::<Result<_>>()?))
}

fn size_in(reply: &Reply) -> Result<Size> {
    Ok(Size {
        keys: number(field(reply, "keys"))?,
        bytes: number(field(reply, "bytes"))?,
    })
}

pub(super) fn show(size: Size) -> String {
    let keys = counted(size.keys as usize, "key");
    format!("{keys} ({})", HumanBytes(size.bytes))
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn staying(large: &SlotSet) -> String {
    format!(
        "left in place, as too large to move within the nodes' --hold: {}; --force moves a large slot",
        large.phrase()
    )
}

/// Shows the progress: as a bar on a terminal, and otherwise in lines.
struct Meter {
    /// `None` if nothing is to be shown.
    bar: Option<ProgressBar>,
    total: usize,
    done: usize,
    size: Size,
    began: Duration,
    next_line: Duration,
}

impl Meter {
    fn new(transfers: &[Transfer], is_quiet: bool) -> Self {
        let total = count(transfers);
        Meter {
            bar: (!is_quiet).then(|| progress::items("moving slots", Some(total as u64))),
            total,
            done: 0,
            size: Size::default(),
            began: stopwatch(),
            next_line: Duration::ZERO,
        }
    }

    /// Takes what remains from a new plan. It also counts a move whose reply was lost.
    fn expect(&mut self, transfers: &[Transfer]) {
        self.done = self.done.max(self.total.saturating_sub(count(transfers)));
        self.total = self.done + count(transfers);
    }

    fn add(&mut self, moved: SlotRange, size: Size) {
        self.done += moved.count();
        self.size += size;
        let Some(bar) = &self.bar else { return };
        let (done, total, size) = (self.done, self.total, show(self.size));
        if !bar.is_hidden() {
            bar.set_length(total as u64);
            bar.set_position(done as u64);
            bar.set_message(size);
        } else if done < total && stopwatch() >= self.next_line {
            self.next_line = stopwatch() + LINE_INTERVAL;
            say!("{done} of {total} slots, {size}");
        }
    }

    /// `large` are the slots that have turned out to be too large on the way.
    fn finish(self, large: &SlotSet) {
        let Some(bar) = self.bar else { return };
        bar.finish_and_clear();
        if !large.is_empty() {
            say!("{}", staying(large));
        }
        let (slots, time) = (counted(self.done, "slot"), stopwatch() - self.began);
        say!("moved {slots} with {} in {time:.1?}", show(self.size));
    }
}

fn count(transfers: &[Transfer]) -> usize {
    transfers.iter().map(|it| it.range.count()).sum()
}
