//! SHARD: the server's side of `kvd shard`, and the CLUSTER subcommands that move slots.

use crate::command::args::{count, error, is_word, printable, syntax_error, take};
use crate::command::session::membership::member_address;
use crate::command::table::behaviour::ActionFn;
use crate::command::table::container::{self, help};
use crate::command::table::flag_sets::{ALWAYS, NOSCRIPT};
use crate::command::{Action, Effect, Flags, Group, Spec};
use crate::keyspace::SlotRange;
use crate::level::{HISTORY_LEVEL, SHARDS_LEVEL};
use crate::resp::{Reply, number};

const SINCE: &str = "kvd 0.3.0";

/// The longest name of a shard, and the longest token of a reservation.
const NAME_BYTES_MAX: usize = 64;

/// The longest reservation, so that a mistaken one does not block moves for long.
const RESERVATION_MS_MAX: u64 = 60_000;

/// The reply to a move during a SHARD PAUSE.
pub const PAUSED: &str = "TRYAGAIN moves are paused for a backup of all shards";

pub(crate) const ROWS: &[Spec] = &[container::row("shard", SUBCOMMANDS)
    .flags(Flags::ENDS_BATCH)
    .docs(
        Group::Cluster,
        SINCE,
        "",
        "The commands that kvd shard sends",
    )];

const SUBCOMMANDS: &[Spec] = &Group::Cluster.rows([
    row(
        ("shard|add", -3, |args| parsed(add(args))),
        "raft-address [NAME name] [CHECK]",
        "Makes an empty cluster a shard without slots, and returns its name",
    ),
    row(
        ("shard|claim", 4, |args| {
            parsed(range(args).map(Request::Claim))
        }),
        "first last",
        "Resumes serving, without their keys, the slots that this shard lost in a replacement",
    ),
    row(
        ("shard|measure", 4, |args| {
            parsed(range(args).map(Request::Measure))
        }),
        "first last",
        "Returns the size of some of this shard's slots, and those too large to move without FORCE",
    )
    .complexity("O(N) with N keys in the slots"),
    row(
        ("shard|move", -5, |args| parsed(move_slots(args))),
        "first last shard [BYTES bytes] [FORCE] [NOLOGIN] [TOKEN token] [CHECK]",
        "Moves the first slots of a range, as many as take about 100 ms, to another shard",
    )
    .complexity("O(N) with N bytes in the moved slots"),
    Spec::node("shard|pause", 4, |args| parsed(lease(args, Request::Pause)))
        .flags(CHANGE)
        .level(HISTORY_LEVEL)
        .about("kvd 0.4.0",
            "token milliseconds",
            "Waits for this shard's move, and begins no other for a while; 0 ends the pause",
        ),
    row(
        ("shard|remove", 3, |args| {
            parsed(name(args[2]).map(Request::Remove))
        }),
        "shard",
        "Removes a shard that has no slots",
    ),
    row(
        ("shard|replace", -2, |args| parsed(replace(args))),
        "[NAME name] [GONE shard [GONE shard ...]] [KEEPWRITES | DISCARDWRITES] [CHECK] [raft-address [raft-address ...]]",
        "Makes this restored or fenced cluster take the place of a stopped shard",
    ),
    row(
        ("shard|reserve", 4, |args| {
            parsed(lease(args, Request::Reserve))
        }),
        "token milliseconds",
        "Refuses moves without this token for a while; 0 ends the reservation",
    ),
    Spec::node("shard|status", 2, |_| parsed(Ok(Request::Status)))
        .flags(ALWAYS.with(NOSCRIPT).with(Flags::DANGEROUS))
        .complexity("O(N) with N shards")
        .about(SINCE, "", "Describes every shard, as JSON"),
    row(
        ("shard|sync", 2, |_| parsed(Ok(Request::Sync))),
        "",
        "Exchanges maps with the other shards now",
    ),
    help("shard|help", SINCE),
]);

const CHANGE: Flags = (Flags::ADMIN.with(NOSCRIPT))
    .with(Flags::NO_MULTI)
    .with(Flags::NEEDS_QUORUM)
    .with(Flags::CLUSTER_ONLY);

const fn row(
    (name, arity, function): (&'static str, i32, ActionFn),
    syntax: &'static str,
    summary: &'static str,
) -> Spec {
    Spec::node(name, arity, function)
        .flags(CHANGE)
        .level(SHARDS_LEVEL)
        .docs(Group::Cluster, SINCE, syntax, summary)
}

pub(super) const SETSLOT: Spec = Spec::node("cluster|setslot", -4, |args| Some(set_slot(args)))
    .flags(CHANGE)
    .level(SHARDS_LEVEL)
    .complexity("O(N) with N bytes in the slot")
    .docs(
        Group::Cluster,
        "3.0.0",
        "slot (IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE)",
        "MIGRATING moves the whole slot before it replies; the other forms only check",
    );

/// A subcommand of CLUSTER that would edit the topology by hand.
pub(super) const fn refused(name: &'static str, since: &'static str) -> Spec {
    Spec::session(name, -2, refuse)
        .flags(Flags::ADMIN.with(NOSCRIPT).with(Flags::STALE))
        .docs(
            Group::Cluster,
            since,
            "[arg [arg ...]]",
            "Refused: use JOIN, LEAVE or kvd shard",
        )
}

fn refuse(args: &[&[u8]]) -> Result<Effect, Reply> {
    error(format!(
        "ERR CLUSTER {} is not supported: change members with 'kvd member', and shards with \
         'kvd shard add', 'move', 'rebalance' or 'remove'",
        printable(args[1]).to_ascii_uppercase()
    ))
}

/// A SHARD command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    Status,
    Sync,
    Add(Addition),
    Move(MoveRequest),
    Measure(SlotRange),
    Remove(String),
    Replace(Replacement),
    Claim(SlotRange),
    /// A token, and milliseconds.
    Reserve(String, u64),
    /// The same.
    Pause(String, u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addition {
    pub raft_addr: String,
    pub name: Option<String>,
    /// Only check whether it would succeed.
    pub is_check: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveRequest {
    pub range: SlotRange,
    /// The name of the target.
    pub to: String,
    /// Moves fewer slots if they are larger than this.
    pub bytes_max: Option<u64>,
    /// Moves a slot even if its writers may be held for too long.
    pub is_forced: bool,
    /// Moves the slots even if the target needs no login and the source does.
    pub may_drop_login: bool,
    pub token: Option<String>,
    /// Only check that the target would take slots, and has room for `bytes_max`.
    pub is_check: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replacement {
    /// Needed only if the cluster has no map of its own.
    pub name: Option<String>,
    /// Raft addresses of other shards, beside those in its map.
    pub contacts: Vec<String>,
    /// Other shards that the operator declares stopped, and will replace too.
    pub gone: Vec<String>,
    pub is_check: bool,
    pub writes: Option<Writes>,
}

/// The operator's choice for slots whose older copy has taken writes that the newer one lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Writes {
    Keep,
    Discard,
}

/// The forms of CLUSTER SETSLOT, with the id of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetSlot {
    Importing(String),
    Migrating(String),
    Node(String),
    Stable,
}

fn parsed(request: Result<Request, Reply>) -> Option<Result<Action, Reply>> {
    Some(request.map(Action::Shard))
}

fn name(arg: &[u8]) -> Result<String, Reply> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    match (1..=NAME_BYTES_MAX).contains(&arg.len()) && arg.iter().all(is_allowed) {
        true => Ok(String::from_utf8_lossy(arg).into_owned()),
        false => error(format!(
            "ERR a name must have 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'"
        )),
    }
}

fn slots(first: &[u8], last: &[u8]) -> Result<SlotRange, Reply> {
    let range = number::parse_int(first).zip(number::parse_int(last));
    let range = range.and_then(|(first, last)| SlotRange::new(first, last));
    range.ok_or_else(|| Reply::error("ERR Invalid or out of range slot"))
}

fn range(args: &[&[u8]]) -> Result<SlotRange, Reply> {
    slots(args[2], args[3])
}

fn add(args: &[&[u8]]) -> Result<Request, Reply> {
    let (options, raft_addr) = (options(&args[3..])?, member_address(args[2])?);
    match (&options.contacts[..], &options.gone[..], options.writes) {
        ([], [], None) => Ok(Request::Add(Addition {
            raft_addr,
            name: options.name,
            is_check: options.is_check,
        })),
        _ => Err(syntax_error()),
    }
}

fn replace(args: &[&[u8]]) -> Result<Request, Reply> {
    options(&args[2..]).map(Request::Replace)
}

/// `NAME name`, `GONE name`, `KEEPWRITES` or `DISCARDWRITES`, `CHECK` and addresses, in any order.
fn options(mut rest: &[&[u8]]) -> Result<Replacement, Reply> {
    let mut parsed = Replacement {
        name: None,
        contacts: Vec::new(),
        gone: Vec::new(),
        is_check: false,
        writes: None,
    };
    while let Some(word) = rest.split_off_first() {
        if is_word(word, "NAME") {
            parsed.name = Some(name(take::<1>(&mut rest)?[0])?);
        } else if is_word(word, "GONE") {
            parsed.gone.push(name(take::<1>(&mut rest)?[0])?);
        } else if is_word(word, "CHECK") {
            parsed.is_check = true;
        } else if is_word(word, "KEEPWRITES") || is_word(word, "DISCARDWRITES") {
            let writes = match is_word(word, "KEEPWRITES") {
                true => Writes::Keep,
                false => Writes::Discard,
            };
            if parsed.writes.replace(writes).is_some() {
                return Err(syntax_error());
            }
        } else {
            parsed.contacts.push(member_address(word)?);
        }
    }
    Ok(parsed)
}

fn move_slots(args: &[&[u8]]) -> Result<Request, Reply> {
    let mut request = MoveRequest {
        range: range(args)?,
        to: name(args[4])?,
        bytes_max: None,
        is_forced: false,
        may_drop_login: false,
        token: None,
        is_check: false,
    };
    let mut rest = &args[5..];
    while let Some(option) = rest.split_off_first() {
        match &*option.to_ascii_uppercase() {
            b"BYTES" => request.bytes_max = Some(count(take::<1>(&mut rest)?[0])?),
            b"FORCE" => request.is_forced = true,
            b"NOLOGIN" => request.may_drop_login = true,
            b"CHECK" => request.is_check = true,
            b"TOKEN" => request.token = Some(name(take::<1>(&mut rest)?[0])?),
            _ => return Err(syntax_error()),
        }
    }
    Ok(Request::Move(request))
}

fn lease(args: &[&[u8]], request: fn(String, u64) -> Request) -> Result<Request, Reply> {
    match count(args[3])? {
        time_ms @ ..=RESERVATION_MS_MAX => Ok(request(name(args[2])?, time_ms)),
        _ => error(format!(
            "ERR a reservation lasts at most {RESERVATION_MS_MAX} milliseconds"
        )),
    }
}

fn set_slot(args: &[&[u8]]) -> Result<Action, Reply> {
    let slot = slots(args[2], args[2])?.first;
    // Valkey's tools may add how long to wait for replicas, which a commit makes moot.
    let rest = match &args[4..] {
        [rest @ .., option, _] if is_word(option, "TIMEOUT") => rest,
        rest => rest,
    };
    let form = match (&*args[3].to_ascii_uppercase(), rest) {
        (b"IMPORTING", [node]) => SetSlot::Importing(printable(node)),
        (b"MIGRATING", [node]) => SetSlot::Migrating(printable(node)),
        (b"NODE", [node]) => SetSlot::Node(printable(node)),
        (b"STABLE", []) => SetSlot::Stable,
        _ => {
            return error(
                "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP",
            );
        }
    };
    Ok(Action::SetSlot(slot, form))
}
