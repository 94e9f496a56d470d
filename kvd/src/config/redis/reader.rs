//! Splits a redis.conf into directives, and follows its `include`s.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use kvd_core::resp::glob;
use kvd_core::resp::parser::split_words;

use super::Directive;
use crate::config::before_reading::prepare_reading;
use crate::config::{ConfigError, TextFile};

/// Files may include each other repeatedly without a cycle, so these bound the work.
const FILES_MAX: usize = 10_000;
const DEPTH_MAX: usize = 32;
const DIRECTIVES_MAX: usize = 1_000_000;

/// The directives of the file at `path`, whose contents are `text`, with those of its includes.
pub(in crate::config) fn parse(path: &Path, text: &str) -> Result<Vec<Directive>, ConfigError> {
    let mut reader = Reader::default();
    reader.read_text(path, text)?;
    Ok(reader.directives)
}

/// `directives` with each `include` replaced by the directives of its files.
pub(super) fn expand(directives: Vec<Directive>) -> Result<Vec<Directive>, ConfigError> {
    let mut reader = Reader::default();
    for directive in directives {
        reader.add(directive)?;
    }
    Ok(reader.directives)
}

/// The words of a line, with Redis's quotes and escapes. Errors do not show the line, which may hold
/// a password.
pub(in crate::config) fn split_line(line: &str) -> Result<Vec<OsString>, &'static str> {
    if line.contains(char::REPLACEMENT_CHARACTER) {
        return Err("the line is not valid UTF-8; save the file as UTF-8");
    }
    let words = split_words(line.as_bytes()).ok_or("unbalanced quotes")?;
    Ok(words.into_iter().map(OsString::from_vec).collect())
}

#[derive(Default)]
struct Reader {
    directives: Vec<Directive>,
    /// The files that are being read, outermost first.
    open: Vec<PathBuf>,
    files: usize,
    /// Redis changes its working directory at each `dir`, which affects later includes.
    dir: PathBuf,
}

impl Reader {
    fn read_text(&mut self, path: &Path, text: &str) -> Result<(), ConfigError> {
        self.open.push(identity(path));
        for (index, line) in text.lines().map(str::trim_ascii).enumerate() {
            if line.starts_with('#') {
                continue;
            }
            let origin = format!("config {} line {}: ", path.display(), index + 1);
            let words =
                split_line(line).map_err(|reason| ConfigError(format!("{origin}{reason}")))?;
            let mut words = words.into_iter();
            if let Some(name) = words.next() {
                self.add(Directive {
                    name: name.to_string_lossy().to_ascii_lowercase(),
                    args: words.collect(),
                    origin,
                })?;
            }
        }
        self.open.pop();
        Ok(())
    }

    fn add(&mut self, directive: Directive) -> Result<(), ConfigError> {
        let failed = |reason: &str| ConfigError(format!("{}{reason}", directive.origin));
        match (&*directive.name, &directive.args[..]) {
            ("include", [pattern]) => {
                let mut paths = matching(&self.dir, Path::new(pattern)).into_iter();
                return paths.try_for_each(|path| self.include(&path, &directive.origin));
            }
            ("include", _) => return Err(failed("include takes one file or pattern")),
            ("dir", [dir]) => self.dir = dir.into(),
            _ => {}
        }
        if self.directives.len() == DIRECTIVES_MAX {
            return Err(failed(&format!("more than {DIRECTIVES_MAX} directives")));
        }
        self.directives.push(directive);
        Ok(())
    }

    fn include(&mut self, path: &Path, origin: &str) -> Result<(), ConfigError> {
        let failed =
            |reason: &str| ConfigError(format!("{origin}include {}: {reason}", path.display()));
        self.files += 1;
        if self.open.contains(&identity(path)) {
            return Err(failed("a cycle: the file includes itself"));
        } else if self.open.len() >= DEPTH_MAX || self.files > FILES_MAX {
            return Err(failed("too many includes"));
        }
        let text = TextFile::read_config(path).map_err(|reason| failed(&reason))?;
        self.read_text(path, &text)
    }
}

fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// The files that `pattern` names, in glob(3)'s order. Only a pattern with wildcards may name none.
fn matching(base: &Path, pattern: &Path) -> Vec<PathBuf> {
    let is_wild = |text: &[u8]| text.iter().any(|byte| b"*?[".contains(byte));
    if !is_wild(pattern.as_os_str().as_encoded_bytes()) {
        return vec![base.join(pattern)];
    }
    let mut paths = vec![base.to_owned()];
    for part in pattern {
        if !is_wild(part.as_encoded_bytes()) {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        }
        // A shell negates a class with `!`, and Redis's matcher with `^`.
        let wanted = part.to_string_lossy().replace("[!", "[^");
        let is_match = |name: &OsString| {
            let name = name.as_encoded_bytes();
            (wanted.starts_with('.') || !name.starts_with(b"."))
                && glob::matches(wanted.as_bytes(), name, false)
        };
        let children = |parent: &PathBuf| {
            let folder = Path::new(".").join(parent);
            if folder.read_dir().is_err() {
                prepare_reading(&folder);
            }
            let entries = folder.read_dir();
            let names = entries.into_iter().flatten().flatten();
            let names = names.map(|entry| entry.file_name()).filter(is_match);
            Vec::from_iter(names.map(|name| parent.join(name)))
        };
        paths = paths.iter().flat_map(children).collect();
    }
    let hidden = paths.iter().filter(|path| !path.exists());
    hidden.for_each(|path| prepare_reading(path));
    paths.retain(|path| path.exists() && !path.is_dir());
    paths.sort();
    paths
}
