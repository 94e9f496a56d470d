//! Removes the run's processes and directories, on drop or when a signal ends the run.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tokio::signal::unix::{SignalKind, signal};

/// The exit code after a signal, as shells report Ctrl-C.
const INTERRUPTED: i32 = 130;

/// The usual time limit for [`run`].
pub(crate) const RUN_TIMEOUT: Duration = Duration::from_secs(300);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Locked to start or reap a process. The signal handler keeps the lock until the exit.
static LIVE: Mutex<Live> = Mutex::new(Live {
    processes: BTreeSet::new(),
    directories: BTreeSet::new(),
});

struct Live {
    processes: BTreeSet<u32>,
    directories: BTreeSet<PathBuf>,
}

fn live() -> MutexGuard<'static, Live> {
    LIVE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Installs a handler for SIGINT, SIGTERM and SIGHUP that kills all child processes, removes the
/// run's directories and exits.
pub(crate) fn on_signals() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    let mut signals = runtime.block_on(async {
        kinds
            .map(signal)
            .into_iter()
            .collect::<io::Result<Vec<_>>>()
    })?;
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            runtime.block_on(std::future::poll_fn(|cx| {
                match signals
                    .iter_mut()
                    .any(|signal| signal.poll_recv(cx).is_ready())
                {
                    true => std::task::Poll::Ready(()),
                    false => std::task::Poll::Pending,
                }
            }));
            let live = live();
            for process in &live.processes {
                end(*process);
            }
            for directory in &live.directories {
                // Best effort: the process is about to exit.
                let _ = std::fs::remove_dir_all(directory);
            }
            eprintln!("\ninterrupted; the servers are stopped and their data is removed");
            std::process::exit(INTERRUPTED);
        })?;
    Ok(())
}

/// Sends SIGKILL and waits for the process to exit.
fn end(process: u32) {
    if let Some(pid) = i32::try_from(process).ok().and_then(Pid::from_raw) {
        // It may have exited already.
        let _ = kill_process(pid, Signal::KILL);
        let _ = waitpid(Some(pid), WaitOptions::empty());
    }
}

/// A child process that is killed on drop.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
}

impl Process {
    /// Spawns `command`.
    pub(crate) fn start(command: &mut Command) -> Result<Self> {
        let mut live = live();
        let child = command
            .spawn()
            .with_context(|| format!("{} cannot be started", command.get_program().display()))?;
        live.processes.insert(child.id());
        Ok(Process { child })
    }

    /// The process id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, if it has exited.
    pub(crate) fn ended(&mut self) -> Result<Option<ExitStatus>> {
        let mut live = live();
        let ended = self.child.try_wait()?;
        if ended.is_some() {
            live.processes.remove(&self.child.id());
        }
        Ok(ended)
    }

    /// Sends SIGTERM, and SIGKILL after `timeout`.
    pub(crate) fn terminate(&mut self, timeout: Duration) -> Result<()> {
        if self.ended()?.is_some() {
            return Ok(());
        }
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        if self.wait(timeout)?.is_none() {
            self.kill();
        }
        Ok(())
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self) {
        let mut live = live();
        if live.processes.remove(&self.child.id()) {
            // It may have exited already.
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }

    fn wait(&mut self, timeout: Duration) -> Result<Option<ExitStatus>> {
        let deadline = Instant::now() + timeout;
        loop {
            let ended = self.ended()?;
            if ended.is_some() || Instant::now() > deadline {
                return Ok(ended);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs a program that must succeed within `timeout`.
///
/// Its output goes to files in `dir`, so it never blocks on a full pipe.
pub(crate) fn run(command: &mut Command, dir: &Path, timeout: Duration) -> Result<Output> {
    run_with_input(command, Stdio::null(), dir, timeout)
}

/// Like [`run`], with a standard input.
pub(crate) fn run_with_input(
    command: &mut Command,
    input: Stdio,
    dir: &Path,
    timeout: Duration,
) -> Result<Output> {
    let name = command.get_program().display().to_string();
    let (mut stdout, mut stderr) = (tempfile::tempfile_in(dir)?, tempfile::tempfile_in(dir)?);
    command
        .stdin(input)
        .stdout(stdout.try_clone()?)
        .stderr(stderr.try_clone()?);
    let mut process = Process::start(command)?;
    let Some(status) = process.wait(timeout)? else {
        bail!("{name} took longer than {} s", timeout.as_secs());
    };
    let output = Output {
        status,
        stdout: all_of(&mut stdout)?,
        stderr: all_of(&mut stderr)?,
    };
    if !status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("{name} exited with {status}: {}", said.trim());
    }
    Ok(output)
}

fn all_of(file: &mut std::fs::File) -> io::Result<Vec<u8>> {
    use io::{Read as _, Seek as _};
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// A new directory that is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct RunDir {
    path: PathBuf,
}

impl RunDir {
    /// Creates a directory in `parent`.
    pub(crate) fn new(parent: &Path) -> Result<Self> {
        let mut live = live();
        let made = tempfile::Builder::new()
            .prefix("kvd-bench-")
            .tempdir_in(parent)
            .with_context(|| format!("no directory in {}", parent.display()))?;
        let path = made.keep();
        live.directories.insert(path.clone());
        Ok(RunDir { path })
    }

    /// The directory's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        let mut live = live();
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("{} was not removed: {error}", self.path.display());
        }
        live.directories.remove(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(process: u32) -> bool {
        Path::new(&format!("/proc/{process}")).exists()
    }

    #[test]
    fn dropping_a_process_kills_it() {
        let process = Process::start(Command::new("sleep").arg("1000")).unwrap();
        let id = process.id();
        assert!(runs(id) && live().processes.contains(&id));
        drop(process);
        assert!(!runs(id) && !live().processes.contains(&id));
    }

    #[test]
    fn terminate_stops_the_process() {
        let mut process = Process::start(Command::new("sleep").arg("1000")).unwrap();
        process.terminate(Duration::from_secs(60)).unwrap();
        assert!(!runs(process.id()));
    }

    #[test]
    fn dropping_a_run_dir_removes_its_contents() {
        let parent = tempfile::tempdir().unwrap();
        let run_dir = RunDir::new(parent.path()).unwrap();
        let path = run_dir.path().to_owned();
        std::fs::write(path.join("file"), "text").unwrap();
        drop(run_dir);
        assert!(!path.exists());
    }

    #[test]
    fn a_program_that_fails_or_hangs_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let shell = |script: &str, timeout| {
            run(Command::new("sh").args(["-c", script]), dir.path(), timeout)
        };
        let timeout = Duration::from_secs(60);
        assert_eq!(shell("echo out", timeout).unwrap().stdout, b"out\n");
        let error = shell("echo why >&2; exit 3", timeout).unwrap_err();
        assert!(error.to_string().contains("why"), "{error}");
        let error = shell("exec sleep 1000", Duration::ZERO).unwrap_err();
        assert!(error.to_string().contains("took longer"), "{error}");
    }
}
