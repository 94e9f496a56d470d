//! Starts the outside programs.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kvd::resp::Reply;
use kvd_tests::{Client, free_port, repository, until};

/// The command that runs a script of `clients/` with the pinned libraries.
pub(crate) fn client_script(name: &str) -> Command {
    script(&format!("tests/interop/clients/{name}"))
}

/// The same for any script of the repository.
pub(crate) fn script(name: &str) -> Command {
    let installed = std::env::var_os("INTEROP_CLIENTS").map(PathBuf::from);
    let installed = installed.expect("run this test through tests/interop/run");
    let mut command = if name.ends_with(".py") {
        Command::new(installed.join("venv/bin/python"))
    } else if name.ends_with(".rb") {
        Command::new("ruby")
    } else {
        Command::new("node")
    };
    command.env("NODE_PATH", installed.join("node_modules"));
    // A developer's own settings must not make LangGraph upload traces.
    command.env("LANGSMITH_TRACING", "false");
    command.env("LANGSMITH_TRACING_V2", "false");
    command.arg(repository().join(name));
    command
}

/// A redis-server to compare with, killed on drop.
pub(crate) struct Redis {
    process: Child,
    /// Where it listens.
    pub(crate) addr: String,
}

impl Redis {
    /// Starts Redis 7.0, on a free port.
    ///
    /// # Panics
    ///
    /// It is not installed, or does not answer.
    pub(crate) fn start(dir: &Path) -> Self {
        Self::start_program("redis-server", dir)
    }

    /// The same for Redis 7.4, which the newest feature level follows.
    pub(crate) fn control(dir: &Path) -> Self {
        Self::start_program("redis-server-7", dir)
    }

    /// The same for any server that takes Redis's flags.
    pub(crate) fn start_program(program: &str, dir: &Path) -> Self {
        Self::start_with(program, dir, &[])
    }

    /// The same with further flags.
    pub(crate) fn start_with(program: &str, dir: &Path, flags: &[&str]) -> Self {
        let port = free_port();
        // Redis 6 always has DEBUG, and refuses the setting.
        let debug = (program != "redis-server-6").then_some(["--enable-debug-command", "yes"]);
        let process = Command::new(program)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1"])
            .args(["--save", ""])
            .args(debug.into_iter().flatten())
            .args(flags)
            .current_dir(dir)
            .stdout(Stdio::null())
            .spawn()
            .expect("the server is installed");
        let addr = format!("127.0.0.1:{port}");
        let redis = Redis { process, addr };
        until("redis answers", || {
            Client::connect(&redis.addr)
                .and_then(|mut client| client.try_call(&["PING"]))
                .is_ok_and(|reply| reply == Reply::pong())
        });
        redis
    }

    /// SIGSTOP: it goes silent, and its connections stay open.
    pub(crate) fn pause(&self) {
        kvd_tests::stop_process(&self.process);
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
