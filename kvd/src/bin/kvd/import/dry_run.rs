//! `--dry-run`: reads the source, and lists what would not fit.

use kvd::env::{Clock as _, SystemClock};
use kvd_core::keyspace::Limits;
use kvd_core::rdb;
use kvd_core::rdb::Value;
use kvd_core::rdb::file::Key;

use super::dataset::{Dataset, Sink, expires_by};
use super::load::Libraries;
use super::skip::{Misfit, key_misfit};
use super::summary::Summary;
use super::target::{Clock, Target};
use super::{Error, Import, Result};

struct Checker {
    limits: Limits,
    clock: Clock,
    libraries: Libraries,
    summary: Summary,
    say: fn(&str),
}

impl Import {
    /// Changes nothing, and needs no cluster.
    pub(crate) fn dry_run(&self) -> Result<()> {
        let mut dataset = Dataset::open(self)?;
        let (limits, clock, is_cluster) = self.inspect_target().unwrap_or_else(|error| {
            (self.say)(&format!("assuming the default limits ({error})"));
            (
                Limits::default(),
                Clock::starting_at(SystemClock.wall_us() / 1000),
                false,
            )
        });
        let mut checker = Checker {
            limits,
            clock,
            libraries: Libraries::default(),
            summary: Summary::default(),
            say: self.say,
        };
        dataset.read(self, "checking", limits, &mut checker)?;
        (self.say)(&format!(
            "dry run: this would be imported from {}\n{}",
            self.source, checker.summary
        ));
        self.mention_cluster_mode(dataset.seems_standalone(), is_cluster);
        match checker.summary.skipped {
            0 => (self.say)("everything fits"),
            _ if self.skip_incompatible => (self.say)("everything else fits"),
            count => {
                let message = format!("keys, libraries or commands that do not fit: {count}");
                return Err(Error::found(message).hint("--skip-incompatible imports the rest"));
            }
        }
        Ok(())
    }

    fn inspect_target(&self) -> Result<(Limits, Clock, bool)> {
        let mut target = Target::connect(&self.target, self.requests.clone())?;
        if !self.replace && !target.status()?.is_vacant {
            (self.say)("warning: the cluster is not empty, so the import needs --replace");
        }
        Ok((target.limits, target.clock, target.is_cluster))
    }
}

impl Sink for Checker {
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<Option<String>> {
        let mut found = None;
        let of_value = value.read(|kind, _| {
            found = Some(kind);
            Ok(())
        })?;
        if expires_by(key, self.now_ms()) {
            self.summary.expired += 1;
            return Ok(None);
        }
        let misfit = key_misfit(key.db, &key.name, self.limits).or(of_value);
        if let (None, Some(kind)) = (&misfit, found) {
            self.summary.count(key, kind);
        }
        Ok(misfit)
    }

    fn library(&mut self, code: &[u8]) -> Option<String> {
        let misfit = self.libraries.add(code, self.limits);
        self.summary.libraries += usize::from(misfit.is_none());
        misfit
    }

    fn misfit(&mut self, misfit: Misfit) -> Result<()> {
        self.summary.skipped += 1;
        (self.say)(&format!("does not fit: {misfit}"));
        Ok(())
    }

    fn note(&mut self, text: String) {
        self.summary.note(text);
    }

    fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }
}
