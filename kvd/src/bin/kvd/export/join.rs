//! Joins the RDB files of several shards into one.
//!
//! A file's databases are copied byte for byte, since a database may be selected more than once.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write};
use std::ops::Range;

use kvd::scripting::inspect_library;
use kvd_core::keyspace::Limits;
use kvd_core::rdb::export::ChecksumWriter;
use kvd_core::rdb::file::{FileReader, Record};
use kvd_core::rdb::quoted;
use kvd_core::shards::Label;

use super::download::{BUFFER_BYTES, Preamble};

/// The opcode that ends a file, before the eight bytes of its checksum.
const END: [u8; 1] = [255];

/// The verified file of one shard.
pub(super) struct Part {
    file: File,
    pub(super) summary: String,
    /// Its name is empty if the node was no shard.
    pub(super) label: Label,
    version: u16,
    /// The signature, and the auxiliary fields other than the label.
    head: Vec<Range<u64>>,
    libraries: Vec<(Vec<u8>, Range<u64>)>,
    databases: Range<u64>,
}

pub(super) struct Joined {
    pub(super) bytes: u64,
    pub(super) libraries: usize,
    pub(super) warnings: Vec<String>,
}

impl Part {
    /// Reads what precedes the databases.
    pub(super) fn open(mut file: File, preamble: Preamble) -> io::Result<Self> {
        file.rewind()?;
        let mut reader =
            FileReader::open(BufReader::new(&file), Limits::default()).map_err(io::Error::other)?;
        let (mut label, mut libraries) = (Label::default(), Vec::new());
        let signature = 0..reader.offset();
        let mut head = vec![signature];
        let start = loop {
            let start = reader.offset();
            match reader.record().map_err(io::Error::other)? {
                Record::Field(name, value) if label.read_field(&name, &value) => {}
                Record::Field(..) => head.push(start..reader.offset()),
                Record::Library(code) => libraries.push((code, start..reader.offset())),
                _ => break start,
            }
        };
        let version = reader.version();
        Ok(Part {
            file,
            summary: preamble.summary,
            label,
            version,
            head,
            libraries,
            databases: start..preamble.bytes - END.len() as u64 - 8,
        })
    }

    fn copy(&self, range: &Range<u64>, out: &mut dyn Write) -> io::Result<u64> {
        let (mut file, len) = (&self.file, range.end - range.start);
        file.seek(SeekFrom::Start(range.start))?;
        let mut bytes = BufReader::with_capacity(BUFFER_BYTES, file.take(len));
        match io::copy(&mut bytes, out)? == len {
            true => Ok(len),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// The part whose version can hold all of them.
pub(super) fn newest(parts: &[Part]) -> &Part {
    let newest = parts.iter().max_by_key(|part| part.version);
    newest.expect("a cluster has a shard")
}

/// Each part's disk space is freed once it is copied.
pub(super) fn join(parts: Vec<Part>, file: impl Write) -> io::Result<Joined> {
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, ChecksumWriter::new(file));
    let (mut bytes, mut warnings) = (END.len() as u64 + 8, Vec::new());
    let newest = newest(&parts);
    for range in &newest.head {
        bytes += newest.copy(range, &mut out)?;
    }
    // Redis refuses a file that has a library or a function twice.
    let (mut libraries, mut functions) = (BTreeMap::new(), BTreeMap::new());
    for part in &parts {
        let shard = &part.label.name;
        for (code, range) in &part.libraries {
            if libraries.values().any(|(known, _)| *known == code) {
                continue;
            }
            let (name, own) = names_in(code);
            let rival = libraries.get(&name).map(|(_, shard)| shard);
            if let Some(first) = rival.or_else(|| own.iter().find_map(|it| functions.get(it))) {
                warnings.push(format!(
                    "library {} of {shard} is left out: {first} has different code under the same library \
                     name or function name",
                    quoted(name.as_bytes())
                ));
                continue;
            }
            functions.extend(own.into_iter().map(|function| (function, shard)));
            libraries.insert(name, (code, shard));
            bytes += part.copy(range, &mut out)?;
        }
    }
    let libraries = libraries.len();
    for part in parts {
        bytes += part.copy(&part.databases, &mut out)?;
    }
    out.write_all(&END)?;
    let mut file = out.into_inner()?;
    file.write_all(&file.checksum())?;
    Ok(Joined {
        bytes,
        libraries,
        warnings,
    })
}

/// The name of a library, and those of its functions in lower case.
fn names_in(code: &[u8]) -> (String, Vec<String>) {
    let Ok(library) = inspect_library(code) else {
        let first_line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
        return (String::from_utf8_lossy(first_line).into_owned(), Vec::new());
    };
    let functions = library.functions.iter();
    let functions = functions.map(|it| it.name.to_ascii_lowercase()).collect();
    (library.name, functions)
}
