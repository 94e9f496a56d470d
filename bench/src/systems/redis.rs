//! Redis or Valkey.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, bail};

use super::ports::free_port;
use super::until;
use crate::cleanup::Process;
use crate::resp::Client;
use crate::usage::field;

/// One server.
pub(crate) struct Redis {
    process: Process,
    port: u16,
    dir: PathBuf,
}

impl Redis {
    /// Starts `program` with this `appendfsync`, or without an AOF.
    pub(crate) fn start(program: &str, fsync: Option<&str>, parent: &Path) -> Result<Self> {
        let port = free_port()?;
        let dir = parent.join(format!("redis-{port}"));
        fs::create_dir(&dir)?;
        let mut command = Command::new(program);
        command
            .args(["--bind", "127.0.0.1", "--save", "", "--databases", "1"])
            .args(["--port", &port.to_string()])
            .arg("--dir")
            .arg(&dir)
            .stdin(Stdio::null())
            .stdout(File::create(dir.join("log"))?);
        match fsync {
            None => command.args(["--appendonly", "no"]),
            Some(fsync) => command.args(["--appendonly", "yes", "--appendfsync", fsync]),
        };
        let mut redis = Redis {
            process: Process::start(&mut command)?,
            port,
            dir,
        };
        until("redis answers", Duration::from_millis(5), || {
            if let Some(status) = redis.process.ended()? {
                bail!("{program} exited with {status}");
            }
            Client::connect(port)?.call(&["PING"])
        })?;
        Ok(redis)
    }

    /// Writes an RDB file and returns its path.
    pub(crate) fn save(&self) -> Result<PathBuf> {
        Client::connect(self.port)?.call(&["SAVE"])?;
        Ok(self.dir.join("dump.rdb"))
    }

    /// Waits until no AOF rewrite is running or scheduled.
    pub(crate) fn settle(&self) -> Result<()> {
        let mut client = Client::connect(self.port)?;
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

    /// Its process.
    pub(crate) fn processes(&self) -> Vec<u32> {
        vec![self.process.id()]
    }
}
