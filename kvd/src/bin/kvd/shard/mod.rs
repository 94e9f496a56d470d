//! `kvd shard`: lists and changes the shards of a running cluster, through any node.
//!
//! No command keeps state. Each plans from the current status and sends SHARD commands that may be
//! repeated, so it can be interrupted at any point and run again.

mod add;
mod align;
mod call;
mod goal;
mod link;
mod list;
mod mover;
mod plan;
mod probe;
mod remove;
mod replace;
pub(crate) mod reservation;
mod shards;
mod throttle;
mod users;

use std::ffi::OsString;
use std::time::Duration;

use kvd::config;
use kvd_core::keyspace::slot;

pub(crate) use self::add::{count, reconnect, spread};
use self::goal::{Goal, Weight};
pub(crate) use self::list::render;
use self::mover::Mover;
use self::shards::Shards;
use crate::client::retry::catch_signals;
use crate::client::{ConnectFlags, SlotSet};
use crate::{Failed, Result};

/// How long a command waits before it has changed anything: longer than a failover.
const GRACE: Duration = Duration::from_secs(3);

/// How long it waits without progress once it has begun.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
#[command(mut_args = shared_by_subcommands)]
pub(crate) struct ShardFlags {
    #[command(subcommand)]
    command: ShardCommand,
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectFlags,
}

/// These flags may come before or after the subcommand.
fn shared_by_subcommands(arg: clap::Arg) -> clap::Arg {
    match arg.get_id() == "tls_key_file" {
        // Its alias --key means a Redis key here.
        true => arg.alias(None).global(true),
        false => arg.global(true),
    }
}

#[derive(Debug, clap::Subcommand)]
enum ShardCommand {
    /// List the shards with their slots, keys and members
    List {
        /// Print a JSON object
        #[arg(long)]
        json: bool,
    },
    /// Add an empty, running cluster as a shard without slots
    Add(add::AddFlags),
    /// Move some slots to a shard
    Move(MoveFlags),
    /// Give every shard the same number of slots
    Rebalance {
        /// A shard's share, where the default is 1; repeatable
        #[arg(long, value_name = "SHARD=WEIGHT", value_delimiter = ',')]
        weight: Vec<Weight>,
        #[command(flatten)]
        moving: MoverFlags,
    },
    /// Move a shard's slots to the others, and remove it
    Remove {
        /// Name of the shard
        shard: String,
        #[command(flatten)]
        moving: MoverFlags,
    },
    /// Let restored, empty or fenced clusters take the place of shards
    Replace(replace::ReplaceFlags),
    /// Resume serving, without their keys, the slots that were lost in a replacement
    Claim {
        /// Slots and ranges, such as 0-99,500 [default: all lost slots]
        slots: Vec<SlotSet>,
    },
    /// Send one command to every shard, such as ACL SETUSER or FUNCTION LOAD
    Call {
        /// The command and its arguments. All flags must come before it
        #[arg(
            required = true,
            trailing_var_arg = true,
            allow_hyphen_values = true,
            value_name = "COMMAND"
        )]
        words: Vec<OsString>,
    },
    /// Give every shard the users and functions of one, and delete any others
    Align(align::AlignFlags),
}

#[derive(Debug, clap::Args)]
struct MoveFlags {
    /// Slots and ranges, such as 0-99,500
    #[arg(required_unless_present_any = ["key", "from"])]
    slots: Vec<SlotSet>,
    /// The shard that gets them
    #[arg(long, value_name = "SHARD")]
    to: String,
    /// Move the slot of this key or hash tag; repeatable
    #[arg(long, allow_hyphen_values = true)]
    key: Vec<OsString>,
    /// Move the slots of this shard
    #[arg(long, value_name = "SHARD", conflicts_with_all = ["slots", "key"])]
    from: Option<String>,
    /// Move only this many slots of --from; repeating the command moves that many again
    #[arg(long, requires = "from", conflicts_with_all = ["slots", "key"], value_parser = clap::value_parser!(u16).range(1..=16384))]
    count: Option<u16>,
    #[command(flatten)]
    moving: MoverFlags,
}

/// How slots are moved.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
struct MoverFlags {
    /// Maximum bytes to move per second, such as 10mb [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = config::parse_rate)]
    rate: Option<u64>,
    /// Also move slots that are so large that their writers get TRYAGAIN meanwhile
    #[arg(long)]
    force: bool,
    /// Also move slots from a shard that needs a login to one that needs none
    #[arg(long)]
    allow_no_login: bool,
}

/// `kvd shard`.
pub(crate) fn run(flags: &ShardFlags) -> Result<(), Failed> {
    let seed = flags.connect.endpoint()?;
    let is_dry = flags.dry_run;
    let reach = |goal: Goal, moving| {
        let mut shards = Shards::open(&seed)?;
        catch_signals()?;
        Mover::new(moving, is_dry).reach(&mut shards, goal)
    };
    match &flags.command {
        ShardCommand::List { json } => list::list(&seed, *json),
        ShardCommand::Add(add) => add::add(&seed, add, is_dry, flags.yes),
        ShardCommand::Move(flags) => reach(flags.goal(), flags.moving),
        ShardCommand::Rebalance { weight, moving } => reach(Goal::Balance(weight.clone()), *moving),
        ShardCommand::Remove { shard, moving } => remove::remove(&seed, shard, *moving, is_dry),
        ShardCommand::Replace(replace) => replace::replace(&seed, replace, is_dry),
        ShardCommand::Claim { slots } => replace::claim(&seed, slots, is_dry),
        ShardCommand::Call { words } => call::call(&seed, words, is_dry),
        ShardCommand::Align(align) => align::align(&seed, align, is_dry),
    }
}

impl ShardFlags {
    /// Takes the command of `call` from the arguments as they were typed, since the parser has
    /// rewritten a rule such as `-flushall` as a flag.
    pub(crate) fn restore_words(&mut self, typed: &[OsString]) {
        if let ShardCommand::Call { words } = &mut self.command {
            *words = typed[typed.len() - words.len()..].to_vec();
        }
    }
}

impl MoveFlags {
    fn goal(&self) -> Goal {
        let to = self.to.clone();
        if let Some(from) = self.from.clone() {
            let count = self.count.map(usize::from);
            return Goal::Take { from, count, to };
        }
        let of_keys = self.key.iter().map(|key| slot(key.as_encoded_bytes()));
        let named = self.slots.iter().flat_map(SlotSet::iter);
        let slots = named.chain(of_keys).collect();
        Goal::Move { slots, to }
    }
}
