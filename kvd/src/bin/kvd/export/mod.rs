//! `kvd export`: writes the keys of a cluster, or of one of its shards, to an RDB file.

mod download;
mod join;
mod shards;

use std::fs::File;
use std::path::PathBuf;

use indicatif::HumanBytes;
use kvd::exit;

use self::download::{Preamble, Scope, download};
use crate::Failed;
use crate::client::shards::Shard;
use crate::client::{Cause, Cluster, ConnectFlags, Endpoint, disconnected};
use crate::output::{printable, say};
use crate::partial_file::PartialFile;

#[derive(Debug, clap::Args)]
pub(crate) struct ExportFlags {
    /// RDB file to write; an existing one is replaced once the new one is complete
    file: PathBuf,
    /// Write TTLs of hash fields for Valkey 9 instead of Redis 7.4
    #[arg(long)]
    valkey: bool,
    /// Write streams for Redis 8.8, Valkey 9.1 or later; needed only if the export warns
    #[arg(long)]
    short_backlen: bool,
    /// Only this shard, instead of all
    #[arg(long, value_name = "NAME")]
    shard: Option<String>,
    #[command(flatten)]
    connect: ConnectFlags,
}

pub(crate) fn run(flags: &ExportFlags) -> Result<(), Failed> {
    let node = flags.connect.endpoint()?;
    let in_file = |error| Failed::io(&flags.file, &error);
    let file = PartialFile::create(&flags.file).map_err(in_file)?;
    let mut cluster = Cluster::new(&node, &[]);
    let (bytes, facts) = match &flags.shard {
        Some(name) => facts(export_shard(&node, name, flags, file.as_file())?),
        None => match download(
            &mut cluster,
            "",
            flags,
            Scope::Cluster,
            file.as_file(),
            None,
        ) {
            Err(failed) if failed.cause == Cause::Sharded => {
                shards::export(cluster.member(), flags, file.as_file())?
            }
            result => facts(result?),
        },
    };
    file.publish().map_err(in_file)?;
    say!(
        "exported {} to {}, checksum verified",
        HumanBytes(bytes),
        flags.file.display()
    );
    for fact in facts {
        say!("  {fact}");
    }
    Ok(())
}

fn facts(preamble: Preamble) -> (u64, Vec<String>) {
    let facts = preamble.summary.split_terminator("; ");
    (preamble.bytes, facts.map(str::to_owned).collect())
}

fn export_shard(
    node: &Endpoint,
    name: &str,
    flags: &ExportFlags,
    file: &File,
) -> Result<Preamble, Failed> {
    let shards = shards::discover(node)?;
    let Some(shard) = shards.all.iter().find(|shard| shard.name() == name) else {
        let names = Vec::from_iter(shards.all.iter().map(Shard::name)).join(", ");
        let text = format!("there is no shard named {}", printable(name));
        return Err(Failed::new(exit::USAGE, text).with_hint(Some(&format!("there are {names}"))));
    };
    let mut cluster = Cluster::new(shard.member().map_err(disconnected)?, &shard.members);
    download(&mut cluster, "", flags, Scope::Shard, file, None)
}
