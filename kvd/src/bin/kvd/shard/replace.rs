//! `kvd shard replace` and `kvd shard claim`.

use kvd::exit;
use kvd_core::keyspace::transfer::Size;
use kvd_core::resp::Reply;
use kvd_core::shards::parse_ranges;

use super::goal::CLAIM_HINT;
use super::link::{Link, unexpected};
use super::mover::{measure, show};
use super::probe::is_client_port;
use super::shards::Shards;
use super::{GRACE, PATIENCE};
use crate::client::retry::retry;
use crate::client::{Endpoint, SlotSet, field, items, text};
use crate::output::{printable, say};
use crate::{Failed, Result};

#[derive(Debug, clap::Args)]
pub(super) struct ReplaceFlags {
    /// Client address or URL of each restored cluster. One that is empty, or is from before there
    /// were shards, needs the name of its shard [default: the cluster of --addr]
    #[arg(value_name = "[SHARD=]ADDR")]
    clusters: Vec<String>,
    /// The shard to replace, if there is only one cluster
    #[arg(long, value_name = "SHARD")]
    name: Option<String>,
    /// Another shard that is stopped for good, and will be replaced later; repeatable
    #[arg(long, value_name = "SHARD", value_delimiter = ',')]
    gone: Vec<String>,
    /// If an older copy of some slots has accepted writes, keep it and drop the newer copy
    #[arg(long, conflicts_with = "discard_writes")]
    keep_writes: bool,
    /// Drop the writes to an older copy, and serve the newer copy. Also drop the keys that clients
    /// wrote to this cluster in the slots of other shards
    #[arg(long)]
    discard_writes: bool,
}

/// The fields that a reply has only if they name slots, and the words around those.
const NOTES: [(&str, [&str; 2], &str); 4] = [
    (
        "taken",
        ["takes", "would take"],
        " from shards that served another copy",
    ),
    (
        "older",
        ["serves an old copy of", "would serve an old copy of"],
        "; a stopped shard owned them more recently",
    ),
    (
        "dropped",
        ["deletes its keys of", "would delete its keys of"],
        ", which had moved away, with any writes to them since its disks were rolled back",
    ),
    (
        "kept",
        [
            "keeps the keys that clients wrote to it in",
            "would keep the keys that clients wrote to it in",
        ],
        "; they are served after `kvd shard claim`",
    ),
];

/// A cluster that takes part in a replacement.
struct Cluster {
    link: Link,
    id: String,
    raft_addr: String,
    /// The shard that the user has named.
    name: Option<String>,
    /// Whether it knows the shards: it is one, or a copy of one.
    has_map: bool,
    is_fenced: bool,
}

impl Cluster {
    fn ask(mut link: Link, name: Option<&str>) -> Result<Self> {
        let (status, raft_addr) = retry(GRACE, || link.describe())?;
        link.discover();
        Ok(Cluster {
            link,
            id: status.cluster_id,
            raft_addr,
            name: name.map(str::to_owned),
            has_map: status.shards.is_some(),
            is_fenced: status.shards.is_some_and(|it| it.fenced.is_some()),
        })
    }
}

pub(super) fn replace(seed: &Endpoint, flags: &ReplaceFlags, is_dry: bool) -> Result {
    let (mut clusters, contact) = gather(seed, flags)?;
    // One without a map learns it from the others, and cannot tell them which shard it stands for.
    clusters.sort_by_key(|cluster| !cluster.has_map);
    // All are checked first, so that a refusal changes nothing.
    for at in 0..clusters.len() {
        let command = command_of(&clusters, at, contact.as_deref(), flags, true);
        let link = &mut clusters[at].link;
        let reply = send(link, &command)?;
        if is_dry {
            report(link, &reply, true)?;
        }
    }
    for at in (0..clusters.len()).filter(|_| !is_dry) {
        let command = command_of(&clusters, at, contact.as_deref(), flags, false);
        let cluster = &mut clusters[at];
        let reply = send(&mut cluster.link, &command)?;
        report(&mut cluster.link, &reply, false)?;
        cluster.has_map = true;
    }
    if !flags.gone.is_empty() {
        let gone = printable(&flags.gone.join(" and "));
        say!(
            "a backup of {gone} may have newer copies of some slots; replace that shard next, if possible \
             before clients write"
        );
    }
    Ok(())
}

/// The replacements, and the Raft address of the seed if that is a running shard.
fn gather(seed: &Endpoint, flags: &ReplaceFlags) -> Result<(Vec<Cluster>, Option<String>)> {
    if flags.name.is_some() && flags.clusters.len() > 1 {
        let message = "--name is for one cluster; write SHARD=ADDR for several";
        return Err(Failed::line(exit::USAGE, message));
    }
    let mut clusters: Vec<Cluster> = Vec::new();
    for word in &flags.clusters {
        let (name, addr) = match word.trim().split_once('=') {
            Some((name, addr)) if !name.contains([':', '@']) => (Some(name), addr),
            _ => (flags.name.as_deref(), word.trim()),
        };
        let link = Link::to_outsider(seed, addr)?;
        // A TLS port would log the probe.
        if !addr.contains("://") && !seed.is_tls() && !is_client_port(addr) {
            let message = format!("{} is not the client port of a running node", link.name());
            return Err(Failed::line(exit::IO, message));
        }
        let cluster = Cluster::ask(link, name)?;
        if clusters.iter().all(|known| known.id != cluster.id) {
            clusters.push(cluster);
        }
    }
    let contact = match Cluster::ask(Link::to_seed(seed), None) {
        Ok(own) if clusters.is_empty() => {
            let name = flags.name.clone();
            clusters.push(Cluster { name, ..own });
            None
        }
        Ok(own) if clusters.iter().any(|known| known.id == own.id) => None,
        Ok(own) if own.is_fenced => {
            clusters.push(own);
            None
        }
        Ok(own) => own.has_map.then_some(own.raft_addr),
        // After a disaster no shard may be left, and copies have the addresses in their maps.
        Err(error) if error.is_transient && clusters.iter().any(|it| it.has_map) => None,
        Err(error) => return Err(error),
    };
    match clusters.iter().find(|it| !it.has_map && it.name.is_none()) {
        Some(cluster) => {
            let addr = cluster.link.name();
            Err(
                Failed::refused(format!("{addr} is not a copy of a shard")).hint(format!(
                    "name the shard that it replaces, as in shard1={addr}"
                )),
            )
        }
        None => Ok((clusters, contact)),
    }
}

fn command_of(
    clusters: &[Cluster],
    at: usize,
    contact: Option<&str>,
    flags: &ReplaceFlags,
    is_check: bool,
) -> Vec<String> {
    let mut command = vec!["SHARD", "REPLACE"];
    command.extend(clusters[at].name.iter().flat_map(|name| ["NAME", name]));
    command.extend(flags.gone.iter().flat_map(|name| ["GONE", name]));
    command.extend(flags.keep_writes.then_some("KEEPWRITES"));
    command.extend(flags.discard_writes.then_some("DISCARDWRITES"));
    command.extend(contact);
    for other in clusters.iter().filter(|other| other.id != clusters[at].id) {
        match &other.name {
            Some(name) if !other.has_map => command.extend(["GONE", name]),
            _ => command.push(&other.raft_addr),
        }
    }
    command.extend(is_check.then_some("CHECK"));
    Vec::from_iter(command.into_iter().map(str::to_owned))
}

fn send(link: &mut Link, command: &[String]) -> Result<Reply> {
    let args = Vec::from_iter(command.iter().map(String::as_str));
    retry(PATIENCE, || link.call(&args))
}

fn report(link: &mut Link, reply: &Reply, is_dry: bool) -> Result {
    let slots_in = |name| {
        let ranges = Vec::from_iter(items(field(reply, name)).iter().map(text));
        let ranges = parse_ranges(&ranges.join(",")).ok_or_else(unexpected);
        ranges.map(|ranges| SlotSet::from_iter(ranges.into_iter().flat_map(|it| it.slots())))
    };
    let (slots, lost) = (slots_in("slots")?, slots_in("lost")?);
    let name = printable(&text(field(reply, "name")));
    let (addr, serves) = (printable(link.name()), slots.phrase());
    if is_dry {
        let mut size = Size::default();
        for range in slots.ranges() {
            size += measure(range, |args| link.call(args))?.0;
        }
        let size = show(size);
        say!("{addr} would replace {name}, and serve {serves} with {size}");
    } else {
        say!("{addr} has replaced {name}, and serves {serves}");
    }
    if !lost.is_empty() {
        let verb = if is_dry { "would lose" } else { "has lost" };
        say!("{name} {verb} {}; {CLAIM_HINT}", lost.phrase());
    }
    for (note, [does, would], rest) in NOTES {
        if *field(reply, note) != Reply::Null {
            let verb = if is_dry { would } else { does };
            say!("{name} {verb} {}{rest}", slots_in(note)?.phrase());
        }
    }
    Ok(())
}

/// Claims the lost slots among `wanted`, or all of them.
pub(super) fn claim(seed: &Endpoint, wanted: &[SlotSet], is_dry: bool) -> Result {
    let mut shards = Shards::open(seed)?;
    let is_wanted = |slot: &u16| wanted.is_empty() || wanted.iter().any(|it| it.contains(*slot));
    let claims = retry(GRACE, || {
        shards.refresh()?;
        let mut claims = Vec::new();
        for (at, shard) in shards.status.shards.iter().enumerate() {
            let lost = SlotSet::from_iter(SlotSet::of(&shard.lost_slots).iter().filter(is_wanted));
            if !lost.is_empty() {
                shards.require_up(at)?;
                claims.push((at, printable(&shard.name), lost));
            }
        }
        Ok(claims)
    })?;
    if claims.is_empty() {
        say!("no lost slots to claim");
    }
    for (at, name, lost) in claims {
        for range in lost.ranges().into_iter().filter(|_| !is_dry) {
            let [first, last] = [range.first, range.last].map(|slot| slot.to_string());
            retry(PATIENCE, || {
                shards.call(at, &["SHARD", "CLAIM", &first, &last])
            })?;
        }
        let verb = if is_dry { "would serve" } else { "serves" };
        say!("{name} {verb} {} again, empty", lost.phrase());
    }
    Ok(())
}
