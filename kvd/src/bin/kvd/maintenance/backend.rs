//! `kvd backend migrate`: moves a stopped node to another engine.

use kvd::config::{BackendCommand, MigrateFlags};
use kvd::data_dir::KeepOwner;
use kvd::offline::{self, Place};

use super::{engine, engine_of, failed};
use crate::Failed;
use crate::output::say;

/// `kvd backend`.
pub(crate) fn backend(command: BackendCommand) -> Result<(), Failed> {
    match command {
        BackendCommand::Migrate(flags) => migrate(&flags),
    }
}

fn migrate(flags: &MigrateFlags) -> Result<(), Failed> {
    let _owners = [
        KeepOwner::of(&flags.from),
        KeepOwner::like(&flags.to, &flags.from),
    ];
    // Check the new engine before anything is created or opened.
    let new = engine(&flags.new_engine(), None)?;
    let old = engine_of(&flags.old_engine(), "--from-backend", &flags.from)?;
    let from = Place {
        path: &flags.from,
        backend: &old.name,
        open_engine: &old.open,
    };
    let to = Place {
        path: &flags.to,
        backend: &new.name,
        open_engine: &new.open,
    };
    let (migrated, label) =
        offline::migrate_with_progress(&from, &to, new.limits, kvd::progress::bytes)
            .map_err(failed)?;
    say!(
        "migrated {} to {} on {} (was {}): log up to entry {}, applied up to entry {}",
        migrated.name,
        flags.to.display(),
        new.name,
        old.name,
        migrated.last,
        migrated.applied
    );
    say!("keys        {}", migrated.keys);
    say!("digest      {}", migrated.digest);
    if let Some(label) = label {
        say!(
            "shard       {}, one of several; the others keep their engines",
            label.name
        );
    }
    say!(
        "start it: kvd --backend {} {}; do not also start {}, which is the same node",
        flags.backend,
        flags.to.display(),
        flags.from.display()
    );
    Ok(())
}
