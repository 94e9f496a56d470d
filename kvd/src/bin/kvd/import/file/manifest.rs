//! Finds the files of an append-only file, which since Redis 7.0 has several and a manifest.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use kvd_core::resp::number;
use kvd_core::resp::parser::split_words;

use super::input::Input;
use crate::import::{Failed, Result};

/// Room for ten thousand files.
const BYTES_MAX: u64 = 1 << 20;

/// The part that a file has in an AOF of several.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Base,
    Incremental,
}

/// The manifest or the single file that has the data of a directory: an appendonlydir, or Redis's `dir`.
/// As in Redis with `appendonly yes`, an AOF comes before a dump.
pub(super) fn locate(dir: &Path) -> Result<PathBuf> {
    let entries = entries(dir)?;
    let ending = |suffix| Vec::from_iter(entries.iter().filter(|path| ends(path, suffix)).cloned());
    let below = || Vec::from_iter(entries.iter().flat_map(|path| manifests(path)));
    let kinds = [ending(".manifest"), below(), ending(".aof"), ending(".rdb")];
    let found = kinds.into_iter().find(|paths| !paths.is_empty());
    let found = found.unwrap_or_default();
    let problem = match &found[..] {
        _ if found.iter().any(|path| role_by_name(path).is_some()) => {
            "has parts of an append-only file, but not their manifest".to_owned()
        }
        [path] => return Ok(path.clone()),
        [] => "has no AOF manifest, *.aof or *.rdb file".to_owned(),
        [first, second, ..] => format!(
            "has several sources, such as {} and {}; name those to import",
            first.display(),
            second.display()
        ),
    };
    Err(Failed::refused(format!("{} {problem}", dir.display())))
}

/// The dumps and AOFs in a directory, other than `chosen` and its parts.
pub(super) fn others(dir: &Path, chosen: &Path) -> Vec<PathBuf> {
    let mut paths = entries(dir).unwrap_or_default();
    paths.retain(|path| {
        (ends(path, ".rdb") || ends(path, ".aof")) && path != chosen && role(path).is_none()
    });
    paths
}

pub(super) fn is_manifest(path: &Path) -> bool {
    let mut start = [0; 5];
    ends(path, ".manifest")
        || path.is_file()
            && File::open(path).is_ok_and(|mut file| file.read_exact(&mut start).is_ok())
            && start == *b"file "
}

/// The base, if there is one, and the incremental files in order. History files are obsolete.
pub(super) fn read(path: &Path) -> Result<Vec<(PathBuf, Role)>> {
    let (name, mut text) = (path.display().to_string(), Vec::new());
    let file = File::open(path).map_err(|error| Failed::broken(&name, error))?;
    (Input::open(&name, file)?.reader.take(BYTES_MAX + 1))
        .read_to_end(&mut text)
        .map_err(|error| Failed::decoding(&name, error.into()))?;
    if text.len() as u64 > BYTES_MAX {
        return Err(Failed::refused("too long for an AOF manifest").at(name));
    }
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text);
    let (mut files, mut last_sequence) = (Vec::<(PathBuf, Role)>::new(), 0);
    for (n, line) in text.split(|byte| *byte == b'\n').enumerate() {
        if matches!(line.trim_ascii().first(), None | Some(b'#')) {
            continue;
        }
        let refused = |problem| Failed::refused(format!("{name}: line {}: {problem}", n + 1));
        let (file, sequence, kind) = entry(line).ok_or_else(|| refused("not a manifest's line"))?;
        let file = path.with_file_name(OsStr::from_bytes(&file));
        match kind {
            b'h' => {}
            b'b' if files.first().is_some_and(|(_, role)| *role == Role::Base) => {
                return Err(refused("a second base file"));
            }
            b'b' => files.insert(0, (or_gzipped(file), Role::Base)),
            b'i' if sequence <= last_sequence => return Err(refused("the files are out of order")),
            b'i' => {
                last_sequence = sequence;
                files.push((or_gzipped(file), Role::Incremental));
            }
            _ => return Err(refused("an unknown type of file")),
        }
    }
    match files.is_empty() {
        true => Err(Failed::refused("the manifest lists no files").at(name)),
        false => Ok(files),
    }
}

/// What a file is, if it is only a part of an AOF, and the directory of the whole if that is known.
pub(super) fn role(path: &Path) -> Option<(Role, Option<&Path>)> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    let mut listed = (manifests(dir).into_iter())
        .filter_map(|manifest| read(&manifest).ok())
        .flatten();
    match listed.find(|(file, _)| file.file_name() == path.file_name()) {
        Some((_, role)) => Some((role, Some(dir))),
        None => Some((role_by_name(path)?, None)),
    }
}

/// Also with `.gz` after it.
pub(super) fn ends(path: &Path, suffix: &str) -> bool {
    let name = path.as_os_str().as_bytes();
    (name.strip_suffix(b".gz").unwrap_or(name)).ends_with(suffix.as_bytes())
}

/// Redis names the parts `NAME.SEQUENCE.base.rdb`, `.base.aof` and `.incr.aof`.
fn role_by_name(path: &Path) -> Option<Role> {
    let name = path.file_name()?.to_str()?;
    let parts = Vec::from_iter(name.trim_end_matches(".gz").rsplit('.'));
    parts.get(2)?.parse::<u64>().ok()?;
    match parts[..2] {
        ["rdb" | "aof", "base"] => Some(Role::Base),
        ["aof", "incr"] => Some(Role::Incremental),
        _ => None,
    }
}

/// The name, sequence number and type in a line of pairs. Newer servers add others.
fn entry(line: &[u8]) -> Option<(Vec<u8>, i64, u8)> {
    let words = split_words(line.trim_ascii()).filter(|words| words.len().is_multiple_of(2))?;
    let value = |key: &[u8]| {
        let mut pairs = words.as_chunks::<2>().0.iter();
        Some(&pairs.find(|pair| pair[0].eq_ignore_ascii_case(key))?[1])
    };
    let file = value(b"file").filter(|file| !file.is_empty() && !file.contains(&b'/'))?;
    let sequence = number::parse_int(value(b"seq")?)?;
    Some((file.clone(), sequence, *value(b"type")?.first()?))
}

/// `gzip -r` renames the files that a manifest lists.
fn or_gzipped(path: PathBuf) -> PathBuf {
    let gzipped = path.with_added_extension("gz");
    match !path.exists() && gzipped.exists() {
        true => gzipped,
        false => path,
    }
}

fn manifests(dir: &Path) -> Vec<PathBuf> {
    let mut paths = entries(dir).unwrap_or_default();
    paths.retain(|path| ends(path, ".manifest"));
    paths
}

/// Without hidden files, and those that Redis has not finished.
fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| Failed::broken(dir.display(), error))? {
        let entry = entry.map_err(|error| Failed::broken(dir.display(), error))?;
        let name = entry.file_name();
        if !name.as_bytes().starts_with(b"temp-") && !name.as_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}
