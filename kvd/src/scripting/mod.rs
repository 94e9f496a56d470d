//! Runs Lua scripts and functions.
//!
//! A script that may write runs once, on the leader, against a scratch transaction. Its reply and its
//! effects replace it in the log, so nothing here has to be deterministic. A read-only script
//! runs on any node, against a view.

mod budget;
mod effects;
mod execution;
mod host;
mod info;
mod lua;
mod pubsub;
mod running;
mod shebang;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::command::replicated::eval::{
    Library, Request, ScriptOperation, decode_libraries, function_flags, is_cached, script_body,
};
use kvd_core::command::{Call, Failure, Renames, Spec};
use kvd_core::keyspace::{Txn, View};
use kvd_core::level::Redis;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use kvd_core::{command, storage};
use sha1::{Digest as _, Sha1};

use self::budget::Budget;
pub(crate) use self::effects::{Effects, ScriptEffect};
use self::execution::{Data, Execution};
pub(crate) use self::info::NodeInfo;
use self::lua::{Dialect, Interpreter};
pub use self::lua::{fuzz_json, fuzz_msgpack, fuzz_patterns, fuzz_structs};
pub(crate) use self::pubsub::pubsub_reply;
use self::running::Running;
pub(crate) use self::running::not_busy;
use crate::access::{Access, Caller};
use crate::admission::limits::INTERPRETERS;
use crate::push::{Audience, ScriptReads};

/// The most time for loading a library, which FUNCTION KILL cannot stop.
const LOAD_TIME_MAX: Duration = Duration::from_secs(5);

/// A node's interpreters and running scripts.
pub struct Scripts {
    pub(crate) time_limit: Duration,
    /// The most recently used is last.
    idle: Mutex<Vec<Interpreter>>,
    pub(crate) running: Running,
    /// The last reply of TIME, in microseconds.
    last_time_us: Mutex<u64>,
    reported_max: Mutex<Redis>,
    /// Asks the node's server.
    node_info: Mutex<Arc<dyn Fn() -> Option<NodeInfo> + Send + Sync>>,
    /// The names under which scripts find the commands.
    renames: Renames,
}

/// What a script may use of its node, beside the data.
#[derive(Clone, Copy)]
pub(crate) struct ScriptContext<'a> {
    /// Subscribers and MONITOR clients.
    pub(crate) audience: &'a Audience,
    /// The users, for checking the script's commands.
    pub(crate) access: &'a Access,
    /// `None` for an unrestricted client.
    pub(crate) caller: Option<&'a Caller>,
    /// Whether [`Effects::reads`] lists the keys.
    pub(crate) lists_reads: bool,
}

/// What the log can take from one script.
#[derive(Clone, Copy)]
pub(crate) struct Allowance<'a> {
    /// The most bytes of effects and reply.
    pub(crate) bytes: usize,
    /// The setting from which they follow.
    pub(crate) setting: &'static str,
    /// Reserves disk space for this many bytes, and returns whether there is enough.
    pub(crate) reserve: &'a dyn Fn(usize) -> bool,
    /// Set when the log no longer wants the result. `None` for a read-only script.
    pub(crate) cancelled: Option<&'a Arc<AtomicBool>>,
}

impl Scripts {
    pub(crate) fn new(time_limit: Duration) -> Self {
        Scripts {
            time_limit,
            idle: Mutex::default(),
            running: Running::default(),
            last_time_us: Mutex::new(0),
            reported_max: Mutex::new(Redis::NEWEST),
            node_info: Mutex::new(Arc::new(|| None)),
            renames: Renames::default(),
        }
    }

    pub(crate) fn with_renames(self, renames: Renames) -> Self {
        Scripts { renames, ..self }
    }

    /// Limits the version that scripts see.
    pub(crate) fn report_at_most(&self, redis: Redis) {
        *self.reported_max.locked() = redis;
    }

    /// Sets where INFO in a script learns about the node.
    pub(crate) fn describe_node_with(
        &self,
        describe: impl Fn() -> Option<NodeInfo> + Send + Sync + 'static,
    ) {
        *self.node_info.locked() = Arc::new(describe);
    }

    fn node_info(&self) -> Option<NodeInfo> {
        let describe = self.node_info.locked().clone();
        describe()
    }

    /// Executes an interpreted command on a scratch transaction, which afterwards holds exactly the
    /// returned effects.
    pub(crate) fn write(
        &self,
        spec: &Spec,
        call: &Call<'_>,
        context: ScriptContext<'_>,
        txn: &mut Txn<'_>,
        allowance: Allowance<'_>,
    ) -> storage::Result<(Reply, Effects)> {
        txn.in_database(txn.db(), |txn| {
            let savepoint = Box::new(txn.long_savepoint());
            self.execute(spec, call, context, Data::Txn(txn, savepoint), allowance)
        })
    }

    /// Executes a read-only interpreted command. Also returns [`Effects::reads`].
    pub(crate) fn read(
        &self,
        spec: &Spec,
        call: &Call<'_>,
        context: ScriptContext<'_>,
        view: &View<'_>,
        approximates: bool,
    ) -> storage::Result<(Reply, ScriptReads)> {
        let allowance = Allowance {
            bytes: call.room,
            setting: "max-entry-bytes",
            reserve: &|_| false,
            cancelled: None,
        };
        let (reply, effects) = self.execute(
            spec,
            call,
            context,
            Data::View {
                view,
                db: view.db(),
                approximates,
            },
            allowance,
        )?;
        Ok((reply, effects.reads))
    }

    /// The heap of the idle interpreters.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.idle.locked().iter().map(Interpreter::heap_bytes).sum()
    }

    fn execute(
        &self,
        spec: &Spec,
        call: &Call<'_>,
        context: ScriptContext<'_>,
        data: Data<'_, '_>,
        allowance: Allowance<'_>,
    ) -> storage::Result<(Reply, Effects)> {
        let mut budget = match spec.script_operation() {
            Some(
                ScriptOperation::LoadLibrary | ScriptOperation::Restore | ScriptOperation::Stats,
            ) => Budget::new("FUNCTION LOAD", self.time_limit.min(LOAD_TIME_MAX)),
            _ => Budget::new("script", self.time_limit),
        };
        budget.command_limit = data.command_limit();
        let follows = data.redis();
        let reports = follows.min(*self.reported_max.locked());
        let dialect = Dialect { follows, reports };
        let idle = self.idle.locked().pop();
        let idle = idle.filter(|interpreter| interpreter.dialect == dialect);
        let mut interpreter = idle.unwrap_or_else(|| Interpreter::new(dialect));
        let budget = Arc::new(budget.cancelled_by(allowance.cancelled.cloned()));
        let mut execution = Execution::new(
            self,
            context,
            budget.clone(),
            data,
            call.seed,
            allowance,
            dialect,
        );
        let result = command::contained(spec, || {
            interpreter.begin(budget, call.seed);
            let result = execution.run(&mut interpreter, spec, call.args);
            let reusable = interpreter.end();
            let mut idle = self.idle.locked();
            if idle.len() <= INTERPRETERS {
                idle.extend(reusable);
            }
            result
        });
        execution.finish(result, call.room)
    }

    /// The time for a script's TIME. It never repeats, because scripts use it as a unique id, though
    /// all scripts of an entry start from one millisecond.
    fn unique_time_us(&self, now_us: u64) -> u64 {
        // A longer step back is a reset of replicated time.
        const STEP_BACK_US_MAX: u64 = 10_000_000;
        let mut last = self.last_time_us.locked();
        *last = if (now_us..now_us + STEP_BACK_US_MAX).contains(&last) {
            *last + 1
        } else {
            now_us
        };
        *last
    }
}

/// Whether the request is an EVAL_RO whose script is not cached yet. Only the log can add it.
pub(crate) fn adds_script(spec: &Spec, args: &[&[u8]], view: &View<'_>) -> storage::Result<bool> {
    let is_eval_ro = spec.is_read() && spec.script_operation() == Some(ScriptOperation::Body);
    if !is_eval_ro || Request::parse(spec, args).is_err() {
        return Ok(false);
    }
    match is_cached(view, sha1_hex(args[1]).as_bytes()) {
        Err(Failure::Engine(error)) => Err(error),
        cached => Ok(matches!(cached, Ok(false))),
    }
}

/// Whether the program that EVAL, EVALSHA or FCALL names by `source` has the flag `no-writes`.
pub(crate) fn declares_no_writes(
    operation: ScriptOperation,
    source: &[u8],
    view: &View<'_>,
) -> Result<bool, Failure> {
    let flags = match operation {
        ScriptOperation::Body => shebang::of_script(source)?.0,
        ScriptOperation::Sha if is_cached(view, source)? => {
            shebang::of_script(&script_body(view, source)?)?.0
        }
        ScriptOperation::Function => function_flags(view, source)?,
        _ => None,
    };
    Ok(flags.is_some_and(|flags| flags.no_writes()))
}

/// Runs a library's code outside a node, to find its name and functions.
pub fn inspect_library(body: &[u8]) -> Result<Library, Reply> {
    let (name, code) = shebang::of_library(body)?;
    let mut lua = Interpreter::new(Dialect::NEWEST);
    lua.begin(Arc::new(Budget::new("FUNCTION LOAD", LOAD_TIME_MAX)), 0);
    let functions = lua.load_library(&name, 0, code)?;
    Ok(Library { name, functions })
}

fn sha1_hex(bytes: &[u8]) -> String {
    kvd_core::hex::text(&Sha1::digest(bytes))
}

/// Decodes `data` as logged effects, as a shebang and as the payload of FUNCTION RESTORE.
pub fn fuzz_formats(data: &[u8]) {
    let mut rest = data;
    while ScriptEffect::decode(&mut rest).is_some() {}
    drop((shebang::of_script(data), shebang::of_library(data)));
    drop(decode_libraries(
        &kvd_core::rdb::libraries::with_footer(data.to_vec()),
        1 << 20,
    ));
}
