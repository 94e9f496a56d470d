//! `kvd archive`: lists, searches and restores a continuous archive.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use indicatif::HumanBytes;
use kvd::archive::{self, Archive, Lineage, Location, Moment, Plan, Target, Timeline};
use kvd::env::{Clock as _, SystemClock};
use kvd::offline::archive::{CommandName, Filter, Found, Rebuilt};
use kvd::{date, exit, progress};

use super::RestoreFlags;
use super::archive_moment::{FirstMatch, suggest_time};
use super::archive_shards::load_shards;
use super::destination::{Destination, Writer};
use super::load::{LoadFlags, Loader};
use super::remote::Remote;
use super::scratch::ScratchFlags;
use crate::client::{ConnectFlags, REPLY_TIME};
use crate::output::{say, table};
use crate::{Failed, logging};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Show the moments that can be restored
    List(ArchiveFlags),
    /// Locate commands by time, name and key, also inside scripts
    Find(Box<FindFlags>),
    /// Restore a moment as the only member of a new cluster
    Restore {
        #[command(flatten)]
        archive: ArchiveFlags,
        #[command(flatten)]
        moment: MomentFlags,
        #[command(flatten)]
        restore: RestoreFlags,
    },
    /// Copy keys from a moment into a running cluster, by default those of all shards
    Load {
        #[command(flatten)]
        archive: ArchiveFlags,
        #[command(flatten)]
        moment: MomentFlags,
        #[command(flatten)]
        load: Box<LoadFlags>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct ArchiveFlags {
    /// Directory, or s3://BUCKET/PREFIX
    archive: Location,
    /// Only the timeline whose id begins with this, and its branches; repeatable, or separated by commas
    #[arg(long, value_name = "ID")]
    timeline: Vec<String>,
    /// Only the timelines of this shard
    #[arg(long, value_name = "NAME")]
    shard: Option<String>,
}

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub(crate) struct MomentFlags {
    /// The state at this time: ISO 8601, the output of `date`, Unix time, or '10m ago' [default: the archive's end]
    #[arg(long, value_parser = time)]
    time: Option<u64>,
    /// The state after this log entry
    #[arg(long)]
    index: Option<u64>,
    /// The state just before this position from `kvd archive find`
    #[arg(long, value_name = "INDEX.BATCH")]
    before: Option<Target>,
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("addr", |arg| arg.help(
    "Search only the timelines of the cluster at this address or URL [default: search all]"
)))]
// Here `--key` is no alias of `--tls-key-file`.
#[command(mut_arg("tls_key_file", |arg| arg.alias(None)))]
pub(crate) struct FindFlags {
    #[command(flatten)]
    archive: ArchiveFlags,
    /// Not before this time: ISO 8601, the output of `date`, Unix time, or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = time, alias = "from")]
    since: Option<u64>,
    /// Not after this time
    #[arg(long, value_name = "TIME", value_parser = time, alias = "to")]
    until: Option<u64>,
    /// Command name; repeatable. EVAL selects the writes of all scripts and functions, and EVICT
    /// the evictions
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    command: Vec<CommandName>,
    /// Key or glob-style pattern; repeatable. FLUSHALL, FLUSHDB and SWAPDB match every key
    #[arg(long, value_name = "PATTERN", alias = "match")]
    key: Vec<OsString>,
    /// Maximum number of commands to show for each timeline, oldest first
    #[arg(long, default_value_t = 1000)]
    limit: usize,
    /// Skip the replay that marks commands without effect
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    scratch: ScratchFlags,
    #[command(flatten)]
    connect: ConnectFlags,
}

fn time(text: &str) -> Result<u64, &'static str> {
    date::parse(text, SystemClock.wall_ms())
}

pub(super) fn warn_of_damage(plan: &Plan) {
    for warning in &plan.warnings {
        warn(&format!("{warning}; other pieces are used instead"));
    }
}

pub(super) fn warn(text: &str) {
    logging::print(format!("warning: {text}\n"));
}

impl From<archive::Error> for Failed {
    fn from(error: archive::Error) -> Self {
        match error {
            archive::Error::Io(io) if io.kind() == std::io::ErrorKind::Unsupported => {
                Failed::new(exit::CONFIG, io)
            }
            archive::Error::Io(_) => Failed::new(exit::IO, error),
            archive::Error::Unreachable(_) => Failed::new(exit::CONFIG, error),
        }
    }
}

impl ArchiveFlags {
    fn open(&self) -> Result<Archive, Failed> {
        self.of_shard(self.open_all_shards()?)
    }

    fn open_all_shards(&self) -> Result<Archive, Failed> {
        Ok(Archive::open(&self.archive, &self.timeline.join(","))?)
    }

    fn of_shard(&self, archive: Archive) -> Result<Archive, Failed> {
        match &self.shard {
            Some(name) => Ok(archive.of_shard(name.trim())?),
            None => Ok(archive),
        }
    }
}

impl MomentFlags {
    fn exact(&self) -> Option<Target> {
        self.before.or(self.index.map(Target::after))
    }

    fn plan(&self, archive: &Archive) -> Result<Plan, Failed> {
        let moment = self
            .exact()
            .map(Moment::Exact)
            .or(self.time.map(Moment::Time));
        let plan = archive.plan(moment.unwrap_or(Moment::Latest), progress::bytes)?;
        warn_of_damage(&plan);
        Ok(plan)
    }
}

fn replay(rebuilt: &mut Rebuilt, archive: &Archive, plan: &Plan) -> Result<(), Failed> {
    rebuilt.replay(archive, plan)?;
    let batches = plan.target.batches;
    let part = batches.map(|count| format!(", before its batch {}", count + 1));
    let (timeline, point) = (plan.timeline, rebuilt.point());
    say!(
        "timeline {timeline:032x}, up to {point}{}",
        part.unwrap_or_default()
    );
    Ok(())
}

pub(crate) fn archive(command: ArchiveCommand) -> Result<(), Failed> {
    match command {
        ArchiveCommand::List(flags) => flags.open()?.timelines.iter().for_each(list),
        ArchiveCommand::Find(flags) => find(&flags)?,
        ArchiveCommand::Restore {
            archive,
            moment,
            restore,
        } => {
            let check = || {
                let archive = archive.open()?;
                let plan = moment.plan(&archive)?;
                if archive.timelines.len() > 1 && !archive.is_chosen() {
                    warn(&format!(
                        "the archive has several timelines; check that {:032x} is the right one, or choose with --timeline",
                        plan.timeline
                    ));
                }
                Ok((archive, plan))
            };
            restore.run(check, |(archive, plan), birth, open| {
                let mut rebuilt =
                    Rebuilt::create(&restore.directory, birth, open, progress::bytes)?;
                replay(&mut rebuilt, &archive, &plan)?;
                Ok(rebuilt.into_cluster()?)
            })?;
        }
        ArchiveCommand::Load {
            archive,
            moment,
            load,
        } => load.run(|loader| load_moment(loader, &archive, &moment))?,
    }
    Ok(())
}

fn load_moment(
    loader: &mut Loader<'_>,
    flags: &ArchiveFlags,
    moment: &MomentFlags,
) -> Result<(), Failed> {
    let mut archive = flags.open_all_shards()?;
    // An index is that of one shard's log.
    if archive.has_several_shards() && flags.shard.is_none() && moment.exact().is_none() {
        return load_shards(loader, archive, moment.time);
    }
    if flags.shard.is_some() && !archive.is_chosen() {
        let running = Destination::ask(&loader.node).unwrap_or_default().set;
        if let Some(lineage) = archive.lineage(&running, progress::bytes)? {
            let own = lineage.timelines();
            let named = archive
                .timelines
                .iter()
                .filter(|it| it.shard == flags.shard);
            for other in named.filter(|it| !own.contains(&it.id)) {
                warn(&format!(
                    "{other} is not known to be of the destination's history; only --timeline selects it"
                ));
            }
            archive = archive.only(&own);
        }
    }
    let archive = flags.of_shard(archive)?;
    let mut rebuilt = loader.scratch(0)?;
    let plan = moment.plan(&archive)?;
    replay(&mut rebuilt, &archive, &plan)?;
    if archive.timelines.len() > 1
        && let Some(own) = Writer::ask(&loader.node)
        && let Some(other) =
            archive.check_past(plan.timeline, rebuilt.point().time_ms, own.timeline)?
    {
        warn(&format!(
            "{other} is another cluster's, and is taken for the destination's past"
        ));
    }
    loader.copy_all(&rebuilt)
}

fn fork_lines(timeline: &Timeline) -> impl Iterator<Item = String> {
    let forks = timeline.forks.iter();
    let forks = forks.map(|fork| format!("forks from {:032x} {}", fork.parent, fork.place()));
    forks.chain(timeline.conflict.map(|it| format!("fork: {it}")))
}

fn list(timeline: &Timeline) {
    let (bases, logs, bytes) = timeline.size();
    let bytes = HumanBytes(bytes);
    say!("{timeline}: bases {bases}, log pieces {logs}, {bytes}");
    for line in fork_lines(timeline) {
        say!("  {line}");
    }
    let ranges = timeline.ranges().into_iter().map(|range| {
        let text = format!("recoverable from {} to {}", range.from, range.to);
        (range.from.index, text)
    });
    let holes = timeline.holes().into_iter().map(|hole| {
        let kind = if hole.is_recorded { "gap" } else { "missing" };
        let text = format!("{kind}: entries {} to {}", hole.first, hole.last);
        (hole.first, text)
    });
    let mut lines = Vec::from_iter(ranges.chain(holes));
    lines.sort();
    if lines.is_empty() {
        say!("  nothing is recoverable: there is no base");
    }
    for (_, line) in lines {
        say!("  {line}");
    }
}

fn find(flags: &FindFlags) -> Result<(), Failed> {
    let filter = Filter {
        time_ms: flags.since.unwrap_or(0)..=flags.until.unwrap_or(u64::MAX),
        commands: flags.command.clone(),
        keys: flags.key.iter().cloned().map(OsString::into_vec).collect(),
        limit: flags.limit,
    };
    if filter.time_ms.is_empty() {
        return Err(Failed::new(exit::USAGE, "--since is later than --until"));
    }
    let mut all = flags.archive.open_all_shards()?;
    if !flags.connect.names_a_node() {
        return search(flags, &filter, all, None);
    }
    let mut remote = Remote::connect(&flags.connect, REPLY_TIME)?;
    let reply = remote.call(&["INFO", "persistence"])?;
    if reply.is_error() {
        return Err(remote.refused(&reply));
    }
    let node = &remote.endpoint;
    let running = Destination::ask(node)
        .map_err(|error| Failed::broken(node, error))?
        .set;
    all.follow_branches(&running);
    let lineage = all.lineage(&running, progress::bytes)?;
    let own = all.only(&match &lineage {
        Some(lineage) => lineage.timelines(),
        None => Writer::ask(node).iter().map(|it| it.timeline).collect(),
    });
    if own.timelines.is_empty() {
        return Err(
            Failed::refused(format!("{node} writes none of the timelines"))
                .hint("omit the address to search all of them"),
        );
    }
    search(flags, &filter, own, lineage.as_ref())
}

fn search(
    flags: &FindFlags,
    filter: &Filter,
    archive: Archive,
    lineage: Option<&Lineage<'_>>,
) -> Result<(), Failed> {
    let archive = flags.archive.of_shard(archive)?;
    let (mut folder, mut unread, mut matches) = (None, 0, Vec::new());
    for timeline in &archive.timelines {
        let mut found = archive.find(timeline, filter, progress::bytes, &mut |text| {
            warn(&text);
            unread += 1;
        });
        let has_more = found.len() > filter.limit;
        found.truncate(filter.limit);
        if !flags.quick {
            archive.mark_effects(timeline, &mut found, || {
                flags.scratch.create(&mut folder, 0)
            })?;
        }
        let effective = found.iter().find(|it| it.had_effect != Some(false));
        let effective = effective.filter(|_| timeline.shard.is_some());
        matches.extend(effective.map(|it| FirstMatch {
            timeline,
            point: it.point,
        }));
        let end = timeline.end().unwrap_or_default();
        say!("{timeline}, archived up to {end}");
        for line in fork_lines(timeline) {
            say!("{line}");
        }
        for hole in timeline.holes() {
            say!("entries {} to {} are not archived", hole.first, hole.last);
        }
        match found.is_empty() {
            true => say!("no command matches"),
            false => {
                let headings = ["POSITION", "TIME", "DB", "NOTE", "COMMAND"];
                let rows = found.iter().map(|found| row(found, flags.quick));
                say!("{}", table(headings, rows));
            }
        }
        if has_more {
            say!("more commands match; narrow the search, or raise --limit");
        }
    }
    if archive.has_several_shards() {
        suggest_time(&archive, lineage, matches)?;
    }
    match unread {
        0 => Ok(()),
        _ => Err(Failed::new(
            exit::CONFIG,
            format!("pieces that were not searched: {unread}"),
        )),
    }
}

fn row(found: &Found, is_quick: bool) -> [String; 5] {
    let effect = match found.had_effect {
        Some(false) => Some("no effect"),
        None if !is_quick => Some("effect unknown"),
        _ => None,
    };
    let notes = [found.is_in_script.then_some("in a script"), effect];
    [
        format!("{}.{}", found.point.index, found.batch()),
        date::iso(found.point.time_ms),
        found.db.to_string(),
        Vec::from_iter(notes.into_iter().flatten()).join(", "),
        found.text.clone(),
    ]
}
