//! The columns that say how a command is executed, beyond its kind and function.

use super::columns::Hook;
use crate::command::data::blocking::Form;
use crate::command::data::search::query::QueryFn;
use crate::command::data::wait_queue::Serves;
use crate::command::replicated::acl::Categories;
use crate::command::replicated::eval::ScriptOperation;
use crate::command::{Action, Effect, Flags, Spec, args};
use crate::resp::Reply;

/// Parses a session command. `None` leaves the request to the row's own function.
pub(crate) type ActionFn = fn(&[&[u8]]) -> Option<Result<Action, Reply>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Behaviour {
    role: Role,
    pub(crate) action: Option<Hook<ActionFn>>,
    /// The row that applies a session command's logged form.
    logged: Option<Hook<&'static Spec>>,
    /// The feature level of a request, where its options may need more than the row's.
    pub(crate) level_by_args: Option<Hook<fn(&[&[u8]]) -> u16>>,
    pub(crate) blocking: Option<Form>,
    pub(crate) serves: Option<Serves>,
    /// It only gives its key the TTL of its second argument, which counts this many milliseconds.
    pub(crate) ttl_unit_ms: Option<u16>,
    script: Option<ScriptOperation>,
    /// The function of a read that is never logged.
    pub(crate) query: Option<Hook<QueryFn>>,
    pub(crate) channels: Channels,
    /// ACL categories to add to the derived ones, and to remove from them.
    pub(crate) categories: Option<(Categories, Categories)>,
}

/// A command that the server has a path for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Plain,
    Get,
    Ping,
    Select,
    Exec,
    Watch,
    /// Wraps another request.
    Once,
    /// May read further keys by a pattern.
    Sort,
    /// Removes keys without naming them.
    Flush,
    /// Leaves shard channels, whichever shard has their slots.
    Unsubscribe,
    /// Changes a search index, whose keys it does not name.
    ChangeIndex,
    /// Describes the whole command table, unless it has arguments.
    Describe,
}

/// How a session command relates to the other requests that its connection has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Batching {
    /// It runs after the earlier requests. Later writes may have been applied by then.
    Joins,
    /// It only changes the meaning of later requests, so it runs as soon as it is parsed.
    Prepares,
    /// No later request may begin before it has ended.
    Ends,
}

/// Which arguments are channels that need a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Channels {
    None,
    First,
    All,
    Patterns,
}

impl Behaviour {
    pub(super) const DEFAULT: Behaviour = Behaviour {
        role: Role::Plain,
        action: None,
        logged: None,
        level_by_args: None,
        blocking: None,
        serves: None,
        ttl_unit_ms: None,
        script: None,
        query: None,
        channels: Channels::None,
        categories: None,
    };
}

/// The reply for callers of the released API, which can only get an [`Effect`].
fn needs_node(args: &[&[u8]]) -> Result<Effect, Reply> {
    let name = args::printable(args[0]).to_ascii_uppercase();
    args::error(format!("ERR {name} needs a running node"))
}

impl Spec {
    /// A row about the connection or the node. Its function returns the work for the server.
    pub(crate) const fn node(name: &'static str, arity: i32, function: ActionFn) -> Spec {
        Spec::session(name, arity, needs_node).action(function)
    }

    /// The same row, for which `function` parses the requests that an [`Effect`] cannot express.
    pub(crate) const fn action(mut self, function: ActionFn) -> Spec {
        self.flags.traits.behaviour.action = Some(Hook(function));
        self
    }

    pub(crate) const fn role(mut self, role: Role) -> Spec {
        self.flags.traits.behaviour.role = role;
        self
    }

    pub(crate) const fn logged_as(mut self, row: &'static Spec) -> Spec {
        self.flags.traits.behaviour.logged = Some(Hook(row));
        self
    }

    pub(crate) const fn level_by(mut self, function: fn(&[&[u8]]) -> u16) -> Spec {
        self.flags.traits.behaviour.level_by_args = Some(Hook(function));
        self
    }

    pub(crate) const fn blocks(mut self, form: Form) -> Spec {
        self.flags.traits.behaviour.blocking = Some(form);
        self.flags(Flags::BLOCKING)
    }

    pub(crate) const fn serves(mut self, serves: Serves) -> Spec {
        self.flags.traits.behaviour.serves = Some(serves);
        self
    }

    pub(crate) const fn sets_ttl(mut self, unit_ms: u16) -> Spec {
        self.flags.traits.behaviour.ttl_unit_ms = Some(unit_ms);
        self
    }

    pub(crate) const fn script(mut self, operation: ScriptOperation) -> Spec {
        self.flags.traits.behaviour.script = Some(operation);
        self
    }

    pub(crate) const fn query(mut self, function: QueryFn) -> Spec {
        self.flags.traits.behaviour.query = Some(Hook(function));
        self
    }

    /// Whether it reads a search index, and must be run by `run_query`.
    #[inline]
    #[doc(hidden)]
    pub fn is_query(&self) -> bool {
        self.behaviour().query.is_some()
    }

    pub(crate) const fn channels(mut self, channels: Channels) -> Spec {
        self.flags.traits.behaviour.channels = channels;
        self
    }

    pub(crate) const fn categories(mut self, added: Categories, removed: Categories) -> Spec {
        self.flags.traits.behaviour.categories = Some((added, removed));
        self
    }

    pub(crate) fn behaviour(&self) -> &Behaviour {
        &self.flags.traits.behaviour
    }

    #[inline]
    #[doc(hidden)]
    pub fn is(&self, role: Role) -> bool {
        self.behaviour().role == role
    }

    /// What the interpreter does for this row, if it needs one.
    #[doc(hidden)]
    pub fn script_operation(&self) -> Option<ScriptOperation> {
        self.behaviour().script
    }

    /// The row that applies this command when it is in the log; `None` if it never is.
    #[doc(hidden)]
    pub fn logged_row(&'static self) -> Option<&'static Spec> {
        match self.is_read() || self.is_write() {
            true => Some(self),
            false => self.behaviour().logged.map(|Hook(row)| row),
        }
    }

    /// How this session command is batched.
    #[doc(hidden)]
    pub fn batching(&self) -> Batching {
        if self.has(Flags::PREPARES) {
            Batching::Prepares
        } else if self.has(Flags::ADMIN) || self.inherits(Flags::ENDS_BATCH) {
            Batching::Ends
        } else {
            Batching::Joins
        }
    }

    /// Whether the row or its container has these flags.
    #[inline]
    #[doc(hidden)]
    pub fn inherits(&self, flags: Flags) -> bool {
        let container = || super::find(self.top_name().as_bytes());
        self.has(flags)
            || self.has(Flags::SUBCOMMAND) && container().is_some_and(|row| row.has(flags))
    }
}
