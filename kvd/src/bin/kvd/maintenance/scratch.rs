//! A temporary data directory, for the subcommands that read a backup or an archive.

use std::fs;
use std::path::PathBuf;

use kvd::config::EngineFlags;
use kvd::data_dir::Birth;
use kvd::offline::archive::Rebuilt;
use kvd::{exit, progress};
use tempfile::TempDir;

use super::engine;
use crate::{Failed, import, signals};

#[derive(Debug, clap::Args)]
pub(crate) struct ScratchFlags {
    /// Directory for a temporary copy of the data [default: the first writable of $TMPDIR, /var/tmp,
    /// /tmp, $KVD_DIR and the working directory]
    #[arg(long, value_name = "DIRECTORY")]
    spool_dir: Option<PathBuf>,
    #[command(flatten)]
    engine: EngineFlags,
}

impl ScratchFlags {
    /// It holds a copy of the data, so a signal removes it too.
    fn create_folder(&self) -> Result<TempDir, Failed> {
        let parent = import::spool_dir(self.spool_dir.as_deref())?;
        let created = TempDir::with_prefix_in("kvd-scratch-", &parent);
        let folder = created.map_err(|error| Failed::io(&parent, &error))?;
        let path = folder.path().to_owned();
        signals::on_stop(move || {
            // The engine may be adding a file.
            let _ = fs::remove_dir_all(&path).or_else(|_| fs::remove_dir_all(&path));
            std::process::exit(exit::INTERRUPTED);
        })?;
        Ok(folder)
    }

    /// An empty state, whose files last as long as `folder`, or until the next call with `number`.
    pub(super) fn create(
        &self,
        folder: &mut Option<TempDir>,
        number: usize,
    ) -> Result<Rebuilt, Failed> {
        let engine = engine(&self.engine, None)?;
        let folder = match folder {
            Some(folder) => folder,
            none => none.insert(self.create_folder()?),
        };
        let birth = Birth {
            name: "scratch".to_owned(),
            backend: engine.name,
            found: true,
        };
        let path = folder.path().join(format!("data{number}"));
        if path.exists() {
            fs::remove_dir_all(&path).map_err(|error| Failed::io(&path, &error))?;
        }
        Ok(Rebuilt::create(
            &path,
            &birth,
            &engine.open,
            progress::bytes,
        )?)
    }
}
