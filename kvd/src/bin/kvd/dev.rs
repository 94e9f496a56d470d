//! `kvd dev`: a local cluster for development. Each node is a child process that may die on its
//! own, and its log lines are prefixed with its name.

mod layout;
mod overrides;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use kvd::data_dir::DataDir;
use kvd::{config, exit};
use kvd_core::resp::Reply;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::layout::Layout;
use crate::client::Endpoint;
use crate::line_queue::LineQueue;
use crate::output::shell_word;
use crate::signals::StopSignals;
use crate::{Failed, bare_words, logging, shard};

/// How long a node may take to give its first reply.
const START_TIME: Duration = Duration::from_secs(30);

/// The timeout of a JOIN.
const ANSWER_TIME: Duration = Duration::from_secs(90);

/// The default distance of a node's HTTP port from its client port.
const HTTP_PORT_OFFSET: u16 = 2000;

/// A node's share of the memory budget is at least this, so that many nodes still work.
const BUDGET_BYTES_MIN: usize = 16 << 20;

/// Variables that describe a single node, or that would keep the nodes from forming a cluster.
const NOT_INHERITED: [&str; 16] = [
    "KVD_ACLFILE",
    "KVD_ACL_RECOVERY",
    "KVD_ANNOUNCE_ADDR",
    "KVD_ANNOUNCE_RAFT_ADDR",
    "KVD_BACKEND",
    "KVD_CONFIG",
    "KVD_FORCE_BOOTSTRAP",
    "KVD_INITIAL_MEMBERS",
    "KVD_JOIN",
    "KVD_LOGFILE",
    "KVD_NAME",
    "KVD_NO_BOOTSTRAP",
    "KVD_PIDFILE",
    "KVD_REQUIREPASS",
    "KVD_REQUIREPASS_FILE",
    "KVD_UNIXSOCKET",
];

/// Queues a line for standard output.
macro_rules! print_line {
    ($out:expr, $($text:tt)*) => {
        $out.push((format!($($text)*) + "\n").into_bytes())
    };
}

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct DevFlags {
    /// Number of nodes, in each shard [default: that of the shards in the directory, or 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,
    /// Number of shards, which get equal parts of the slots [default: those in the directory, or 1]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=16))]
    shards: Option<u16>,
    /// Client port of the first node; the others use the following ports
    #[arg(long, short, default_value_t = 6379)]
    port: u16,
    /// Raft port of the first node; the others use the following ports
    #[arg(long, default_value_t = 19000)]
    raft_port: u16,
    /// HTTP port of the first node; the others use the following ports [default: 2000 above each
    /// client port, or any free port]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    http_port: Option<u16>,
    /// Storage engine of all nodes [default: the engine that wrote their data, or redb]
    #[arg(long, value_name = "NAME_OR_PATH")]
    backend: Option<String>,
    /// Parent of the nodes' data directories
    #[arg(default_value = "./kvd-dev")]
    directory: PathBuf,
    /// Same as the DIRECTORY argument
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "directory")]
    dir: Option<PathBuf>,
}

impl DevFlags {
    fn parent(&self) -> &Path {
        self.dir.as_ref().unwrap_or(&self.directory)
    }
}

#[derive(Clone)]
struct Node {
    name: String,
    port: u16,
    raft_port: u16,
    http_addr: String,
}

/// A client port of a cluster that serves, and the number of shards.
#[derive(Clone, Copy)]
struct Entrance {
    port: u16,
    shards: usize,
}

/// Runs the cluster until a signal.
pub(crate) fn run(flags: &DevFlags) -> Result<(), Failed> {
    if !DataDir::exists(&flags.directory.join("node0")) {
        bare_words::check_directory(&flags.directory)?;
    }
    logging::detach_stderr().map_err(Failed::no_thread)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Failed::no_thread)?;
    let notice = |lines| format!("dev   | {lines} lines were dropped: the output was blocked\n");
    let out = LineQueue::start(std::io::stdout(), || {}, notice).map_err(Failed::no_thread)?;
    let result = runtime.block_on(serve(flags, &out));
    out.flush();
    result
}

async fn serve(flags: &DevFlags, out: &Arc<LineQueue>) -> Result<(), Failed> {
    let layout = Layout::choose(flags.parent(), flags.shards, flags.nodes)?;
    let nodes = nodes_of(flags, layout)?;
    let requested = Layout::for_new_directory(flags.shards, flags.nodes);
    let mut notice = overrides::notice(flags.parent(), requested, layout, flags.backend.as_deref());
    layout.record_start(flags.parent())?;
    let mut stop_signals = StopSignals::new()?;
    let (mut children, mut restarts) = (BTreeMap::new(), BTreeMap::new());
    let budget = budget_of_each(nodes.len());
    for node in &nodes {
        let command = command_of(node, flags, budget)?;
        restarts.insert(node.name.clone(), shell_line(&command));
        children.insert(node.name.clone(), start(node, command, out.clone())?);
    }
    let pids = { nodes.iter() }
        .map(|node| children[&node.name].id())
        .collect();
    let mut joined = join_in_background(flags, layout, &nodes, pids);
    let mut look = tokio::time::interval(Duration::from_millis(100));
    let formed = loop {
        tokio::select! {
            () = stop_signals.recv() => {
                stop(&mut children);
                return Ok(());
            }
            joined = &mut joined => match joined {
                Ok(formed) => break formed,
                Err(_) => break Err(Failed::new(exit::PANIC, "failed to join the nodes")),
            },
            _ = look.tick() => {
                let mut ended = { children.iter_mut() }.filter_map(|(name, child)| {
                    Some((name, child.try_wait().ok()??))
                });
                if let Some((name, status)) = ended.next() {
                    // A node that was killed or stopped has no error code to pass on.
                    let code = status.code().filter(|code| *code != exit::OK);
                    let message = format!("{name} ended with {status}");
                    break Err(Failed::new(code.unwrap_or(exit::ADDRESS), message));
                }
            }
        }
    };
    let formed = formed.and_then(|entrance| {
        overrides::record_raft_port(flags.parent(), flags.raft_port).map(|()| entrance)
    });
    notice.extend(overrides::raft_port_notice(flags.parent(), flags.raft_port));
    // Printed earlier, the notice would scroll away behind the nodes' logs. It may explain a failure.
    for line in notice {
        print_line!(out, "dev   | {line}");
    }
    let entrance = formed.inspect_err(|_| stop(&mut children))?;
    print_ports(layout, &nodes, entrance, out);
    for Node {
        name, http_addr, ..
    } in &nodes
    {
        print_line!(out, "dev   | status page of {name}: http://{http_addr}/");
    }
    print_line!(
        out,
        "dev   | Ctrl-C stops it; if a node is killed, the command that restarts it appears here"
    );
    let mut look = tokio::time::interval(Duration::from_millis(500));
    loop {
        tokio::select! {
            () = stop_signals.recv() => break,
            _ = look.tick() => {
                children.retain(|name, child| match child.try_wait() {
                    Ok(Some(status)) => {
                        print_line!(out, "{name} | ended with {status}; the others keep running");
                        print_line!(out, "dev   | restart {name} with: {}", restarts[name]);
                        false
                    }
                    _ => true,
                });
                if children.is_empty() {
                    print_line!(out, "dev   | no node is left");
                    break;
                }
            }
        }
    }
    stop(&mut children);
    Ok(())
}

fn print_ports(layout: Layout, nodes: &[Node], entrance: Entrance, out: &LineQueue) {
    for members in nodes.chunks(layout.nodes.into()) {
        let ports = Vec::from_iter(members.iter().map(|node| node.port.to_string())).join(", ");
        let kind = if layout.shards > 1 {
            "shard"
        } else {
            "cluster"
        };
        let count = members.len();
        print_line!(out, "dev   | a {kind} of {count} serves on ports {ports}");
    }
    let Entrance {
        port,
        shards: count,
    } = entrance;
    if count > 1 {
        print_line!(
            out,
            "dev   | connect to the {count} shards: redis-cli -c -p {port}"
        );
        print_line!(out, "dev   | list them: kvd shard list -p {port}");
    }
}

/// The nodes, on consecutive ports. They are numbered through all shards, so the directory of a
/// cluster without shards can become the first one.
fn nodes_of(flags: &DevFlags, layout: Layout) -> Result<Vec<Node>, Failed> {
    let port = |name: &str, first: u16, n: u16| {
        first.checked_add(n).ok_or_else(|| {
            let nodes = layout.all_nodes();
            let message = format!("{name} {first} leaves no room for {nodes} nodes below 65536");
            Failed::new(exit::USAGE, message)
        })
    };
    (0..layout.all_nodes())
        .map(|n| {
            let client_port = port("port", flags.port, n)?;
            let http_port = match flags.http_port {
                Some(first) => port("http-port", first, n)?,
                None => default_http_port(flags, layout, client_port)?,
            };
            Ok(Node {
                http_addr: format!("{}:{http_port}", Ipv4Addr::LOCALHOST),
                name: format!("node{n}"),
                port: client_port,
                raft_port: port("raft-port", flags.raft_port, n)?,
            })
        })
        .collect()
}

/// A port that the user did not choose must not keep the cluster from starting.
fn default_http_port(flags: &DevFlags, layout: Layout, client_port: u16) -> Result<u16, Failed> {
    let is_for_raft = |port: &u16| port.wrapping_sub(flags.raft_port) < layout.all_nodes();
    let usual = client_port
        .checked_add(HTTP_PORT_OFFSET)
        .filter(|port| !is_for_raft(port));
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port))?.local_addr();
    match bind(usual.unwrap_or(0)).or_else(|_| bind(0)) {
        Ok(addr) => Ok(addr.port()),
        Err(error) => Err(Failed::new(
            exit::ADDRESS,
            format!("no free HTTP port: {error}"),
        )),
    }
}

/// The nodes share the default memory budget of one, unless a variable gives each its own. With a
/// policy, the flag for a share would be a limit that nobody has set.
fn budget_of_each(nodes: usize) -> Option<usize> {
    let is_set = |name| std::env::var_os(name).is_some_and(|it| !it.is_empty() && it != "0");
    let is_given = ["MAXMEMORY", "MAXMEMORY_POLICY"]
        .iter()
        .any(|name| is_set(format!("KVD_{name}")) || is_set(format!("KVD_DEFAULT_{name}")));
    let share = || (config::default_memory_budget() / nodes).max(BUDGET_BYTES_MIN);
    (nodes > 1 && !is_given).then(share)
}

fn command_of(node: &Node, flags: &DevFlags, budget: Option<usize>) -> Result<Command, Failed> {
    let exe = std::env::current_exe()
        .map_err(|error| Failed::new(exit::PANIC, format!("own executable: {error}")))?;
    // The command must also work from another working directory.
    let absolute =
        |path: &Path| std::path::absolute(path).map_err(|error| Failed::io(path, &error));
    let directory = absolute(&flags.parent().join(&node.name))?;
    let mut command = Command::new(exe);
    for setting in NOT_INHERITED {
        command.env_remove(setting);
    }
    command
        .args(["--addr", &format!("localhost:{}", node.port)])
        .args(["--raft-addr", &format!("localhost:{}", node.raft_port)])
        .args(["--http-addr", &node.http_addr, "--http-tls=no"])
        .args(budget.map(|bytes| format!("--maxmemory={bytes}")))
        .arg(directory);
    match flags.backend.as_deref() {
        Some(path) if path.contains('/') && Path::new(path).exists() => {
            command.arg("--backend").arg(absolute(Path::new(path))?)
        }
        name => command.args(name.into_iter().flat_map(|name| ["--backend", name])),
    };
    Ok(command)
}

/// `command` as a shell takes it, without the variables that it removes from this environment.
fn shell_line(command: &Command) -> String {
    let removed = command.get_envs().map(|(name, _)| name);
    let removed = removed.filter(|name| std::env::var_os(name).is_some());
    let mut words: Vec<_> = removed
        .map(|name| format!("-u {}", shell_word(name)))
        .collect();
    if !words.is_empty() {
        words.insert(0, "env".to_owned());
    }
    words.push(shell_word(command.get_program()));
    words.extend(command.get_args().map(shell_word));
    words.join(" ")
}

fn start(node: &Node, mut command: Command, out: Arc<LineQueue>) -> Result<Child, Failed> {
    let mut child = command
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| Failed::new(exit::PANIC, format!("{}: {error}", node.name)))?;
    let lines = BufReader::new(child.stderr.take().expect("stderr is piped"));
    let name = node.name.clone();
    #[expect(
        clippy::disallowed_methods,
        reason = "a runner of processes, not a node"
    )]
    std::thread::spawn(move || {
        for line in lines.lines().map_while(Result::ok) {
            print_line!(out, "{name} | {line}");
        }
    });
    Ok(child)
}

/// As [`form`], on a thread of its own.
fn join_in_background(
    flags: &DevFlags,
    layout: Layout,
    nodes: &[Node],
    pids: Vec<u32>,
) -> oneshot::Receiver<Result<Entrance, Failed>> {
    let (done, joined) = oneshot::channel();
    let (flags, nodes) = (flags.clone(), nodes.to_vec());
    #[expect(
        clippy::disallowed_methods,
        reason = "a runner of processes, not a node"
    )]
    std::thread::spawn(move || drop(done.send(form(&flags, layout, &nodes, &pids))));
    joined
}

/// Joins the nodes into clusters. Only `--shards` adds those as shards, so a removed one stays out.
fn form(
    flags: &DevFlags,
    layout: Layout,
    nodes: &[Node],
    pids: &[u32],
) -> Result<Entrance, Failed> {
    let members = layout.nodes.into();
    for (nodes, pids) in nodes.chunks(members).zip(pids.chunks(members)) {
        join(nodes, pids)?;
    }
    layout.record(flags.parent())?;
    let (mut port, mut shards) = (nodes[0].port, 1);
    if layout.shards > 1 {
        let firsts = nodes.iter().step_by(members);
        // The first shard may have been removed.
        let ports = firsts.clone().map(|node| node.port).rev();
        port = ports
            .max_by_key(|port| shard::count(&local(*port)))
            .unwrap_or(port);
        let others = firsts.filter(|node| node.port != port);
        let others = Vec::from_iter(others.map(|node| format!("localhost:{}", node.raft_port)));
        match flags.shards {
            Some(_) => shard::spread(&local(port), &others)?,
            None => shard::reconnect(&local(port), &others)?,
        }
        shards = shard::count(&local(port));
    }
    Ok(Entrance { port, shards })
}

/// Joins the other nodes to the first. Process ids are checked, in case another server has a port.
fn join(nodes: &[Node], pids: &[u32]) -> Result<(), Failed> {
    let began = Instant::now();
    for (node, pid) in nodes.iter().zip(pids) {
        let line = format!("\r\nprocess_id:{pid}\r\n");
        let answers = || {
            let info = call(node.port, &["INFO", "server"], Duration::from_secs(1));
            let is_it = |text: &[u8]| String::from_utf8_lossy(text).contains(&line);
            matches!(info, Ok(Reply::Bulk(text)) if is_it(&text))
        };
        while !answers() {
            if began.elapsed() > START_TIME {
                let message = format!("{} does not answer on port {}", node.name, node.port);
                return Err(Failed::new(exit::ADDRESS, message));
            }
            #[expect(clippy::disallowed_methods, reason = "polls another process")]
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    for node in &nodes[1..] {
        let addr = format!("localhost:{}", node.raft_port);
        match call(nodes[0].port, &["JOIN", &node.name, &addr], ANSWER_TIME) {
            Ok(Reply::Ok) => {}
            answer => {
                let answer = match answer {
                    Ok(Reply::Error(text)) => text.into_owned(),
                    Ok(other) => format!("{other:?}"),
                    Err(error) => error.to_string(),
                };
                return Err(Failed::new(
                    exit::CONFIG,
                    format!("JOIN {}: {answer}", node.name),
                ));
            }
        }
    }
    Ok(())
}

/// Sends one command to a local node.
fn call(port: u16, args: &[&str], timeout: Duration) -> std::io::Result<Reply> {
    local(port).connect(timeout)?.call(args)
}

fn local(port: u16) -> Endpoint {
    Endpoint::new(&format!("127.0.0.1:{port}"))
}

/// Sends SIGTERM to all nodes and waits for them to exit.
fn stop(children: &mut BTreeMap<String, Child>) {
    for child in children.values() {
        if let Some(pid) = rustix::process::Pid::from_raw(child.id() as i32) {
            // The process may have exited already.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
    }
    for child in children.values_mut() {
        drop(child.wait());
    }
}
