//! The importer's session in the cluster, and its numbered steps.

use std::time::Duration;

use kvd::env::{Random, stopwatch};
use kvd_core::command::replicated::ingest::records::Writer;
use kvd_core::keyspace::{Db, Limits};

use super::load::Destination;
use super::target::{Status, Target};
use super::{Failed, Import, Result};
use crate::client::Cause;
use crate::client::retry::check_stop;

/// A batch is full at this size. With a key and one more item it still fits a log entry.
const BATCH_BYTES: usize = 512 << 10;

/// A batch is full at this many items or arguments, each of which may change a page of its own.
const BATCH_WEIGHT: usize = 8192;

/// The weight of a command whose result may be much larger than its arguments.
pub(super) const DERIVING_WEIGHT: usize = BATCH_WEIGHT / 16;

/// The batches that may be unanswered while the next one is decoded.
const BATCHES_IN_FLIGHT: usize = 2;

/// The longest time without a step. `kvd import --cutover` recognizes a live importer by them.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(3);

/// The records of one step.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) records: Writer,
    pub(super) weight: usize,
}

impl Batch {
    pub(super) fn is_full(&self) -> bool {
        self.records.bytes.len() >= BATCH_BYTES || self.weight >= BATCH_WEIGHT
    }

    pub(super) fn command(&mut self, db: Db, now_ms: u64, args: &[&[u8]]) {
        let name = &args[0].to_ascii_uppercase()[..];
        let derives = matches!(name, b"BITOP" | b"COPY" | b"SORT") || name.ends_with(b"STORE");
        self.weight += match derives {
            true => DERIVING_WEIGHT,
            false => args.len().div_ceil(3),
        };
        self.records.command(db, now_ms, args);
    }

    /// The records as arguments of a step, none of which may exceed the limit on values.
    pub(super) fn arguments(&self, limits: Limits) -> impl Iterator<Item = &[u8]> {
        self.records.bytes.chunks(limits.value_bytes_max as usize)
    }

    /// Moves the records of `other` to the end.
    pub(super) fn append(&mut self, other: &mut Batch) {
        self.records.bytes.append(&mut other.records.bytes);
        self.weight += std::mem::take(&mut other.weight);
    }
}

pub(super) struct Session {
    pub(super) target: Target,
    /// The committed position in a followed source, or empty.
    pub(super) position: String,
    source: String,
    token: String,
    /// Counts the imports that the cluster has begun.
    number: u64,
    sequence: u64,
    last_step: Duration,
    pub(super) may_have_published: bool,
}

impl Session {
    /// The import that follows `status`. It has not begun yet.
    pub(super) fn new(import: &Import, target: Target, status: &Status) -> Self {
        Session {
            target,
            position: String::new(),
            source: source_name(import),
            token: String::new(),
            number: status.number + 1,
            sequence: 0,
            last_step: stopwatch(),
            may_have_published: false,
        }
    }

    /// `option` is that of IMPORT BEGIN.
    pub(super) fn begin(&mut self, option: Option<&str>) -> Result<()> {
        self.token = new_token();
        claim(
            &mut self.target,
            &self.token,
            self.number,
            &self.source,
            option,
        )?;
        // Until now the previous importer could still advance it.
        self.position = self.target.status()?.position;
        Ok(())
    }

    pub(super) fn stage(&mut self) -> Result<()> {
        self.step("STAGE", None, &Batch::default())
    }

    /// Makes the loaded keys visible.
    pub(super) fn publish(&mut self, position: &str, definitions: &Batch) -> Result<()> {
        self.target.settle(0)?;
        check_stop()?;
        self.publish_loaded(position, definitions)
    }

    /// The same once all keys are acknowledged, even if the user has asked to stop.
    pub(super) fn publish_loaded(&mut self, position: &str, definitions: &Batch) -> Result<()> {
        self.may_have_published = true;
        self.step("PUBLISH", Some(position), definitions)
    }

    /// A step that the cluster has refused has no effect, and another can take its place.
    pub(super) fn apply(&mut self, position: &str, commands: &Batch) -> Result<()> {
        self.step("APPLY", Some(position), commands)
            .inspect_err(|_| self.sequence -= 1)
    }

    pub(super) fn heartbeat(&mut self) -> Result<()> {
        if stopwatch() >= self.last_step + HEARTBEAT {
            self.apply(&self.position.clone(), &Batch::default())?;
        }
        Ok(())
    }

    /// Whether `kvd import --cutover` is waiting.
    pub(super) fn wants_cutover(&mut self) -> Result<bool> {
        let status = self.target.status()?;
        match self.owns(&status) {
            true => Ok(status.wants_cutover),
            false => Err(Failed::refused("the import was aborted or taken over")),
        }
    }

    /// Drops the request of `kvd import --cutover`, and lets that command know. Resuming does both.
    pub(super) fn withdraw_cutover(&mut self) -> Result<()> {
        let token = new_token();
        claim(
            &mut self.target,
            &token,
            self.number + 1,
            &self.source,
            Some("RESUME"),
        )?;
        (self.token, self.number, self.sequence) = (token, self.number + 1, 0);
        Ok(())
    }

    pub(super) fn finish(&mut self) -> Result<()> {
        self.target
            .call(&["IMPORT", "END", &self.token, "FINISHED"])
            .map(drop)
    }

    /// Ends the import unless it can be resumed, and tells the user what is left.
    pub(super) fn fail(&mut self, error: Failed) -> Failed {
        self.target.cluster.forget();
        match self.clean_up() {
            Ok(None) => error,
            Ok(Some(hint)) => error.hint(hint),
            Err(_) => {
                error.hint("the cluster may refuse writes until you run `kvd import --abort`")
            }
        }
    }

    /// Ends the import, if it is still this process's.
    pub(super) fn give_up(&mut self) -> Result<()> {
        self.target.cluster.forget();
        let ended = self.target.call(&["IMPORT", "END", &self.token, "FAILED"]);
        match ended {
            Err(error) if error.cause != Cause::TakenOver => Err(error),
            _ => Ok(()),
        }
    }

    fn clean_up(&mut self) -> Result<Option<&'static str>> {
        let status = self.target.status()?;
        if !self.owns(&status) {
            return Ok(None);
        }
        if !status.position.is_empty() {
            return Ok(Some(
                "the cluster still refuses writes: repeat the command to resume, or run `kvd import --abort`",
            ));
        }
        self.target
            .call(&["IMPORT", "END", &self.token, "FAILED"])?;
        Ok((!self.may_have_published).then_some("the cluster is unchanged"))
    }

    fn owns(&self, status: &Status) -> bool {
        status.is_running() && status.number == self.number
    }

    /// A step with a position is committed when this returns. Others are pipelined.
    fn step(&mut self, name: &str, position: Option<&str>, batch: &Batch) -> Result<()> {
        self.sequence += 1;
        self.last_step = stopwatch();
        let sequence = self.sequence.to_string();
        let words = ["IMPORT", name, &self.token, &sequence]
            .into_iter()
            .chain(position);
        let records = batch.arguments(self.target.limits);
        self.target
            .cluster
            .send(&Vec::from_iter(words.map(str::as_bytes).chain(records)));
        let Some(position) = position else {
            check_stop()?;
            return self.target.settle(BATCHES_IN_FLIGHT);
        };
        self.target.settle(0)?;
        position.clone_into(&mut self.position);
        Ok(())
    }
}

/// The hidden databases, after [`Session::stage`].
impl Destination for Session {
    fn load(&mut self, _shard: usize, keys: Batch) -> Result<()> {
        self.step("LOAD", None, &keys)
    }

    fn limits(&self) -> Limits {
        self.target.limits
    }

    fn level(&self) -> u16 {
        self.target.level
    }

    fn now_ms(&self) -> u64 {
        self.target.clock.now_ms()
    }
}

/// How the cluster records the source.
pub(super) fn source_name(import: &Import) -> String {
    format!("{:.200}", import.source.to_string())
}

fn new_token() -> String {
    format!("{:016x}", Random::from_os().next())
}

/// Makes `token` the owner of import `number`.
fn claim(
    target: &mut Target,
    token: &str,
    number: u64,
    source: &str,
    option: Option<&str>,
) -> Result<()> {
    let words = ["IMPORT", "BEGIN", token, &number.to_string(), source];
    target.call(&[&words, option.as_slice()].concat()).map(drop)
}
