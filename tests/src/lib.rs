//! The harness for tests of whole nodes: builds kvd and its plugins once, starts them as real
//! processes on free ports and in temporary directories, and speaks RESP to them. A function that
//! cannot do what it says panics, which fails the test.

#![allow(
    clippy::disallowed_methods,
    reason = "tests of real processes live in real time"
)]

mod client;
pub mod history;
mod holds;
pub mod http;
pub mod importer;
pub mod lease;
mod once;
pub mod patience;
mod ports;
pub mod proxy;
pub mod s3;
mod schedule;
pub mod scripts;
pub mod sharded;
pub mod shards;
pub mod tls;
pub mod workloads;
pub mod writes;

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvd::resp::Reply;

pub use self::client::{Client, PROTOCOL, request};
pub use self::holds::Hold;
pub use self::once::once_per_run;
use self::patience::Patience;
pub use self::ports::free_port;
pub use self::schedule::{Permit, alone, in_pairs, shared};

/// The timeout of every wait. Only a hang should reach it.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The flag that gives a [`Node`] kvd's default timeouts. It is for tests in which a failure must be
/// noticed, and for those which assert that no election happens.
pub const QUICK_TIMEOUTS: &str = "--election-timeout=250ms";

/// The timeouts of all other nodes, so that a busy machine causes no election and no report of a hang.
/// Any flag overrides these variables.
const LONG_TIMEOUTS: [(&str, &str); 2] = [
    ("KVD_DEFAULT_ELECTION_TIMEOUT", "5s"),
    ("KVD_DEFAULT_HEARTBEAT_INTERVAL", "75ms"),
];

/// The directory with the `kvd` binary and the plugins: `KVD_BUILT` if it is set, otherwise built
/// on first use.
pub fn built() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| {
        if let Some(folder) = std::env::var_os("KVD_BUILT") {
            let folder = repository().join(folder);
            assert!(
                folder.join("kvd").is_file(),
                "no kvd in {}",
                folder.display()
            );
            return folder;
        }
        let status = cargo()
            // Any test target selects the same features as the test build, so only the binary
            // itself still has to be built. This one is the smallest.
            .args(["build", "--locked", "--workspace"])
            .args(["--lib", "--bins", "--test", "template"])
            .status()
            .expect("cargo runs");
        assert!(status.success(), "the build of kvd and its plugins failed");
        let target = std::env::var_os("CARGO_TARGET_DIR")
            .map_or_else(|| repository().join("target"), PathBuf::from);
        target.join("debug")
    })
}

/// Cargo, in the root of the repository.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Cargo sets these for the running test. ring's build script watches them, so they would
    // rebuild it and kvd here, and again in the next outer build.
    for (name, _) in std::env::vars_os() {
        let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
        let text = name.to_string_lossy();
        if prefixes.iter().any(|prefix| text.starts_with(prefix)) {
            command.env_remove(&name);
        }
    }
    command.current_dir(repository());
    command
}

/// The number in an environment variable, if it is set.
pub fn env_number(variable: &str) -> Option<u64> {
    let told = std::env::var(variable).ok();
    told.map(|told| told.parse().expect("a number"))
}

/// Whether this is a run of `tests/soak`.
pub fn is_soak() -> bool {
    env_number("KVD_SOAK").is_some_and(|soak| soak != 0)
}

/// Reports a check that this machine cannot make. With `KVD_ALL_CHECKS=1` the test fails.
pub fn leave_out(check: &str, reason: &str) {
    let is_required = env_number("KVD_ALL_CHECKS").is_some_and(|all| all != 0);
    assert!(
        !is_required,
        "KVD_ALL_CHECKS requires {check}, but {reason}"
    );
    // The test runner would capture `eprintln!`.
    let line = format!("warning: {check} is left out: {reason}\n");
    drop(std::io::stderr().write_all(line.as_bytes()));
}

/// How often to repeat a scenario: `KVD_ROUNDS`, else `soak` in a soak run, else `quick`.
pub fn rounds(quick: usize, soak: usize) -> usize {
    repetitions("KVD_ROUNDS", quick as u64, soak as u64) as usize
}

/// The number in `variable`, else `soak` in a soak run, else `quick`.
pub fn repetitions(variable: &str, quick: u64, soak: u64) -> u64 {
    env_number(variable).unwrap_or(if is_soak() { soak } else { quick })
}

/// The variants of a scenario to run: `always`, and in a soak run `soak_only` as well.
pub fn variants<T: Clone>(always: &[T], soak_only: &[T]) -> Vec<T> {
    [always, if is_soak() { soak_only } else { &[] }].concat()
}

/// The target folder of out-of-tree crates, shared so that their dependencies compile once.
pub fn kit() -> PathBuf {
    built().parent().expect("a target folder").join("kit")
}

/// Copies a folder with all that is in it.
pub fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_folder(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// All files below a folder, in order.
pub fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        match entry.unwrap().path() {
            path if path.is_dir() => files.extend(files_below(&path)),
            path => files.push(path),
        }
    }
    files.sort();
    files
}

/// The root of the repository.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/ lies in the root")
        .to_owned()
}

/// The free space on the file system of `path`.
pub fn free_bytes(path: &Path) -> u64 {
    let stat = rustix::fs::statvfs(path).expect("the path is there");
    stat.f_bavail * stat.f_frsize
}

/// Polls `done` until it returns true, for at most [`PATIENCE`]. Time spent waiting for a CPU does
/// not count.
pub fn until(what: &str, mut done: impl FnMut() -> bool) {
    if done() {
        return;
    }
    let mut patience = Patience::new(PATIENCE);
    while !done() {
        let over = patience.is_over();
        assert!(!over, "timed out after {}: {what}", patience.spent());
        pause("polling", Duration::from_millis(20));
    }
}

/// Sleeps. Where a test can observe what it waits for, it uses [`until`] instead.
pub fn pause(_reason: &str, time: Duration) {
    std::thread::sleep(time);
}

/// Sets a flag when it is dropped. A failed check then stops the threads of a scope, which would
/// otherwise be waited for without end.
pub struct StopAtEnd<'a>(pub &'a AtomicBool);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends SIGSTOP, and waits until every thread has stopped. The signal reaches one thread first, and
/// the others go on serving until that one is scheduled.
pub fn stop_process(child: &Child) {
    use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
    let pid = Pid::from_child(child);
    kill_process(pid, Signal::STOP).expect("a live process");
    let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    rustix::io::retry_on_intr(|| waitid(WaitId::Pid(pid), options)).expect("a child process");
}

/// One INFO field of the node at `addr`; `None` if the node does not reply or lacks the field.
pub fn info_of(addr: &str, field: &str) -> Option<String> {
    let mut client = Client::connect(addr).ok()?;
    // Most waits poll these fields, and all sections take many times as long to render.
    let section = if field.starts_with("raft_") {
        "raft"
    } else {
        "everything"
    };
    let text = match client.try_call(&["INFO", section]).ok()? {
        Reply::Bulk(text) | Reply::Verbatim { text, .. } => text,
        other => panic!("INFO answered {other:?}"),
    };
    let text = String::from_utf8(text.to_vec()).expect("INFO is text");
    text.lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
        .map(|value| value.trim().to_owned())
}

/// A node's configuration and process. Its directory and ports stay the same across restarts.
pub struct Node {
    /// Its data directory.
    pub dir: PathBuf,
    /// Its client port.
    pub port: u16,
    /// Its Raft port.
    pub raft_port: u16,
    raft_host: String,
    tls_port: Option<u16>,
    backend: String,
    build: Option<PathBuf>,
    log: PathBuf,
    extra: Vec<String>,
    envs: Vec<(String, String)>,
    open_files_max: Option<u64>,
    process: Option<Child>,
}

impl Node {
    /// A node with its data under `root`, not started yet. It takes at least 15 s to notice that its
    /// leader has failed, unless it gets [`QUICK_TIMEOUTS`].
    pub fn new(root: &Path, name: &str, backend: &str) -> Self {
        let dir = root.join(name);
        Node {
            log: dir.with_extension("log"),
            dir,
            port: free_port(),
            raft_port: free_port(),
            raft_host: "127.0.0.1".to_owned(),
            tls_port: None,
            backend: backend.to_owned(),
            build: None,
            extra: Vec::new(),
            envs: Vec::new(),
            open_files_max: None,
            process: None,
        }
    }

    /// Adds flags.
    #[must_use]
    pub fn with(mut self, flags: &[&str]) -> Self {
        self.extra
            .extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// Replaces the flags that were added, from the next start on.
    pub fn set_flags(&mut self, flags: &[&str]) {
        self.extra = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }

    /// On redb, stores nearly every checkpoint as a delta, as a large node would.
    #[must_use]
    pub fn with_deltas(self) -> Self {
        match self.backend.as_str() {
            "redb" => self.with(&["--backend-opt", "delta_changes=4"]),
            _ => self,
        }
    }

    /// Sets the host of its Raft address.
    #[must_use]
    pub fn raft_host(mut self, host: &str) -> Self {
        host.clone_into(&mut self.raft_host);
        self
    }

    /// Writes its log file to another directory.
    #[must_use]
    pub fn log_in(mut self, dir: &Path) -> Self {
        self.log = dir.join(self.log.file_name().expect("a node has a name"));
        self
    }

    /// Sets its soft and hard limit on open files.
    #[must_use]
    pub fn open_files_max(mut self, limit: u64) -> Self {
        self.open_files_max = Some(limit);
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.envs.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets or removes an environment variable for later starts.
    pub fn set_env(&mut self, name: &str, value: Option<&str>) {
        self.envs.retain(|(known, _)| known != name);
        if let Some(value) = value {
            self.envs.push((name.to_owned(), value.to_owned()));
        }
    }

    /// Later starts use the kvd and the plugins in this folder, with their default timeouts.
    pub fn run_from(&mut self, build: &Path) {
        self.build = Some(build.to_owned());
    }

    /// Sets the directory and engine for later starts.
    pub fn change_to(&mut self, dir: PathBuf, backend: &str) {
        self.dir = dir;
        backend.clone_into(&mut self.backend);
    }

    /// Where clients reach it.
    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Where peers reach it.
    pub fn raft_addr(&self) -> String {
        format!("{}:{}", self.raft_host, self.raft_port)
    }

    /// Its standard error so far, across all runs.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until its log has `part`. A thread writes the log, so a line may follow the reply.
    pub fn await_log(&self, part: &str) {
        until(&format!("the log has '{part}'"), || {
            self.log().contains(part)
        });
    }

    /// Starts the process without waiting for it to serve.
    pub fn spawn(&mut self) {
        assert!(self.process.is_none(), "the node runs already");
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .expect("the log file opens");
        let build = self.build.as_deref().unwrap_or(built());
        let mut command = Command::new(build.join("kvd"));
        if let Some(limit) = self.open_files_max {
            let script = format!("ulimit -n {limit} && exec \"$0\" \"$@\"");
            command = Command::new("sh");
            command.args(["-c", &script]).arg(build.join("kvd"));
        }
        // An earlier release may lack these settings.
        if self.build.is_none() {
            command.envs(LONG_TIMEOUTS);
        }
        if !self.extra.iter().any(|flag| flag == "--addr=off") {
            command.args(["--addr", &self.addr()]);
        }
        let child = command
            .args(["--raft-addr", &self.raft_addr()])
            .args(["--backend", &self.backend])
            .args(&self.extra)
            .arg(&self.dir)
            .envs(self.envs.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("kvd starts");
        patience::started(child.id());
        self.process = Some(child);
    }

    /// Starts the process and waits until it answers PING.
    pub fn start(&mut self) {
        self.spawn();
        until("the node answers PING", || {
            if let Some(status) = self.exited() {
                panic!("the node ended with {status}: {}", self.log());
            }
            Client::connect(&self.addr())
                .and_then(|mut client| client.try_call(&["PING"]))
                .is_ok_and(|reply| reply == Reply::pong())
        });
    }

    /// How the process ended, if it did.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.process
            .as_mut()?
            .try_wait()
            .expect("the process can be waited for")
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.process.take() {
            // The process may have exited already.
            drop(child.kill());
            child.wait().expect("the process can be waited for");
            patience::ended(child.id());
        }
    }

    /// Sends SIGTERM and returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        self.process.as_ref()?;
        self.signal(rustix::process::Signal::TERM);
        until("the node exits after SIGTERM", || self.exited().is_some());
        let mut child = self.process.take()?;
        patience::ended(child.id());
        let status = child.wait().expect("the process can be waited for");
        status.code()
    }

    /// SIGSTOP: the process does nothing until [`Self::resume`].
    pub fn pause(&self) {
        stop_process(self.process.as_ref().expect("a process that was started"));
    }

    /// SIGCONT.
    pub fn resume(&self) {
        self.signal(rustix::process::Signal::CONT);
    }

    /// Sends a signal to the running process.
    pub fn signal(&self, signal: rustix::process::Signal) {
        let child = self.process.as_ref().expect("a process that was started");
        let pid = rustix::process::Pid::from_child(child);
        rustix::process::kill_process(pid, signal).expect("a live process");
    }

    /// The process id, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Opens a client connection.
    pub fn client(&self) -> Client {
        Client::connect(&self.addr()).expect("the node accepts a connection")
    }

    /// Makes the node reply with errors, instead of closing its clients, while it has no quorum.
    pub fn keep_clients_when_cut_off(&self) {
        let set = ["CONFIG", "SET", "disconnect-when-cut-off", "no"];
        assert_eq!(self.client().call(&set), Reply::Ok);
    }

    /// One INFO field; `None` if the node does not reply.
    pub fn info(&self, field: &str) -> Option<String> {
        info_of(&self.addr(), field)
    }

    /// One numeric field of INFO.
    pub fn info_number(&self, field: &str) -> u64 {
        self.info(field)
            .unwrap_or_else(|| panic!("INFO has no {field}"))
            .parse()
            .expect("the field is a number")
    }

    /// `DEBUG DIGEST`.
    pub fn digest(&self) -> String {
        match self.client().call(&["DEBUG", "DIGEST"]) {
            Reply::Bulk(digest) => String::from_utf8(digest.to_vec()).expect("hex digits"),
            Reply::Simple(digest) => digest.into_owned(),
            other => panic!("DEBUG DIGEST answered {other:?}"),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.dir.display(), self.log());
        }
        self.kill();
    }
}

/// Runs kvd until it exits by itself.
pub fn kvd(args: &[&str]) -> Output {
    Command::new(built().join("kvd"))
        .args(args)
        .output()
        .expect("kvd starts")
}

/// A path as an argument.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("a path of the tests is UTF-8")
}

/// Runs kvd, which must succeed, and returns what it prints.
#[track_caller]
pub fn done(args: &[&str]) -> String {
    let output = kvd(args);
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{args:?}: {said}");
    String::from_utf8(output.stdout).expect("kvd prints UTF-8")
}

/// Runs kvd, which must fail with this exit code and one line that contains `part`, optionally
/// followed by a hint.
#[track_caller]
pub fn refused(args: &[&str], code: i32, part: &str) {
    let output = kvd(args);
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    let said: Vec<&str> = text
        .lines()
        .filter(|line| line.starts_with("kvd: "))
        .collect();
    assert_eq!(said.len(), 1, "{args:?}: {text}");
    assert!(said[0].contains(part), "{args:?}: {text}");
    assert!(
        !text.contains("panicked") && !text.contains("backtrace"),
        "{text}"
    );
}

/// Bootstraps a cluster of the given backends; the first node leads at first.
pub fn cluster(root: &Path, backends: &[&str]) -> Vec<Node> {
    cluster_with(root, backends, &[])
}

/// A [`cluster`] whose nodes have these flags.
pub fn cluster_with(root: &Path, backends: &[&str], flags: &[&str]) -> Vec<Node> {
    let node = |n: usize| Node::new(root, &format!("node{n}"), backends[n]).with(flags);
    let mut nodes: Vec<Node> = (0..backends.len()).map(node).collect();
    join(&mut nodes);
    nodes
}

/// Starts nodes that are called `node0` and so on, and adds them to the cluster of the first.
pub fn join(nodes: &mut [Node]) {
    for node in &mut *nodes {
        node.start();
    }
    for (n, node) in nodes.iter().enumerate().skip(1) {
        let (name, addr) = (format!("node{n}"), node.raft_addr());
        let mut reply = Reply::Null;
        // With a short `--hold`, a node refuses commands until it is elected.
        until("the node is added", || {
            reply = nodes[0].client().call(&["JOIN", &name, &addr]);
            reply.error_prefix() != Some("CLUSTERDOWN")
        });
        assert_eq!(reply, Reply::Ok);
    }
}

/// Waits until all nodes have applied the same entry, and returns the digest that they share.
#[track_caller]
pub fn assert_equal_replicas(nodes: &[Node]) -> String {
    let mut digests = Vec::new();
    until("all nodes have applied the same entry", || {
        let applied = |node: &Node| node.info_number("raft_applied_index");
        let before: Vec<u64> = nodes.iter().map(applied).collect();
        if before.iter().any(|index| *index != before[0]) {
            return false;
        }
        digests = nodes.iter().map(Node::digest).collect();
        let after: Vec<u64> = nodes.iter().map(applied).collect();
        before == after
    });
    let equal = digests.iter().all(|digest| *digest == digests[0]);
    assert!(equal, "the replicas differ: {digests:?}");
    digests.swap_remove(0)
}

/// Waits for a leader and returns its index.
pub fn leader(nodes: &[Node]) -> usize {
    let mut found = None;
    until("a leader is elected; that needs QUICK_TIMEOUTS", || {
        found = nodes.iter().position(|node| {
            node.pid().is_some() && node.info("raft_role").as_deref() == Some("leader")
        });
        found.is_some()
    });
    found.expect("a leader was found")
}

/// Makes the member `n` the leader.
pub fn transfer_leadership(nodes: &[Node], n: usize) {
    until("leadership has moved", || {
        drop(
            nodes[n]
                .client()
                .try_call(&["RAFT.TRANSFER_LEADER", &format!("node{n}")]),
        );
        leader(nodes) == n
    });
}

/// Waits for a leader and returns another member.
pub fn follower(nodes: &[Node]) -> &Node {
    &nodes[(leader(nodes) + 1) % nodes.len()]
}

/// Asserts that the reply is an error with `part` in it.
#[track_caller]
pub fn assert_error(reply: Reply, part: &str) {
    let has_part = matches!(&reply, Reply::Error(text) if text.contains(part));
    assert!(has_part, "{part}: {reply:?}");
}

/// Asserts that a program's output has all of `parts`.
#[track_caller]
pub fn assert_says(said: &str, parts: &[&str]) {
    for part in parts {
        assert!(said.contains(part), "{part}: {said}");
    }
}

/// Splits a command at its spaces.
pub fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quick_timeouts_are_the_defaults() {
        let defaults = kvd::config::Values::default();
        let election_ms = defaults.election_timeout.as_millis();
        let heartbeat_ms = defaults.heartbeat_interval.as_millis();
        assert_eq!(
            QUICK_TIMEOUTS,
            format!("--election-timeout={election_ms}ms")
        );
        assert_eq!(LONG_TIMEOUTS[1].1, format!("{heartbeat_ms}ms"));
    }
}
