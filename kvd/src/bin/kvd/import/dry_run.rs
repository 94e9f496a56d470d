//! `--dry-run`: reads the source, and lists what would not fit.

use kvd::env::{Clock as _, SystemClock};
use kvd_core::keyspace::Limits;
use kvd_core::rdb;
use kvd_core::rdb::Value;
use kvd_core::rdb::file::Key;

use super::dataset::{Dataset, Sink, expires_by, misfit, named};
use super::load::Libraries;
use super::summary::Summary;
use super::target::{Clock, Target};
use super::{Error, Import, Result};

struct Checker {
    limits: Limits,
    clock: Clock,
    libraries: Libraries,
    summary: Summary,
    misfits: u64,
    say: fn(&str),
}

impl Import {
    /// Changes nothing, and needs no cluster.
    pub(crate) fn dry_run(&self) -> Result<()> {
        let mut dataset = Dataset::open(self)?;
        let (limits, clock) = self.inspect_target().unwrap_or_else(|error| {
            (self.say)(&format!("assuming the default limits ({error})"));
            (
                Limits::default(),
                Clock::starting_at(SystemClock.wall_us() / 1000),
            )
        });
        let mut checker = Checker {
            limits,
            clock,
            libraries: Libraries::default(),
            summary: Summary::default(),
            misfits: 0,
            say: self.say,
        };
        dataset.read(self, "checking", limits, &mut checker)?;
        (self.say)(&format!(
            "dry run: this would be imported from {}\n{}",
            self.source, checker.summary
        ));
        if checker.misfits > 0 {
            return Err(Error::found(format!(
                "keys or libraries that do not fit: {}",
                checker.misfits
            )));
        }
        (self.say)("everything fits");
        Ok(())
    }

    fn inspect_target(&self) -> Result<(Limits, Clock)> {
        let mut target = Target::connect(&self.target, self.requests.clone())?;
        if !self.replace && !target.status()?.is_vacant {
            (self.say)("warning: the cluster is not empty, so the import needs --replace");
        }
        Ok((target.limits, target.clock))
    }
}

impl Checker {
    fn list(&mut self, misfit: &str) {
        self.misfits += 1;
        (self.say)(&format!("does not fit: {misfit}"));
    }
}

impl Sink for Checker {
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<()> {
        let mut found = None;
        let of_value = value.read(|kind, _| {
            found = Some(kind);
            Ok(())
        })?;
        if expires_by(key, self.now_ms()) {
            self.summary.expired += 1;
        } else if let Some(reason) = misfit(key, self.limits).or(of_value) {
            let offset = key
                .offset
                .map_or(String::new(), |offset| format!("offset {offset}, "));
            self.list(&format!("{offset}{}: {reason}", named(key)));
        } else if let Some(kind) = found {
            self.summary.count(key, kind);
        }
        Ok(())
    }

    fn library(&mut self, code: Vec<u8>) -> Result<()> {
        match self.libraries.add(code, self.limits) {
            Ok(()) => self.summary.libraries += 1,
            Err(error) => self.list(&error.message),
        }
        Ok(())
    }

    fn note(&mut self, text: String) {
        self.summary.note(text);
    }

    fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }
}
