//! `kvd plugin install`: copies a plugin to the search path under its engine's name.

use std::env::consts::{DLL_PREFIX, DLL_SUFFIX};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use kvd::exit;
use kvd_plugin_api::host::{self, Places, Plugin};
use tempfile::NamedTempFile;

use super::{checkout, compile, find, refused, workshop};
use crate::Failed;
use crate::output::say;

#[derive(Debug, clap::Args)]
pub(crate) struct InstallFlags {
    /// Git URL, crate folder or library. The name of a shipped engine also works while the sources
    /// that kvd was built from exist
    source: String,
    /// Plugin to install if the source has several, for example sled
    name: Option<String>,
    /// Git branch, tag or commit [default: the repository's default branch]
    #[arg(long, visible_aliases = ["branch", "tag"])]
    rev: Option<String>,
    /// Cargo profile to build with
    #[arg(long, default_value = "release")]
    profile: String,
    /// Destination folder [default: the first writable one of KVD_PLUGIN_PATH, the installation's
    /// lib/kvd/plugins and ~/.local/share/kvd/plugins]
    #[arg(long, value_name = "DIRECTORY")]
    to: Option<PathBuf>,
}

pub(super) fn install(flags: &InstallFlags) -> Result<(), Failed> {
    let scratch = workshop(None)?;
    let library = obtain(flags, scratch.path())?;
    let (folder, mut copy) = stage(flags.to.as_deref())?;
    let mut original = File::open(&library).map_err(|error| Failed::io(&library, &error))?;
    io::copy(&mut original, &mut copy)
        .and_then(|_| {
            copy.as_file()
                .set_permissions(Permissions::from_mode(0o644))
        })
        .and_then(|()| copy.as_file().sync_all())
        .map_err(|error| Failed::io(&folder, &error))?;
    // Loading the copy also shows that the plugin finds its own dependencies from the new folder.
    let plugin = Plugin::load(copy.path()).map_err(|error| refused(&flags.source, &error))?;
    let host::Description { name, version, .. } = plugin.describe();
    if name.is_empty() || name.contains('/') {
        return Err(Failed::new(
            exit::CONFIG,
            format!("the engine's name '{name}' cannot be part of a file name"),
        ));
    }
    let path = folder.join(format!(
        "{DLL_PREFIX}kvd_{}{DLL_SUFFIX}",
        name.replace('-', "_")
    ));
    // A rename leaves the old file intact for running nodes, which have it mapped.
    copy.persist(&path)
        .map_err(|failed| Failed::io(&path, &failed.error))?;
    kvd::data_dir::sync_dir(&folder).map_err(|error| Failed::io(&folder, &error))?;
    say!("installed {name} {version} as {}", path.display());
    match find(&name).ok() {
        found if found == fs::canonicalize(&path).ok() => {
            say!("use it: kvd --backend {name} DIRECTORY")
        }
        found => say!(
            "warning: --backend {name} finds {}; put {} first in KVD_PLUGIN_PATH",
            found.unwrap_or_else(|| "nothing".into()).display(),
            folder.display()
        ),
    }
    Ok(())
}

/// Returns the source's library, after cloning and building in `scratch` if necessary.
fn obtain(flags: &InstallFlags, scratch: &Path) -> Result<PathBuf, Failed> {
    let source = flags.source.as_str();
    let path = Path::new(source);
    let is_crate = |folder: &Path| folder.join("Cargo.toml").is_file();
    let build =
        |folder: &Path| compile::build(folder, flags.name.as_deref(), &flags.profile, scratch);
    let is_git = match path.exists() {
        true => path.join("HEAD").is_file() && path.join("objects").is_dir(),
        false => source.contains("://") || source.contains('@') && source.contains(':'),
    };
    if is_git || flags.rev.is_some() {
        return build(&compile::git_clone(source, flags.rev.as_deref(), scratch)?);
    }
    if let Ok(path) = fs::canonicalize(path) {
        return match path.parent() {
            Some(folder) if path.ends_with("Cargo.toml") => build(folder),
            _ if is_crate(&path) => build(&path),
            _ => host::resolve(&path.to_string_lossy(), &Places::default()).map_err(|error| {
                Failed::new(exit::CONFIG, format!("{source}: {error}")).with_hint(error.hint())
            }),
        };
    }
    let shipped = checkout().map(|root| root.join("plugins").join(source.to_lowercase()));
    if let Some(folder) = shipped.filter(|folder| is_crate(folder)) {
        return build(&folder);
    }
    let message = format!("'{source}' is not a git URL, a crate folder or a library");
    let hint = "for a shipped engine, give kvd's repository: kvd plugin install GIT_URL sled";
    Err(Failed::new(exit::USAGE, message).with_hint(Some(hint)))
}

/// Chooses the destination folder and creates a temporary file in it.
fn stage(given: Option<&Path>) -> Result<(PathBuf, NamedTempFile), Failed> {
    let folders = match given {
        Some(folder) => vec![folder.to_owned()],
        None => Places::of_process().install_folders(),
    };
    let mut failed = Failed::new(exit::IO, "there is no plugin folder");
    for folder in folders {
        let error = match fs::create_dir_all(&folder).and_then(|()| NamedTempFile::new_in(&folder))
        {
            Ok(file) => return Ok((folder, file)),
            Err(error) => error,
        };
        failed = Failed::io(&folder, &error);
        if !matches!(
            error.kind(),
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
        ) {
            break;
        }
    }
    Err(failed.with_hint(Some("--to DIRECTORY installs to another folder")))
}
