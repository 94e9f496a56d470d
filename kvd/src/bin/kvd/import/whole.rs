//! Imports one of Redis's files into a node that has not started yet: all of it, or nothing.

use std::path::Path;

use kvd::offline::NewNode;
use kvd_core::keyspace::Limits;

use super::file::{FileOptions, FileSource};
use super::load::{Destination, Loader};
use super::session::Batch;
use super::skip::Misfit;
use super::{Failed, Result};

/// No other importer can reach the node.
const TOKEN: &[u8] = b"first-start";

/// Reads an RDB file, an append-only file or its manifest into `node`, and describes the data in
/// one line. An append-only file is replayed in `spool_dir`.
pub(crate) fn import_whole(
    path: &Path,
    node: &mut NewNode,
    spool_dir: &Path,
    allow_torn_tail: bool,
) -> Result<String> {
    let options = FileOptions {
        spool_dir: Some(spool_dir.to_owned()),
        // Redis loads such a file if it has the name of the dump.
        allow_aof_base: true,
        allow_torn_tail,
        say: |line| tracing::warn!("{}", line.trim_start_matches("warning: ")),
    };
    let mut source = FileSource::open(path)?;
    let name = format!("{:.200}", path.display().to_string());
    node.execute(&[b"IMPORT", b"BEGIN", TOKEN, b"1", name.as_bytes()])?;
    let (limits, now_ms) = (node.limits(), node.now_ms());
    let mut steps = Steps { node, sequence: 0 };
    steps.run("STAGE", &[], &Batch::default())?;
    let refuse = &mut |misfit: Misfit| Err(Failed::refused(misfit));
    let mut loader = Loader::new(&mut steps, now_ms, refuse);
    source.read(&options, "importing", limits, &mut loader)?;
    let (definitions, summary) = loader.finish()?;
    if let Some(omission) = &summary.omission {
        return Err(Failed::refused(format!("the import would not be whole: {omission}")).at(name));
    }
    steps.run("PUBLISH", &[b""], &definitions)?;
    node.execute(&[b"IMPORT", b"END", TOKEN, b"FINISHED"])?;
    if source.is_sharded {
        tracing::warn!("{source} is from one shard of a cluster, and has only that shard's keys");
    }
    for note in &summary.notes {
        tracing::warn!("{}", crate::output::printable(note));
    }
    Ok(format!(
        "keys: {}, expired keys left out: {}, function libraries: {}",
        summary.keys(),
        summary.expired,
        summary.libraries
    ))
}

/// The numbered steps of the import.
struct Steps<'a> {
    node: &'a mut NewNode,
    sequence: u64,
}

impl Steps<'_> {
    fn run(&mut self, name: &str, arguments: &[&[u8]], batch: &Batch) -> Result<()> {
        self.sequence += 1;
        let sequence = self.sequence.to_string();
        let mut args = vec![b"IMPORT", name.as_bytes(), TOKEN, sequence.as_bytes()];
        args.extend(arguments);
        args.extend(batch.arguments(self.node.limits()));
        Ok(self.node.execute(&args)?)
    }
}

impl Destination for Steps<'_> {
    fn load(&mut self, _shard: usize, keys: Batch) -> Result<()> {
        self.run("LOAD", &[], &keys)
    }

    fn limits(&self) -> Limits {
        self.node.limits()
    }

    fn level(&self) -> u16 {
        self.node.level()
    }

    fn now_ms(&self) -> u64 {
        self.node.now_ms()
    }
}
