//! Redis, Valkey or Kvrocks.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::ports::free_port;
use super::until;
use crate::cleanup::Process;
use crate::resp::Client;
use crate::setup::Setup;
use crate::usage::field;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One server, and its replicas.
pub(crate) struct Redis {
    command: Command,
    replicas: Vec<Redis>,
    process: Process,
    port: u16,
    dir: PathBuf,
}

impl Redis {
    /// Starts `program` with this `appendfsync`, or without an AOF.
    pub(crate) fn start(program: &str, fsync: Option<&str>, parent: &Path) -> Result<Self> {
        Redis::start_command(Command::new(program), fsync, parent)
    }

    /// Starts the control, with the setup's delay of each sync.
    pub(crate) fn start_control(setup: &Setup) -> Result<Self> {
        Redis::start_command(setup.server(&setup.control), Some("always"), &setup.dir)
    }

    fn start_command(mut command: Command, fsync: Option<&str>, parent: &Path) -> Result<Self> {
        let port = free_port()?;
        let dir = parent.join(format!("redis-{port}"));
        fs::create_dir(&dir)?;
        command
            .args(["--bind", "127.0.0.1", "--save", "", "--databases", "2"])
            .args(["--port", &port.to_string()])
            .arg("--dir")
            .arg(&dir)
            .stdin(Stdio::null())
            .stdout(File::create(dir.join("log"))?);
        match fsync {
            None => command.args(["--appendonly", "no"]),
            Some(fsync) => command.args(["--appendonly", "yes", "--appendfsync", fsync]),
        };
        Redis::run(command, port, dir)
    }

    /// Starts the `kvrocks` on the path, without compression or syncs.
    pub(crate) fn start_kvrocks(cache_mib: u64, setup: &Setup) -> Result<Self> {
        let port = free_port()?;
        let dir = setup.dir.join(format!("kvrocks-{port}"));
        let mut command = Command::new("kvrocks");
        command
            .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
            .args(["--rocksdb.compression", "no"])
            .args(["--rocksdb.block_cache_size", &cache_mib.to_string()])
            .arg("--dir")
            .arg(&dir)
            .envs(setup.environment.clone())
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        Redis::run(command, port, dir)
    }

    pub(crate) fn restart_with(&mut self, flags: &[&str]) -> Result<()> {
        self.command.args(flags);
        self.crash().map(drop)
    }

    fn run(mut command: Command, port: u16, dir: PathBuf) -> Result<Self> {
        let mut redis = Redis {
            process: Process::start(&mut command)?,
            command,
            replicas: Vec::new(),
            port,
            dir,
        };
        redis.ready()?;
        Ok(redis)
    }

    /// Starts a primary and two replicas that sync every write, and waits until WAITAOF counts both.
    pub(crate) fn start_replicated(program: &str, parent: &Path) -> Result<Self> {
        let mut primary = Redis::start(program, Some("always"), parent)?;
        let mut client = Client::connect(primary.port)?;
        ensure!(
            client.call(&["WAITAOF", "0", "0", "1"]).is_ok(),
            "{program} has no WAITAOF: this row needs Valkey, or Redis 7.2 or newer; name one with --peer"
        );
        client.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
        // A replica that falls behind during a load must not be dropped.
        client.call(&[
            "CONFIG",
            "SET",
            "client-output-buffer-limit",
            "replica 0 0 0",
        ])?;
        for _ in 0..2 {
            let replica = Redis::start(program, Some("always"), parent)?;
            let port = primary.port.to_string();
            Client::connect(replica.port)?.call(&["REPLICAOF", "127.0.0.1", &port])?;
            primary.replicas.push(replica);
        }
        primary.settle()?;
        Ok(primary)
    }

    /// Waits until it has loaded its data.
    fn ready(&mut self) -> Result<()> {
        let ended = until("redis answers", POLL_INTERVAL, || {
            if let Some(status) = self.process.ended()? {
                return Ok(Some(Some(status)));
            }
            Client::connect(self.port)?.call(&["DBSIZE"])?;
            Ok(Some(None))
        })?;
        match ended {
            Some(status) => bail!(
                "{} exited with {status}",
                self.command.get_program().display()
            ),
            None => Ok(()),
        }
    }

    /// `kill -9`. Returns the time from the next start until it answers.
    pub(crate) fn crash(&mut self) -> Result<Duration> {
        self.kill();
        self.restart()
    }

    /// `kill -9`.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Starts it again, and returns the time until it answers.
    pub(crate) fn restart(&mut self) -> Result<Duration> {
        let began = Instant::now();
        self.process = Process::start(&mut self.command)?;
        self.ready()?;
        Ok(began.elapsed())
    }

    /// Writes an RDB file and returns its path.
    pub(crate) fn save(&self) -> Result<PathBuf> {
        Client::connect(self.port)?.call(&["SAVE"])?;
        Ok(self.dir.join("dump.rdb"))
    }

    /// Waits until the replicas have synced all writes, and no AOF rewrite is running or scheduled.
    pub(crate) fn settle(&self) -> Result<()> {
        let mut client = Client::connect(self.port)?;
        if !self.replicas.is_empty() {
            let all = self.replicas.len().to_string();
            until("the replicas have synced", POLL_INTERVAL, || {
                // WAITAOF waits only for the writes of its own connection.
                client.call(&["SET", "settled", "1"])?;
                let synced = client.call(&["WAITAOF", "1", &all, "1000"])?;
                Ok(synced.filter(|synced| *synced == all))
            })?;
            self.replicas.iter().try_for_each(Redis::settle)?;
        }
        until(
            "redis has rewritten its log",
            Duration::from_millis(20),
            || {
                let info = client.call(&["INFO", "persistence"])?.unwrap_or_default();
                let busy = ["aof_rewrite_in_progress:", "aof_rewrite_scheduled:"]
                    .iter()
                    .any(|name| field(&info, name).is_none_or(|value| value != "0"));
                Ok((!busy).then_some(()))
            },
        )
    }

    /// The client port.
    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Its process, and those of its replicas.
    pub(crate) fn processes(&self) -> Vec<u32> {
        let all = [self].into_iter().chain(&self.replicas);
        all.map(|server| server.process.id()).collect()
    }
}
