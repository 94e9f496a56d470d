//! Fetches and builds a plugin crate with git and cargo.

use std::env::consts::DLL_SUFFIX;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kvd::exit;
use serde::Deserialize;

use crate::Failed;

/// The parts of `cargo metadata` that are used here.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    manifest_path: PathBuf,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Target {
    crate_types: Vec<String>,
}

/// A `compiler-artifact` message of `cargo build`.
#[derive(Deserialize)]
struct Artifact {
    package_id: String,
    filenames: Vec<String>,
}

/// Clones a repository into `scratch` and returns its work tree.
pub(super) fn git_clone(url: &str, rev: Option<&str>, scratch: &Path) -> Result<PathBuf, Failed> {
    let tree = scratch.join("source");
    let url = url.strip_prefix("git+").unwrap_or(url);
    run(Command::new("git")
        .args(["clone", "--quiet", "--", url])
        .arg(&tree))?;
    let git = |args: &[&str]| run(Command::new("git").args(args).current_dir(&tree));
    if let Some(rev) = rev {
        git(&["checkout", "--quiet", rev, "--"])?;
    }
    git(&["submodule", "update", "--quiet", "--init", "--recursive"])?;
    Ok(tree)
}

/// Builds the plugin in a crate or workspace, and returns its library. `name` picks one of several.
pub(super) fn build(
    folder: &Path,
    name: Option<&str>,
    profile: &str,
    scratch: &Path,
) -> Result<PathBuf, Failed> {
    let name = name.map(short_name);
    // A plugin under `plugins/` may be outside the workspace, as lmdb is.
    let nested = name.as_ref().map(|name| folder.join("plugins").join(name));
    let manifest = [nested.as_deref(), Some(folder)]
        .into_iter()
        .find_map(|folder| folder?.join("Cargo.toml").canonicalize().ok())
        .ok_or_else(|| Failed::new(exit::CONFIG, "the source has no Cargo.toml"))?;
    let package = select(&manifest, name.as_deref())?;
    let mut build = cargo("build", &package.manifest_path);
    build.args(["--lib", "--package", &package.id, "--profile", profile]);
    if std::env::var_os("CARGO_TARGET_DIR").is_none() {
        build.arg("--target-dir").arg(scratch.join("target"));
    }
    run(build.arg("--message-format=json-render-diagnostics"))?
        .lines()
        .filter_map(|line| serde_json::from_str::<Artifact>(line).ok())
        .filter(|artifact| artifact.package_id == package.id)
        .flat_map(|artifact| artifact.filenames)
        .find(|file| file.ends_with(DLL_SUFFIX))
        .map(PathBuf::from)
        .ok_or_else(|| {
            Failed::new(
                exit::CONFIG,
                format!("{} built no shared library", package.name),
            )
        })
}

fn select(manifest: &Path, name: Option<&str>) -> Result<Package, Failed> {
    let json = run(cargo("metadata", manifest).args(["--no-deps", "--format-version=1"]))?;
    let Metadata { mut packages } = serde_json::from_str(&json)
        .map_err(|error| Failed::new(exit::CONFIG, format!("cargo metadata: {error}")))?;
    let folder = manifest.parent().unwrap_or(manifest);
    packages.retain(|package| {
        let mut types = package
            .targets
            .iter()
            .flat_map(|target| &target.crate_types);
        package.manifest_path.starts_with(folder) && types.any(|kind| kind == "cdylib")
    });
    if packages.is_empty() {
        let hint = "a plugin's Cargo.toml has crate-type = [\"cdylib\"] under [lib]";
        return Err(
            Failed::new(exit::CONFIG, "the source has no plugin crate").with_hint(Some(hint))
        );
    }
    let chosen = packages.iter().position(|package| match name {
        Some(name) => short_name(&package.name) == name,
        None => packages.len() == 1 || package.manifest_path == manifest,
    });
    if let Some(index) = chosen {
        return Ok(packages.swap_remove(index));
    }
    let mut names: Vec<_> = packages
        .iter()
        .map(|package| short_name(&package.name))
        .collect();
    names.sort();
    let message = match name {
        Some(name) => format!(
            "the source has no plugin '{name}', only: {}",
            names.join(", ")
        ),
        None => format!("the source has several plugins: {}", names.join(", ")),
    };
    Err(Failed::new(exit::USAGE, message)
        .with_hint(Some("name one: kvd plugin install SOURCE NAME")))
}

/// Reduces `kvd-sled` and `plugins/sled` to `sled`.
fn short_name(name: &str) -> String {
    let name = name.to_lowercase().replace('_', "-");
    name.trim_start_matches("plugins/")
        .trim_start_matches("kvd-")
        .to_owned()
}

fn cargo(subcommand: &str, manifest: &Path) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args([subcommand, "--manifest-path"]).arg(manifest);
    cargo
}

/// Runs a tool with its diagnostics on standard error, and returns its standard output.
fn run(command: &mut Command) -> Result<String, Failed> {
    let program = command.get_program().display().to_string();
    let output = command.stderr(Stdio::inherit()).output().map_err(|error| {
        Failed::new(exit::CONFIG, format!("cannot run {program}: {error}")).with_hint(Some(
            "install it, or install a library that was built on another machine",
        ))
    })?;
    if !output.status.success() {
        let step = command.get_args().next().unwrap_or_default().display();
        return Err(Failed::new(
            exit::CONFIG,
            format!("{program} {step} failed ({})", output.status),
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
