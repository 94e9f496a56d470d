//! Reads all keys and libraries of a source into a [`Sink`].

use kvd_core::keyspace::Limits;
use kvd_core::rdb::file::Key;
use kvd_core::rdb::{self, Value};

use super::cluster::Topology;
use super::file::FileSource;
use super::indexes::{self, Index, Listing};
use super::merge::Merge;
use super::redis::Redis;
use super::skip::{Misfit, named};
use super::{Failed, Import, Result, Source};

pub(super) trait Sink {
    /// Must read the value to its end. If the key does not fit, it takes nothing and returns the reason.
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<Option<String>>;
    /// Returns the reason if the library does not fit.
    fn library(&mut self, code: &[u8]) -> Option<String>;
    /// Returns the reason if the search index does not fit.
    fn index(&mut self, _index: &Index) -> Option<String> {
        None
    }
    /// Follows each such reason. An error stops the reading.
    fn misfit(&mut self, misfit: Misfit) -> Result<()>;
    /// Reports something that the user should know about the source.
    fn note(&mut self, _text: String) {}
    /// Reports a part of the source, other than a key or a library, that is not imported.
    fn omit(&mut self, text: String) {
        self.note(text);
    }
    /// The cluster's time.
    fn now_ms(&self) -> u64;
}

/// An open source. It can be read again, unless it is a pipe.
pub(super) enum Dataset {
    Files(Vec<FileSource>),
    Servers(Topology),
}

impl Dataset {
    pub(super) fn open(import: &Import) -> Result<Self> {
        Ok(match &import.source {
            Source::Files(paths) => {
                let files = paths.iter().map(|path| FileSource::open(path));
                Dataset::Files(files.collect::<Result<_>>()?)
            }
            Source::Primary(server) | Source::Scanned(server) => {
                Dataset::Servers(Topology::discover(server, import.single_node)?)
            }
        })
    }

    /// Servers are scanned. `label` describes the work on the progress bar.
    pub(super) fn read(
        &mut self,
        import: &Import,
        label: &str,
        limits: Limits,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        let mut merge = Merge::new(sink);
        match self {
            Dataset::Files(files) => {
                let count = files.len();
                for (n, file) in files.iter_mut().enumerate() {
                    merge.next_file(file.to_string(), n + 1 == count);
                    file.read(&import.file_options(), label, limits, &mut merge)?;
                    if count == 1 && file.is_sharded {
                        merge.note(format!(
                            "{file} is from one node of a Redis Cluster; to import all shards, name \
                             the file of each in one command"
                        ));
                    }
                }
            }
            Dataset::Servers(topology) => {
                topology
                    .warning()
                    .into_iter()
                    .for_each(|text| merge.note(text));
                add_indexes(&mut merge, topology)?;
                for shard in &topology.shards {
                    merge.next_shard(shard);
                    Redis::connect(&shard.endpoint)?.scan(label, limits, &mut merge)?;
                }
                if topology.survey()?.stamp() != topology.stamp() {
                    return Err(Failed::refused(format!(
                        "{}: slots have moved or a shard has failed over during the scan",
                        import.source
                    ))
                    .hint("repeat the command"));
                }
            }
        }
        Ok(())
    }

    /// Whether nothing that has been read shows a Redis Cluster.
    pub(super) fn seems_standalone(&self) -> bool {
        match self {
            Dataset::Files(files) => matches!(&files[..], [file] if !file.is_sharded),
            Dataset::Servers(topology) => topology.is_standalone(),
        }
    }
}

/// Calls [`Sink::key`], and reports a flaw of the value that was corrected.
pub(super) fn offer_key(
    sink: &mut dyn Sink,
    key: &Key,
    mut value: Value<'_>,
) -> rdb::Result<Option<String>> {
    let warning = value.warning();
    let misfit = sink.key(key, value)?;
    if let Some(text) = warning.get() {
        sink.note(format!("{}: {text}", named(key.db, &key.name)));
    }
    Ok(misfit)
}

/// Offers a library to the sink, and reports it if it does not fit.
pub(super) fn add_library(sink: &mut dyn Sink, place: String, code: &[u8]) -> Result<()> {
    match sink.library(code) {
        Some(reason) => sink.misfit(Misfit::of_library(place, code, &reason)),
        None => Ok(()),
    }
}

/// Offers the servers' search indexes to the sink, and reports those that do not fit. Returns whether
/// the source has listed them. All shards of a Redis Cluster have the same.
pub(super) fn add_indexes(sink: &mut dyn Sink, topology: &Topology) -> Result<bool> {
    let source = &topology.shards[0].endpoint;
    let listed = match indexes::list(&mut Redis::connect(source)?)? {
        Listing::Indexes(listed) => listed,
        Listing::Unknown => return Ok(false),
        Listing::Forbidden => {
            sink.note(indexes::NOT_LISTED.into());
            return Ok(false);
        }
    };
    for index in &listed {
        match sink.index(index) {
            Some(reason) => sink.misfit(Misfit {
                place: source.to_string(),
                key: None,
                reason: format!("{}: {reason}", index.named()),
            })?,
            None => sink.note(indexes::ALIASES_LEFT_OUT.into()),
        }
    }
    Ok(true)
}

pub(super) fn expires_by(key: &Key, time_ms: u64) -> bool {
    key.expires_at_ms.is_some_and(|at_ms| at_ms <= time_ms)
}

/// Reads past a value.
pub(super) fn discard(value: Value<'_>) -> rdb::Result<()> {
    value.read(|_, _| Ok(())).map(drop)
}
