//! kvd: one node, or a cluster on this machine.

use std::fs::{self, File};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use super::ports::free_port;
use super::{until, until_within};
use crate::cleanup::Process;
use crate::delays::Link;
use crate::resp::Client;
use crate::sample::LogCounters;
use crate::setup::Setup;
use crate::template::Template;
use crate::usage::field;
use crate::work::{SET, VALUE_BYTES};

/// How long a clean shutdown may take.
const STOP_TIME: Duration = Duration::from_secs(30);

/// How long the last checkpoint may take: on a large B-tree it rewrites gigabytes.
const DRAIN_TIME: Duration = Duration::from_secs(600);

/// How often a node is asked whether that checkpoint has ended. Each answer counts towards its CPU
/// time, which would show in a short turn.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A cluster.
pub(crate) struct Kvd {
    nodes: Vec<Node>,
}

/// A node. It keeps its directory and ports across restarts.
pub(crate) struct Node {
    name: String,
    command: Command,
    dir: PathBuf,
    port: u16,
    raft_port: u16,
    link: Option<Link>,
    process: Option<Process>,
}

impl Kvd {
    /// Starts `nodes` nodes with an engine and more flags, and makes a cluster of them.
    pub(crate) fn start(setup: &Setup, nodes: u8, engine: &str, flags: &[String]) -> Result<Self> {
        let nodes = (0..nodes)
            .map(|n| Node::new(setup, n, engine, flags))
            .collect::<Result<_>>()?;
        let mut kvd = Kvd { nodes };
        for node in &mut kvd.nodes {
            node.spawn()?;
            node.ready()?;
        }
        let (first, others) = kvd.nodes.split_first().context("a node at least")?;
        for node in others {
            let addr = node.raft_addr();
            // The first node may not be the leader yet.
            until("a node has joined", POLL_INTERVAL, || {
                first.client()?.call(&["JOIN", &node.name, &addr])
            })?;
        }
        Ok(kvd)
    }

    /// The current leader.
    pub(crate) fn leader(&self) -> Result<&Node> {
        self.leader_index().map(|leader| &self.nodes[leader])
    }

    /// Any follower.
    pub(crate) fn follower(&self) -> Result<&Node> {
        let leader = self.leader_index()?;
        let follower = self.nodes.iter().enumerate().find(|(n, _)| *n != leader);
        Ok(follower.context("one node has no followers")?.1)
    }

    /// `kill -9` of the leader, which then no longer counts as one of its nodes.
    pub(crate) fn kill_leader(&mut self) -> Result<()> {
        let leader = self.leader_index()?;
        self.nodes.remove(leader).kill();
        Ok(())
    }

    fn leader_index(&self) -> Result<usize> {
        until("there is a leader", POLL_INTERVAL, || {
            for (n, node) in self.nodes.iter().enumerate() {
                if node.info()?.text("raft_role") == Some("leader") {
                    return Ok(Some(n));
                }
            }
            Ok(None)
        })
    }

    /// Its nodes.
    pub(crate) fn nodes(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// Sets the keys with these numbers, and waits until the engines have them.
    pub(crate) fn fill(&self, numbers: Range<u64>) -> Result<()> {
        let leader = self.leader()?;
        leader
            .client()?
            .fill(&Template::new(SET, VALUE_BYTES), numbers)?;
        self.drain()
    }

    /// Waits until every node has applied all acknowledged writes and, if its engine is durable,
    /// synced them. Also waits for a running compaction, and for the merge of all deltas.
    pub(crate) fn drain(&self) -> Result<()> {
        let last = self.leader()?.info()?.number("raft_last_log_index")?;
        for node in &self.nodes {
            until_within(
                DRAIN_TIME,
                "a node has flushed all writes",
                DRAIN_POLL_INTERVAL,
                || {
                    let info = node.info()?;
                    let durable = info.durable_index()?.unwrap_or(u64::MAX);
                    let stored = info.number("raft_applied_index")?.min(durable);
                    let compacting = info.text("backend_compacting") == Some("1");
                    let merged = matches!(info.text("backend_deltas"), None | Some("0"));
                    Ok((stored >= last && merged && !compacting).then_some(()))
                },
            )?;
        }
        Ok(())
    }

    /// The leader's log counters.
    pub(crate) fn log_counters(&self) -> Result<LogCounters> {
        let leader = self.leader_index()?;
        let info = self.nodes[leader].info()?;
        Ok(LogCounters {
            leader,
            entries: info.number("raft_proposed_entries")?,
            commands: info.number("raft_proposed_commands")?,
            logged: info.number("raft_log_entries")?,
            syncs: info.number("raft_log_syncs")?,
        })
    }

    /// The processes of its nodes.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.nodes
            .iter()
            .filter_map(|node| Some(node.process.as_ref()?.id()))
            .collect()
    }
}

impl Node {
    fn new(setup: &Setup, number: u8, engine: &str, flags: &[String]) -> Result<Self> {
        let (port, raft_port) = (free_port()?, free_port()?);
        let name = format!("node{number}");
        let follower = usize::from(number).checked_sub(1);
        let parent = follower.and_then(|follower| setup.follower_dirs.get(follower));
        let dir = parent.unwrap_or(&setup.dir).join(format!("kvd-{port}"));
        let mut command = setup.server(setup.built.join("kvd"));
        let link = setup.link(raft_port)?;
        if let Some(link) = &link {
            command.arg(format!("--announce-raft-addr=127.0.0.1:{}", link.port()));
        }
        command
            .args(["--addr", &format!("127.0.0.1:{port}")])
            .args(["--raft-addr", &format!("127.0.0.1:{raft_port}")])
            .args(["--name", &name, "--backend", engine])
            .args(flags)
            .envs(setup.environment.clone())
            .arg(&dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        Ok(Node {
            name,
            command,
            dir,
            port,
            raft_port,
            link,
            process: None,
        })
    }

    /// Starts the process and does not wait for it.
    pub(crate) fn spawn(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log())?;
        self.process = Some(Process::start(self.command.stderr(log))?);
        Ok(())
    }

    fn log(&self) -> PathBuf {
        self.dir.with_extension("log")
    }

    /// How many lines of its log contain `text`.
    pub(crate) fn count_log_lines(&self, text: &str) -> Result<usize> {
        let log = fs::read(self.log())?;
        let log = String::from_utf8_lossy(&log);
        Ok(log.lines().filter(|line| line.contains(text)).count())
    }

    /// Waits until it answers PING.
    pub(crate) fn ready(&mut self) -> Result<()> {
        self.answers(&["PING"])
    }

    /// Waits until this command succeeds. Fails with the log if the node exits.
    pub(crate) fn answers(&mut self, args: &[&str]) -> Result<()> {
        let mut ended = None;
        until("a node answers", Duration::from_millis(1), || {
            let process = self.process.as_mut().context("it was not started")?;
            ended = process.ended()?;
            match ended {
                Some(_) => Ok(Some(None)),
                None => Ok(Some(Client::connect(self.port)?.call(args)?)),
            }
        })?;
        match ended {
            None => Ok(()),
            Some(status) => {
                let log = fs::read_to_string(self.log()).unwrap_or_default();
                bail!("kvd exited with {status}: {}", log.trim())
            }
        }
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Shuts it down cleanly.
    pub(crate) fn stop(&mut self) -> Result<()> {
        match self.process.take() {
            Some(mut process) => process.terminate(STOP_TIME),
            None => Ok(()),
        }
    }

    /// The client port.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// The address at which other nodes reach it.
    pub(crate) fn raft_addr(&self) -> String {
        let port = self.link.as_ref().map_or(self.raft_port, Link::port);
        format!("127.0.0.1:{port}")
    }

    /// A connection.
    pub(crate) fn client(&self) -> Result<Client> {
        Client::connect(self.port)
    }

    /// Changes a setting.
    pub(crate) fn set(&self, name: &str, value: &str) -> Result<()> {
        self.client()?
            .call(&["CONFIG", "SET", name, value])
            .map(drop)
    }

    /// The sections of INFO on Raft and the engine. Others would add work to a loaded node.
    pub(crate) fn info(&self) -> Result<Info> {
        let text = self.client()?.call(&["INFO", "raft", "backend"])?;
        Ok(Info(text.unwrap_or_default()))
    }
}

/// The text of INFO.
pub(crate) struct Info(String);

impl Info {
    /// A field.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        field(&self.0, &format!("{name}:"))
    }

    /// The index of the last checkpoint; `None` if the engine is not durable.
    pub(super) fn durable_index(&self) -> Result<Option<u64>> {
        let capabilities = self.text("backend_capabilities").unwrap_or_default();
        let durable = capabilities.split(',').any(|name| name == "durable");
        durable
            .then(|| self.number("backend_durable_index"))
            .transpose()
    }

    /// A field that is a number.
    pub(crate) fn number(&self, name: &str) -> Result<u64> {
        let text = self
            .text(name)
            .with_context(|| format!("INFO has no {name}"))?;
        text.parse().with_context(|| format!("{name} is {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_fields_match_by_full_name() {
        let info = Info(
            "# Raft\r\nraft_log_entries:12\r\nraft_log_entries_x:1\r\nraft_role:leader\r\n"
                .to_owned(),
        );
        assert_eq!(info.number("raft_log_entries").unwrap(), 12);
        assert_eq!(info.text("raft_role"), Some("leader"));
        assert!(info.number("raft_role").is_err());
        assert!(info.number("raft_log").is_err());
    }
}
