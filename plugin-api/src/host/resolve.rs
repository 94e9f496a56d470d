//! Resolves the value of `--backend` to a library file.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use crate::manifest;

/// The inputs of the plugin search path.
#[derive(Debug, Clone, Default)]
pub struct Places {
    /// The folder of the running executable.
    pub exe_dir: Option<PathBuf>,
    /// `$KVD_PLUGIN_PATH`, split.
    pub plugin_path: Vec<PathBuf>,
    /// `$CARGO_TARGET_DIR`.
    pub cargo_target_dir: Option<PathBuf>,
}

impl Places {
    /// The places of this process.
    pub fn of_process() -> Self {
        let exe_dir = std::env::current_exe()
            .ok()
            .and_then(|exe| std::fs::canonicalize(exe).ok())
            .and_then(|exe| exe.parent().map(|dir| artifact_folder(dir).to_owned()));
        Places {
            exe_dir,
            plugin_path: std::env::var_os("KVD_PLUGIN_PATH")
                .map(|paths| {
                    std::env::split_paths(&paths)
                        .filter(|path| path != Path::new(""))
                        .collect()
                })
                .unwrap_or_default(),
            cargo_target_dir: std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from),
        }
    }

    /// The search path for bare names, in order.
    fn folders(&self) -> Vec<PathBuf> {
        let mut folders = self.plugin_path.clone();
        if let Some(exe) = &self.exe_dir {
            folders.push(exe.clone());
            folders.push(exe.join("plugins"));
            if let Some(prefix) = exe.parent() {
                folders.push(prefix.join("lib/kvd/plugins"));
            }
            folders.extend(user_folder());
        }
        folders.push("/usr/local/lib/kvd/plugins".into());
        folders.push("/usr/lib/kvd/plugins".into());
        folders
    }

    /// The folders on the search path that a plugin may be installed to, best first.
    pub fn install_folders(&self) -> Vec<PathBuf> {
        let own = self.exe_dir.as_ref().map(|exe| match exe.parent() {
            // `/usr/lib` belongs to the package manager.
            Some(prefix) if prefix == Path::new("/usr") => "/usr/local/lib/kvd/plugins".into(),
            Some(prefix) if exe.ends_with("bin") => prefix.join("lib/kvd/plugins"),
            _ => exe.join("plugins"),
        });
        self.plugin_path
            .iter()
            .cloned()
            .chain(own)
            .chain(user_folder())
            .collect()
    }
}

/// The folder with the other artifacts, if `exe_dir` is one in which cargo keeps test binaries:
/// `build/PACKAGE/HASH/out`, or `deps` in its earlier layout. Otherwise `exe_dir` itself.
fn artifact_folder(exe_dir: &Path) -> &Path {
    let is_hash = |folder: &Path| {
        let name = folder.file_name().unwrap_or_default().as_encoded_bytes();
        name.len() == 16 && name.iter().all(u8::is_ascii_hexdigit)
    };
    let folders: Vec<&Path> = exe_dir.ancestors().collect();
    match folders[..] {
        [out, unit, _package, build, profile, ..]
            if out.ends_with("out") && is_hash(unit) && build.ends_with("build") =>
        {
            profile
        }
        [deps, profile, ..] if deps.ends_with("deps") => profile,
        _ => exe_dir,
    }
}

/// The plugin folder of a user who cannot write to kvd's installation.
fn user_folder() -> Option<PathBuf> {
    let folder = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let data = folder("XDG_DATA_HOME").or_else(|| Some(folder("HOME")?.join(".local/share")))?;
    Some(data.join("kvd/plugins"))
}

/// A failed lookup: a one-line message and an optional hint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ResolveError {
    message: String,
    hint: Option<String>,
    is_not_found: bool,
}

impl ResolveError {
    /// Whether the library is missing or not built, as opposed to ambiguous or unreadable.
    pub fn is_not_found(&self) -> bool {
        self.is_not_found
    }

    /// The suggested remedy.
    pub fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }
}

/// Finds the library that `spec` names: a file, a folder with a library or a crate, or a name.
///
/// A `spec` with a `/` is tried as a path first; if that does not exist, its last component is used
/// as a name. Names are searched in `places` and the user's and system's plugin folders, never in
/// the working directory, which may be untrusted, or on the linker's path.
///
/// # Errors
///
/// The message is written to follow `backend 'X': `.
pub fn resolve(spec: &str, places: &Places) -> Result<PathBuf, ResolveError> {
    let path = Path::new(spec);
    let looks_like_path = spec.contains('/');
    if looks_like_path && path.is_file() {
        return absolute(path);
    }
    if looks_like_path && path.is_dir() {
        return in_folder(path, places);
    }
    if looks_like_path {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or(spec);
        log::info!("{spec} does not exist here; looking for a plugin named '{name}'");
        return by_name(name, Some(path), places);
    }
    by_name(spec, None, places)
}

fn absolute(path: &Path) -> Result<PathBuf, ResolveError> {
    std::fs::canonicalize(path).map_err(|error| ResolveError {
        message: error.to_string(),
        hint: None,
        is_not_found: false,
    })
}

fn is_library(name: &str) -> bool {
    name.ends_with(std::env::consts::DLL_SUFFIX)
}

fn in_folder(folder: &Path, places: &Places) -> Result<PathBuf, ResolveError> {
    let mut libraries: Vec<PathBuf> = std::fs::read_dir(folder)
        .map_err(|error| ResolveError {
            message: error.to_string(),
            hint: None,
            is_not_found: false,
        })?
        .filter_map(|file| Some(file.ok()?.path()))
        .filter(|file| {
            let name = file.file_name().and_then(|name| name.to_str());
            name.is_some_and(|name| {
                name.starts_with(std::env::consts::DLL_PREFIX) && is_library(name)
            }) && file.is_file()
        })
        .collect();
    libraries.sort();
    if libraries.len() > 1 {
        // The folder may also hold the engine's own dependencies.
        let plugins: Vec<_> = libraries.iter().filter(|file| has_manifest(file)).collect();
        if !plugins.is_empty() {
            libraries = plugins.into_iter().cloned().collect();
        }
    }
    match &libraries[..] {
        [one] => return absolute(one),
        [] => {}
        many => {
            let names: Vec<_> = many.iter().map(|path| path.display().to_string()).collect();
            return Err(ResolveError {
                message: format!("more than one library in the folder: {}", names.join(", ")),
                hint: Some("name one of them".to_owned()),
                is_not_found: false,
            });
        }
    }
    let Some((_, library)) = crate_names(folder) else {
        return Err(ResolveError {
            message: "the folder holds neither a library nor a crate".to_owned(),
            hint: None,
            is_not_found: false,
        });
    };
    let file = format!(
        "{}{library}{}",
        std::env::consts::DLL_PREFIX,
        std::env::consts::DLL_SUFFIX
    );
    // Prefer the library that was built together with this executable.
    if let Some(built) = places.exe_dir.as_ref().map(|dir| dir.join(&file))
        && built.is_file()
    {
        return absolute(&built);
    }
    let mut targets: Vec<PathBuf> = places.cargo_target_dir.iter().cloned().collect();
    let whole = std::fs::canonicalize(folder).unwrap_or_else(|_| folder.to_owned());
    for dir in whole
        .ancestors()
        .filter(|dir| dir.join("Cargo.toml").is_file())
    {
        targets.push(dir.join("target"));
    }
    let own = places
        .exe_dir
        .as_ref()
        .and_then(|dir| dir.file_name())
        .and_then(|name| name.to_str())
        .filter(|name| ["release", "debug"].contains(name));
    let mut profiles: Vec<&str> = own.into_iter().collect();
    profiles.extend(["release", "debug"]);
    for profile in profiles {
        for target in &targets {
            let built = target.join(profile).join(&file);
            if built.is_file() {
                return absolute(&built);
            }
        }
    }
    Err(ResolveError {
        message: format!("not built yet: no {file} in target/release or target/debug"),
        hint: Some(build_command(folder)),
        is_not_found: true,
    })
}

/// The command that builds the crate in `folder`. It names the manifest, because `-p` cannot select
/// a crate outside the current workspace, such as `plugins/lmdb`.
fn build_command(folder: &Path) -> String {
    let manifest = folder.join("Cargo.toml");
    format!(
        "cargo build --release --manifest-path {}",
        manifest.display()
    )
}

/// Whether the file contains the name of the manifest symbol. Does not load it.
fn has_manifest(file: &Path) -> bool {
    let symbol = manifest::SYMBOL.as_bytes();
    std::fs::read(file).is_ok_and(|bytes| bytes.windows(symbol.len()).any(|part| part == symbol))
}

/// The package's name and its library's name, from `Cargo.toml`.
fn crate_names(folder: &Path) -> Option<(String, String)> {
    names_in(&std::fs::read_to_string(folder.join("Cargo.toml")).ok()?)
}

/// Parses just enough TOML for the two names: sections, dotted keys, single-line strings and
/// comments. Multi-line strings are skipped.
fn names_in(text: &str) -> Option<(String, String)> {
    let (mut section, mut package, mut library) = (String::new(), None, None);
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let line = line.trim();
        if let Some(rest) = line.strip_prefix('[') {
            section = rest.split(']').next().unwrap_or_default().trim().to_owned();
            continue;
        }
        let Some((key, value)) = line.split_once('=') else {
            continue;
        };
        if line.starts_with('#') {
            continue;
        }
        for quotes in ["\"\"\"", "'''"] {
            if value.matches(quotes).count() == 1 {
                lines.find(|line| line.contains(quotes));
            }
        }
        let key = key.split('.').map(str::trim);
        let key: Vec<&str> = section
            .split('.')
            .filter(|s| !s.is_empty())
            .chain(key)
            .collect();
        match key[..] {
            ["package", "name"] => package = text_of(value),
            ["lib", "name"] => library = text_of(value),
            _ => {}
        }
    }
    let package = package?;
    let library = library.unwrap_or_else(|| package.replace('-', "_"));
    Some((package, library))
}

/// Parses a quoted string and ignores the rest of the line.
fn text_of(value: &str) -> Option<String> {
    let value = value.trim();
    let quote = value
        .chars()
        .next()
        .filter(|first| ['"', '\''].contains(first))?;
    let (text, _) = value[1..].split_once(quote)?;
    Some(text.to_owned())
}

/// Searches for a name. `path` was tried before, and appears in the error.
fn by_name(name: &str, path: Option<&Path>, places: &Places) -> Result<PathBuf, ResolveError> {
    let mut folders = places.folders();
    let mut seen = HashSet::new();
    folders.retain(|folder| seen.insert(folder.clone()));
    let plain = name.replace('-', "_");
    let (prefix, suffix) = (std::env::consts::DLL_PREFIX, std::env::consts::DLL_SUFFIX);
    let names = [
        format!("{prefix}kvd_{plain}{suffix}"),
        format!("{prefix}{plain}{suffix}"),
        format!("{plain}{suffix}"),
        name.to_owned(),
    ];
    for folder in &folders {
        for file in &names {
            let file = folder.join(file);
            if file
                .file_name()
                .and_then(|n| n.to_str())
                .is_some_and(is_library)
                && file.is_file()
            {
                return absolute(&file);
            }
        }
    }
    let lower = name.to_ascii_lowercase();
    if lower != name
        && let Ok(library) = by_name(&lower, path, places)
    {
        return Ok(library);
    }
    let looked: Vec<_> = folders
        .iter()
        .map(|folder| folder.display().to_string())
        .collect();
    let available = available(&folders);
    let available = if available.is_empty() {
        "which hold no plugins".to_owned()
    } else {
        format!("which hold: {}", available.join(", "))
    };
    let path = path.map_or(String::new(), |path| {
        let whole = std::path::absolute(path);
        let whole = whole.unwrap_or_else(|_| path.to_owned());
        format!("no file or folder {}, and ", whole.display())
    });
    // The conventional file name, unless a file name was given.
    let file = if is_library(name) {
        &names[3]
    } else {
        &names[0]
    };
    let hint = if Path::new(name).exists() {
        // Only a hint: the working directory is never searched.
        format!("for the one in this folder, write ./{name}")
    } else if Path::new("plugins").join(name).join("Cargo.toml").is_file() {
        // Building is not enough: a crate outside the workspace is not built onto the search path.
        format!("kvd plugin install plugins/{name}, or build it and use --backend plugins/{name}")
    } else {
        format!(
            "install it with `kvd plugin install GIT_URL {name}`, which also takes a crate folder \
             or a library, or add its folder to KVD_PLUGIN_PATH"
        )
    };
    Err(ResolveError {
        message: format!(
            "not found: {path}no plugin {file} in {}, {available}",
            looked.join(", ")
        ),
        hint: Some(hint),
        is_not_found: true,
    })
}

/// A library on the search path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The name that finds it, taken from the file name; `_` stands for `-`.
    pub name: String,
    /// The file.
    pub path: PathBuf,
    /// The file earlier on the search path that shadows this one.
    pub hidden_by: Option<PathBuf>,
}

/// Lists the plugins on the search path, in order: files named `libkvd_*`, and other libraries that
/// contain a manifest.
pub fn found(places: &Places) -> Vec<Found> {
    let (prefix, suffix) = (std::env::consts::DLL_PREFIX, std::env::consts::DLL_SUFFIX);
    let mut known: Vec<Found> = Vec::new();
    for folder in places.folders() {
        let files = std::fs::read_dir(folder).into_iter().flatten();
        let mut files: Vec<(String, usize, PathBuf)> = files
            .filter_map(|file| {
                let file = file.ok()?;
                // A symbolic link is found by its own name.
                let name = file.file_name().into_string().ok()?;
                let name = name.strip_suffix(suffix)?.to_owned();
                let path = absolute(&file.path()).ok()?;
                let bare = name.strip_prefix(prefix).unwrap_or(&name);
                let plain = bare.strip_prefix("kvd_").unwrap_or(bare);
                // The order in which `by_name` tries them.
                let order = [format!("{prefix}kvd_{plain}"), format!("{prefix}{plain}")];
                let order = order.iter().position(|tried| *tried == name).unwrap_or(2);
                let is_plugin = plain != "plugin_api" && (order == 0 || has_manifest(&path));
                (is_plugin && path.is_file()).then(|| (plain.to_owned(), order, path))
            })
            .collect();
        files.sort();
        for (name, _, path) in files {
            if { known.iter() }.any(|found| found.path == path && found.name == name) {
                continue;
            }
            let first = known.iter().find(|found| found.name == name);
            let hidden_by = first.map(|found| found.path.clone());
            known.push(Found {
                name,
                path,
                hidden_by,
            });
        }
    }
    known
}

/// The names of the plugins in these folders.
fn available(folders: &[PathBuf]) -> Vec<String> {
    let prefix = format!("{}kvd_", std::env::consts::DLL_PREFIX);
    let mut names: Vec<String> = folders
        .iter()
        .filter_map(|folder| std::fs::read_dir(folder).ok())
        .flatten()
        .filter_map(|file| file.ok()?.file_name().into_string().ok())
        .filter_map(|file| {
            let name = file
                .strip_prefix(&prefix)?
                .strip_suffix(std::env::consts::DLL_SUFFIX)?;
            Some(name.to_owned())
        })
        .filter(|name| name != "plugin_api")
        .collect();
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests;
