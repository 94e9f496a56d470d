//! A node's log on standard error or in a file, and the process's exit path. Neither hangs with the
//! output.
//!
//! Each output is written through a [`LineQueue`]. The caller waits briefly for a regular file, so that
//! its last lines survive `kill -9` or a crashing plugin.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, ThreadId};
use std::time::Duration;

use kvd::config::{LogFormat, LogLevel};
use kvd::exit;
use kvd::metrics::count_dropped_log_line;
use rustix::fs::FileType;
use serde_json::json;
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry, reload};

use crate::line_queue::LineQueue;
use crate::plugin::built_in;
use crate::thread_limit;

/// How long a start waits for the log file to open.
const OPEN_TIME_MAX: Duration = Duration::from_secs(1);

static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

static FORMAT: OnceLock<LogFormat> = OnceLock::new();

static STDERR: OnceLock<Arc<LineQueue>> = OnceLock::new();

static STDERR_IS_FILE: AtomicBool = AtomicBool::new(false);

static LOGFILE: OnceLock<Arc<LineQueue>> = OnceLock::new();

/// Until the node serves, and when it fails, standard error gets a copy of the file's lines.
static COPIES_TO_STDERR: AtomicBool = AtomicBool::new(true);

/// The thread that is ending the process. Only it may still log.
static EXITING: OnceLock<ThreadId> = OnceLock::new();

/// Installs the log subscriber and the panic hook.
pub(crate) fn start(level: LogLevel, format: LogFormat, file: Option<&Path>) -> io::Result<()> {
    FORMAT.get_or_init(|| format);
    detach_stderr()?;
    let (filter, handle) = reload::Layer::new(targets(level));
    FILTER.get_or_init(|| handle);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| Stderr)
        .with_target(false);
    let lines = match is_json() {
        true => lines
            .json()
            .flatten_event(true)
            .with_span_list(false)
            .boxed(),
        false => lines
            .with_ansi(file.is_none() && io::stderr().is_terminal())
            .boxed(),
    };
    tracing_subscriber::registry()
        .with(filter)
        .with(lines)
        .init();
    exit_on_panic();
    thread_limit::exit_on_refusal();
    if let Some(path) = file {
        use_file(path)?;
    }
    Ok(())
}

fn use_file(path: &Path) -> io::Result<()> {
    let ((done, checked), own) = (mpsc::channel(), path.to_owned());
    #[expect(clippy::disallowed_methods, reason = "there is no node yet")]
    thread::Builder::new().spawn(move || drop(done.send(check_file(&own))))?;
    match checked.recv_timeout(OPEN_TIME_MAX) {
        Ok(Ok(true)) => {}
        Ok(Ok(false)) => return Ok(()),
        Ok(Err(error)) => {
            tracing::warn!(logfile = %path.display(), %error, "logging to standard error while the file cannot be opened");
        }
        Err(_) => tracing::warn!(logfile = %path.display(), "the log file does not answer"),
    }
    let queue = LineQueue::start(
        LogFile(path.to_owned()),
        count_dropped_log_line,
        dropped_notice,
    )?;
    LOGFILE.get_or_init(|| queue);
    Ok(())
}

/// Creates the file. Returns false for a stream such as /dev/stdout, which means standard error.
fn check_file(path: &Path) -> io::Result<bool> {
    let is_stream = path
        .metadata()
        .is_ok_and(|file| !file.is_file() && !file.is_dir());
    if is_stream && path != Path::new("/dev/null") {
        return Ok(false);
    }
    append(path, b"").map(|()| true)
}

/// The lines that it cannot take go to standard error.
struct LogFile(PathBuf);

impl Write for LogFile {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        if append(&self.0, lines).is_err() && !COPIES_TO_STDERR.load(Relaxed) {
            print_to_stderr(lines);
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Opens the file for each line, as Redis does, so that its rotation needs no signal.
fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    File::options()
        .create(true)
        .append(true)
        .open(path)?
        .write_all(lines)
}

/// From now on, a node with a log file logs only there.
pub(crate) fn end_of_start() {
    COPIES_TO_STDERR.store(false, Relaxed);
}

/// Changes the log level. A plugin library never logs more than at the level it was opened with.
pub(crate) fn set_level(level: LogLevel) {
    if let Some(filter) = FILTER.get() {
        // This fails only if the subscriber is gone.
        let _ = filter.reload(targets(level));
    }
}

/// Keeps [`print()`] from blocking from now on.
pub(crate) fn detach_stderr() -> io::Result<()> {
    if STDERR.get().is_none() {
        let kind =
            rustix::fs::fstat(io::stderr()).map(|stat| FileType::from_raw_mode(stat.st_mode));
        STDERR_IS_FILE.store(kind == Ok(FileType::RegularFile), Relaxed);
        let queue = LineQueue::start(io::stderr(), count_dropped_log_line, dropped_notice)?;
        STDERR.get_or_init(|| queue);
    }
    Ok(())
}

/// Writes complete lines to the log file or standard error.
pub(crate) fn print(lines: impl AsRef<[u8]>) {
    if EXITING
        .get()
        .is_some_and(|id| *id != thread::current().id())
    {
        return;
    }
    if let Some(file) = LOGFILE.get() {
        file.push(lines.as_ref().to_vec());
        file.wait_briefly();
        if !COPIES_TO_STDERR.load(Relaxed) {
            return;
        }
    }
    print_to_stderr(lines.as_ref());
}

fn print_to_stderr(lines: &[u8]) {
    if let Some(queue) = STDERR.get() {
        queue.push(lines.to_vec());
        if STDERR_IS_FILE.load(Relaxed) {
            queue.wait_briefly();
        }
    } else if io::stderr().write_all(lines).is_err() {
        count_dropped_log_line();
    }
}

/// Writes the reason for an exit, in the format of the log.
pub(crate) fn print_failure(message: &str, hint: Option<&str>) {
    if is_json() {
        let line = json!({"timestamp": now(), "level": "ERROR", "message": message, "hint": hint});
        return print(format!("{line}\n"));
    }
    let hint = hint.map_or(String::new(), |hint| format!("     hint: {hint}\n"));
    print(format!("kvd: {message}\n{hint}"));
}

/// Ends the process after `report` has logged the reason.
///
/// One failure causes others, so the first caller sets the exit code and writes the last line.
/// Later callers wait for the end.
pub(crate) fn exit_with(code: i32, report: impl FnOnce()) -> ! {
    let this = thread::current().id();
    while *EXITING.get_or_init(|| this) != this {
        thread::park();
    }
    COPIES_TO_STDERR.store(true, Relaxed);
    report();
    for queue in [LOGFILE.get(), STDERR.get()].into_iter().flatten() {
        queue.flush();
    }
    std::process::exit(code)
}

/// The subscriber's writer, which receives one whole event per call.
struct Stderr;

impl Write for Stderr {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        print(event);
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn dropped_notice(lines: u64) -> String {
    let message = "log lines were dropped because the output was blocked";
    if is_json() {
        let line = json!({"timestamp": now(), "level": "WARN", "message": message, "lines": lines});
        return format!("{line}\n");
    }
    format!("{}  WARN {message} lines={lines}\n", now())
}

fn is_json() -> bool {
    FORMAT.get() == Some(&LogFormat::Json)
}

fn now() -> String {
    let mut time = String::new();
    // Writing to a string cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    time
}

/// The log level of each library.
fn targets(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Error => Level::ERROR,
        LogLevel::Warn => Level::WARN,
        LogLevel::Info => Level::INFO,
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Trace => Level::TRACE,
    };
    let (libraries, engines) = match level {
        Level::DEBUG | Level::TRACE => (LevelFilter::from_level(level), level),
        _ => (LevelFilter::OFF, level.min(Level::WARN)),
    };
    Targets::new()
        .with_default(level)
        // kvd itself logs the Raft events that an operator acts on.
        .with_target("openraft", level.min(Level::ERROR))
        // These return their errors, which kvd reports once.
        .with_target("raft_log", libraries)
        .with_target("chunked_wal", libraries)
        // fjall's LSM tree logs every batch at the info level.
        .with_target("plugin::lsm_tree", engines)
}

/// Makes a panic in kvd's own code end the process: a server whose Raft task has died must not
/// look alive.
fn exit_on_panic() {
    std::panic::set_hook(Box::new(|info| {
        if info
            .location()
            .is_some_and(|at| built_in::owns_source(at.file()))
        {
            // As in a library, the plugin interface turns this panic into an engine error.
            tracing::error!("panic in the plugin: {info}");
        } else if !kvd_core::command::panic_is_contained() {
            exit_with(exit::PANIC, || {
                print_failure(&format!("a bug: {info}"), None)
            });
        }
    }));
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::{LogLevel, targets};

    #[test]
    fn per_batch_engine_lines_need_the_debug_level() {
        let batch = "plugin::lsm_tree::tree::ingest";
        assert!(!targets(LogLevel::Info).would_enable(batch, &Level::INFO));
        assert!(targets(LogLevel::Info).would_enable(batch, &Level::WARN));
        assert!(targets(LogLevel::Info).would_enable("plugin::mine", &Level::INFO));
        assert!(targets(LogLevel::Debug).would_enable(batch, &Level::DEBUG));
    }
}
