//! Exports all shards into one file.
//!
//! Each shard's file names the slots that it covers, as of the same view as its keys. The files are
//! joined only if they have every slot exactly once, so no move can lose or double a key.

use std::fs::File;
use std::time::Duration;

use kvd::{exit, progress};
use kvd_core::shards::show_ranges;

use super::ExportFlags;
use super::download::{Scope, download};
use super::join::{Part, join, newest};
use crate::Failed;
use crate::client::shards::{Layout, Shard, Shards, owners};
use crate::client::{Cluster, Endpoint, disconnected, pause};
use crate::shard::reservation::Reservation;

/// How often the shards are read while slots keep moving.
const ATTEMPTS: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const ONE_SHARD: &str = "--shard NAME exports a single shard";

/// The shards of a node that has some.
pub(super) fn discover(node: &Endpoint) -> Result<Shards, Failed> {
    let text = match Layout::of(node) {
        Ok(Layout::Sharded(shards)) => return Ok(shards),
        Ok(Layout::Whole) => "the cluster has no shards",
        Ok(Layout::Unknown) => "to export shards, the user needs +shard|status",
        Err(error) => return Err(disconnected(error).at(node)),
    };
    Err(Failed::new(exit::CONFIG, format!("{node}: {text}")))
}

/// Writes the file, and returns its size and the facts about it.
pub(super) fn export(
    node: &Endpoint,
    flags: &ExportFlags,
    file: &File,
) -> Result<(u64, Vec<String>), Failed> {
    let mut attempts = 0;
    let parts = loop {
        let shards = discover(node)?;
        if let Some(reason) = &shards.fenced {
            let failed = Failed::new(exit::CONFIG, format!("{node}: {reason}"));
            return Err(failed.with_hint(Some(&format!("--shard {} exports it", shards.own))));
        }
        let parts = download_all(&shards.all, flags)?;
        let covered = |part: &Part| [&part.label.slots[..], &part.label.lost].concat();
        attempts += 1;
        match owners(&Vec::from_iter(parts.iter().map(covered))) {
            Ok(_) => break parts,
            Err(_) if attempts < ATTEMPTS => pause(RETRY_PAUSE),
            Err(reason) => return Err(moving(reason)),
        }
    };
    let (totals, mut facts) = (totals(&parts), facts_of_each(&parts));
    let readers = facts_of(newest(&parts), "RDB version").map(str::to_owned);
    let readers = Vec::from_iter(readers);
    let joined = join(parts, progress::bytes("joining", None).wrap_write(file))
        .map_err(|error| Failed::io(&flags.file, &error))?;
    let libraries = format!("function libraries: {}", joined.libraries);
    facts.splice(..0, [totals, libraries].into_iter().chain(readers));
    facts.extend(joined.warnings.iter().map(|it| format!("warning: {it}")));
    facts.push(
        "note: each shard was read at a different moment; there is no snapshot across shards"
            .into(),
    );
    Ok((joined.bytes, facts))
}

fn moving(reason: String) -> Failed {
    Failed::new(exit::LOCKED, reason).with_hint(Some(
        "no file was written; repeat the command when that has finished",
    ))
}

/// All shards write their files at the same time.
fn download_all(shards: &[Shard], flags: &ExportFlags) -> Result<Vec<Part>, Failed> {
    let members: Result<Vec<_>, _> = shards.iter().map(Shard::member).collect();
    let members = members.map_err(|error| disconnected(error).with_hint(Some(ONE_SHARD)))?;
    let _reservation = Reservation::if_permitted(shards)?;
    let bar = &progress::bytes("downloading", None);
    let download_one = |shard: &Shard, member: &Endpoint| {
        let in_file = |error| Failed::io(&flags.file, &error);
        let file = tempfile::tempfile_in(flags.file.with_file_name(".")).map_err(in_file)?;
        let mut cluster = Cluster::new(member, &shard.members);
        let prefix = format!("{}: ", shard.name());
        let preamble = download(&mut cluster, &prefix, flags, Scope::Shard, &file, Some(bar))?;
        match Part::open(file, preamble).map_err(in_file)? {
            part if part.label.name == shard.name() => Ok(part),
            _ => Err(moving(format!(
                "{prefix}{} is no longer a member of that shard",
                cluster.member()
            ))),
        }
    };
    std::thread::scope(|scope| {
        let spawn = |(shard, member)| scope.spawn(move || download_one(shard, member));
        let threads = Vec::from_iter(shards.iter().zip(members).map(spawn));
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.map(|it| it.expect("it does not panic")).collect()
    })
}

fn facts_of<'a>(part: &'a Part, start: &'a str) -> impl Iterator<Item = &'a str> {
    let facts = part.summary.split("; ");
    facts.filter(move |fact| fact.starts_with(start))
}

/// Adds up the facts `keys: N (M with a TTL)`.
fn totals(parts: &[Part]) -> String {
    let sum = |position: usize| -> u64 {
        let facts = parts.iter().flat_map(|part| facts_of(part, "keys: "));
        let words = facts.filter_map(|fact| fact.split([' ', '(']).nth(position));
        words.filter_map(|word| word.parse::<u64>().ok()).sum()
    };
    format!("keys: {} ({} with a TTL)", sum(1), sum(3))
}

fn facts_of_each(parts: &[Part]) -> Vec<String> {
    let (mut facts, mut warnings) = (Vec::new(), Vec::new());
    for part in parts {
        let name = &part.label.name;
        let own = facts_of(part, "keys: ").chain(facts_of(part, "log index: "));
        let own = Vec::from_iter(own).join(", ");
        facts.push(format!("{name}: {own}"));
        if let Some((_, warning)) = part.summary.split_once("; warning: ") {
            warnings.push(format!("warning: {name}: {warning}"));
        }
        if !part.label.lost.is_empty() {
            warnings.push(format!(
                "warning: {name} has lost the slots {}, so the file has none of their keys",
                show_ranges(&part.label.lost)
            ));
        }
    }
    [facts, warnings].concat()
}
