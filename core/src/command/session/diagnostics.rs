//! Diagnostic commands: MEMORY, SLOWLOG, LATENCY, MONITOR and DEBUG.

use std::time::Duration;

use super::Answer;
use crate::command::args::{error, integer, is_word, printable, syntax_error};
use crate::command::data::search::query::check_index;
use crate::command::session::effect::{Effect, Latency, SlowLog, ok};
use crate::command::table::container;
use crate::command::table::flag_sets::{ADMIN, COSTLY};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Action, Call, Failure, Flags, Group, Spec};
use crate::keyspace::View;
use crate::level::DOCUMENTS_LEVEL;
use crate::resp::Reply;

/// An administrative read of this node's local state.
const DEBUG_READ: Flags = ADMIN.with(Flags::LOCAL).with(COSTLY).with(Flags::DEBUG);

pub(crate) const ROWS: &[Spec] = &Group::Server.rows([
    container::row("memory", MEMORY).about("4.0.0", "", "Memory diagnostics"),
    container::row("slowlog", SLOWLOG)
        .flags(ADMIN.with(Flags::NODE_LOCAL))
        .about("2.2.12", "", "Slow log commands"),
    container::row("latency", LATENCY)
        .flags(ADMIN.with(Flags::NODE_LOCAL))
        .about("2.8.13", "", "Latency diagnostics"),
    Spec::session("monitor", 1, |_| Ok(Effect::Monitor))
        .flags(ADMIN.with(Flags::NODE_LOCAL))
        .about("1.0.0", "", "Streams every command that this node receives"),
    container::row("debug", DEBUG)
        .flags(ADMIN.with(Flags::DEBUG).with(Flags::NODE_LOCAL))
        .about("1.0.0", "", "Commands for tests"),
]);

const MEMORY: &[Spec] = &Group::Server.rows([
    Spec::read("memory|usage", -3, memory_usage)
        .access(KeyFlags::INSPECT)
        .keys(2, 2, 1)
        .check(check_memory_usage)
        .about(
            "4.0.0",
            "key [SAMPLES count]",
            "Returns how many bytes a key and its value take in the store",
        ),
    Spec::node("memory|stats", 2, |_| Some(Ok(Action::MemoryStats)))
        .flags(Flags::ENDS_BATCH)
        .about("4.0.0", "", "Returns the memory use of this node"),
    Spec::session("memory|doctor", 2, memory_doctor).about(
        "4.0.0",
        "",
        "Names the commands that show memory use",
    ),
    Spec::session("memory|malloc-stats", 2, memory_malloc_stats).about(
        "4.0.0",
        "",
        "Replies that the allocator has no statistics, as Redis does without jemalloc",
    ),
    Spec::session("memory|purge", 2, |_| ok(Reply::Ok)).about(
        "4.0.0",
        "",
        "Does nothing: free memory is released automatically",
    ),
    container::help("memory|help", "4.0.0"),
]);

const SLOWLOG: &[Spec] = &Group::Server.rows([
    Spec::session("slowlog|get", -2, slowlog_get)
        .flags(ADMIN)
        .complexity("O(N) with N entries")
        .about(
            "2.2.12",
            "[count]",
            "Returns the latest slow log entries, 10 by default",
        ),
    Spec::session("slowlog|len", 2, |_| Ok(Effect::SlowLog(SlowLog::Len)))
        .flags(ADMIN)
        .about("2.2.12", "", "Returns the length of the slow log"),
    Spec::session("slowlog|reset", 2, |_| Ok(Effect::SlowLog(SlowLog::Reset)))
        .flags(ADMIN)
        .complexity("O(N) with N entries")
        .about("2.2.12", "", "Clears the slow log"),
    container::help("slowlog|help", "6.2.0"),
]);

const LATENCY: &[Spec] = &Group::Server.rows([
    Spec::session("latency|latest", 2, latency_latest)
        .flags(ADMIN)
        .about(
            "2.8.13",
            "",
            "Returns the latest and the longest spike of each event",
        ),
    Spec::session("latency|history", 3, latency_history)
        .flags(ADMIN)
        .about(
            "2.8.13",
            "event",
            "Returns the spikes of an event, each with its time",
        ),
    Spec::session("latency|reset", -2, latency_reset)
        .flags(ADMIN)
        .about(
            "2.8.13",
            "[event [event ...]]",
            "Clears the spikes of the given events, or of all",
        ),
    Spec::session("latency|histogram", -2, latency_histogram)
        .flags(ADMIN)
        .complexity("O(N) with N commands")
        .about(
            "7.0.0",
            "[command [command ...]]",
            "Returns the cumulative latency histogram of each command",
        ),
    Spec::session("latency|doctor", 2, latency_doctor)
        .flags(ADMIN)
        .about(
            "2.8.13",
            "",
            "Names the commands that help to diagnose latency",
        ),
    container::help("latency|help", "2.8.13"),
]);

const DEBUG: &[Spec] = &Group::Server.rows([
    Spec::read("debug|digest", 2, debug_digest)
        .flags(DEBUG_READ)
        .complexity("O(N) with N bytes in the store")
        .about(
            "1.0.0",
            "",
            "Returns an engine-independent digest of this node's applied state",
        ),
    Spec::read("debug|check-index", 3, check_index)
        .flags(DEBUG_READ)
        .level(DOCUMENTS_LEVEL)
        .complexity("O(N) with N bytes in the database")
        .about(
            "kvd 0.4.0",
            "name",
            "Compares a search index with its documents on this node",
        ),
    Spec::session("debug|sleep", 3, debug_sleep)
        .flags(ADMIN.with(Flags::DEBUG))
        .about(
            "1.0.0",
            "seconds",
            "Blocks this connection for the given time",
        ),
    container::help("debug|help", "1.0.0").flags(Flags::DEBUG),
]);

/// The overhead of a record: its header, the key's slot and a possible expiry index entry.
const RECORD_BYTES: usize = 32;

fn check_memory_usage(args: &[&[u8]]) -> Result<(), Reply> {
    match args[3..] {
        [] => Ok(()),
        [option, count] if is_word(option, "SAMPLES") => match integer(count)? {
            0.. => Ok(()),
            _ => Err(syntax_error()),
        },
        _ => Err(syntax_error()),
    }
}

fn memory_usage(call: &Call<'_>, view: &View<'_>) -> Result<Reply, Failure> {
    check_memory_usage(call.args)?;
    let key = call.args[2];
    let total = |value: u64| Reply::Int((RECORD_BYTES + key.len()) as i64 + value as i64);
    Ok(view.value_bytes(key)?.map_or(Reply::Null, total))
}

fn memory_malloc_stats(_: &[&[u8]]) -> Answer {
    ok(Reply::bulk("Stats not supported for the current allocator"))
}

fn memory_doctor(_: &[&[u8]]) -> Answer {
    ok(Reply::text(
        "INFO memory shows the memory of the process, INFO backend the engine's caches, and CLIENT \
         LIST the buffers of each client (qbuf, omem).",
    ))
}

fn slowlog_get(args: &[&[u8]]) -> Answer {
    const DEFAULT_COUNT: usize = 10;
    let count = match args[2..] {
        [] => Some(DEFAULT_COUNT),
        [count] => match integer(count).map(usize::try_from) {
            Ok(Ok(count)) => Some(count),
            _ if integer(count) == Ok(-1) => None,
            _ => return error("ERR count should be greater than or equal to -1"),
        },
        _ => return error("ERR wrong number of arguments for 'slowlog|get' command"),
    };
    Ok(Effect::SlowLog(SlowLog::Get(count)))
}

fn lower(args: &[&[u8]]) -> Vec<String> {
    args.iter()
        .map(|arg| printable(arg).to_ascii_lowercase())
        .collect()
}

fn latency_latest(_: &[&[u8]]) -> Answer {
    Ok(Effect::Latency(Latency::Latest))
}

fn latency_history(args: &[&[u8]]) -> Answer {
    Ok(Effect::Latency(Latency::History(printable(args[2]))))
}

fn latency_reset(args: &[&[u8]]) -> Answer {
    Ok(Effect::Latency(Latency::Reset(lower(&args[2..]))))
}

fn latency_histogram(args: &[&[u8]]) -> Answer {
    Ok(Effect::Latency(Latency::Histogram(lower(&args[2..]))))
}

fn latency_doctor(_: &[&[u8]]) -> Answer {
    ok(Reply::text(
        "LATENCY HISTOGRAM shows how long commands take, SLOWLOG GET which took longest. Spikes are kept \
         once CONFIG SET latency-monitor-threshold is above 0. A write waits for the disks of a majority: \
         INFO raft shows the members and how far each lags.",
    ))
}

/// The longest DEBUG SLEEP.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

fn debug_sleep(args: &[&[u8]]) -> Answer {
    let seconds: Option<f64> = std::str::from_utf8(args[2])
        .ok()
        .and_then(|text| text.parse().ok());
    seconds
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        .filter(|duration| *duration <= SLEEP_MAX)
        .map(Effect::Sleep)
        .ok_or_else(|| Reply::error("ERR value is not a valid float"))
}

/// The digest of this node's own applied contents, as 40 hex digits.
fn debug_digest(_: &Call<'_>, view: &View<'_>) -> Result<Reply, Failure> {
    Ok(Reply::simple(crate::hex::text(&view.digest()?)))
}
