//! Runs `kvd import` in the background.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::{Node, built, until};

/// A running `kvd import`, killed when it is dropped.
pub struct Importer {
    process: Child,
    log: PathBuf,
}

impl Importer {
    /// Imports through `node`.
    pub fn start(node: &Node, args: &[&str]) -> Self {
        Self::subcommand("import", node, args)
    }

    /// Runs another long subcommand in the same way.
    pub fn subcommand(name: &str, node: &Node, args: &[&str]) -> Self {
        let log = node.dir.with_extension(name);
        let file = File::create(&log).expect("the folder is writable");
        let process = Command::new(built().join("kvd"))
            .args([name, "--addr", &node.addr()])
            .args(args)
            .env("TMPDIR", log.parent().expect("a node has a parent folder"))
            .stdin(Stdio::piped())
            .stdout(file.try_clone().expect("a file can be shared"))
            .stderr(file)
            .spawn()
            .expect("kvd starts");
        Importer { process, log }
    }

    /// Writes to its standard input.
    pub fn feed(&mut self, bytes: &[u8]) {
        let written = self
            .process
            .stdin
            .as_ref()
            .expect("a pipe")
            .write_all(bytes);
        assert!(written.is_ok(), "{}", self.output());
    }

    /// Waits until it has printed `part`.
    pub fn says(&mut self, part: &str) {
        until(part, || self.has_ended() || self.output().contains(part));
        assert!(self.output().contains(part), "{part}: {}", self.output());
    }

    /// Waits until it has printed `part` this often.
    pub fn repeats(&mut self, part: &str, count: usize) {
        let is_done = |importer: &Self| importer.output().matches(part).count() >= count;
        until(part, || self.has_ended() || is_done(self));
        assert!(is_done(self), "{part}: {}", self.output());
    }

    /// Sends SIGINT.
    pub fn interrupt(&self) {
        kill_process(Pid::from_child(&self.process), Signal::INT).expect("it runs");
    }

    /// Closes its input, expects this exit code, and returns all that it has printed.
    #[track_caller]
    pub fn ends(mut self, code: i32) -> String {
        self.process.stdin = None;
        until("the importer ends", || self.has_ended());
        assert_eq!(
            self.process.wait().expect("a child").code(),
            Some(code),
            "{}",
            self.output()
        );
        self.output()
    }

    fn has_ended(&mut self) -> bool {
        self.process.try_wait().expect("a child").is_some()
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Importer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("kvd printed:\n{}", self.output());
        }
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
