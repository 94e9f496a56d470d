//! `--dry-run`: reads the source, and lists what would not fit.

use kvd::env::{Clock as _, SystemClock};
use kvd_core::keyspace::Limits;
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::rdb::file::Key;
use kvd_core::rdb::{self, Value};

use super::dataset::{Dataset, Sink, expires_by};
use super::indexes::Index;
use super::load::Libraries;
use super::shards::{Owners, Targets, common_limits};
use super::skip::{Misfit, key_misfit};
use super::summary::Summary;
use super::target::{Clock, Target};
use super::{Failed, Import, Result};

struct Checker {
    limits: Limits,
    /// The lowest feature level of the shards.
    level: u16,
    shards: usize,
    clock: Clock,
    libraries: Libraries,
    summary: Summary,
    say: fn(&str),
}

impl Import {
    /// Changes nothing, and needs no cluster.
    pub(crate) fn dry_run(&self) -> Result<()> {
        let mut dataset = Dataset::open(self)?;
        let targets = self.inspect_target();
        let (limits, clock) = match &targets {
            Ok(targets) => (common_limits(targets.iter()), targets[0].clock),
            Err(error) => {
                (self.say)(&format!("assuming the default limits ({error})"));
                (
                    Limits::default(),
                    Clock::starting_at(SystemClock.wall_us() / 1000),
                )
            }
        };
        let known = targets.as_deref().unwrap_or_default();
        let levels = known.iter().map(|target| target.level);
        let mut checker = Checker {
            limits,
            level: levels.min().unwrap_or(FEATURE_LEVEL),
            shards: known.len(),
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
        if let Ok(targets) = &targets {
            self.mention_cluster_mode(dataset.seems_standalone(), &targets[0]);
        }
        match checker.summary.skipped {
            0 => (self.say)("everything fits"),
            _ if self.skip_incompatible => (self.say)("everything else fits"),
            count => {
                let message = format!("keys, libraries or commands that do not fit: {count}");
                return Err(Failed::line(kvd::exit::FINDINGS, message)
                    .hint("--skip-incompatible imports the rest"));
            }
        }
        Ok(())
    }

    /// Warns of what would refuse the import.
    fn inspect_target(&self) -> Result<Vec<Target>> {
        let mut targets = Targets::connect(&self.target)?;
        for target in targets.all.iter_mut().filter(|_| !self.replace) {
            if !target.status()?.is_vacant {
                let name = target.shard.as_deref().unwrap_or("the cluster");
                (self.say)(&format!(
                    "warning: {name} is not empty, so the import needs --replace"
                ));
            }
        }
        let served = Owners::ask(targets.all.iter_mut()).and_then(|owners| owners.check_served());
        for error in [self.check_source(&targets), served]
            .into_iter()
            .filter_map(Result::err)
        {
            (self.say)(&format!(
                "warning: {error}; {}",
                error.hint.as_deref().unwrap_or_default()
            ));
        }
        Ok(targets.all)
    }
}

impl Sink for Checker {
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<Option<String>> {
        let mut found = None;
        let of_value = value.at_level(self.level).read(|kind, _| {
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

    fn index(&mut self, index: &Index) -> Option<String> {
        let misfit = index.misfit(self.level, self.shards);
        self.summary.indexes += usize::from(misfit.is_none());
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
