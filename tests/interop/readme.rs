//! Runs the code blocks of the README and of the plugin guide's engine in order, as a reader would,
//! but with other ports, a temporary directory, and the debug build instead of the release build.
//!
//! Small wrapper scripts on the path replace what a reader installs or builds: `redis-cli` and
//! `redis-benchmark` default to the first node's port, `cargo` uses the existing binary and builds
//! only the plugin, and `ultraman` runs the lines of the `Procfile`. The README's test command is a
//! stage of `.ci/run` instead.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kvd_tests::{Client, alone, built, free_port, kit, repository, until};
use rustix::process::{Pid, Signal, kill_process_group};

/// The section of the plugin guide whose diffs change the engine.
const DURABLE_SECTION: &str = "Make it durable";

/// A code block: its info string and its lines.
struct Block {
    language: String,
    /// The heading above it.
    section: String,
    line: usize,
    text: String,
}

fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut open: Option<Block> = None;
    let mut section = "";
    for (n, line) in page.lines().enumerate() {
        match (&mut open, line.strip_prefix("```")) {
            (None, Some(language)) => {
                open = Some(Block {
                    language: language.to_owned(),
                    section: section.to_owned(),
                    line: n + 1,
                    text: String::new(),
                });
            }
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (Some(block), None) => {
                block.text.push_str(line);
                block.text.push('\n');
            }
            (None, None) => section = line.strip_prefix("## ").unwrap_or(section),
        }
    }
    assert!(open.is_none(), "the last block is not closed");
    blocks
}

/// The first of three consecutive ports that were free a moment ago.
fn three_free_ports() -> u16 {
    loop {
        let first = free_port();
        let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
        if first < u16::MAX - 2 && free(first + 1) && free(first + 2) {
            return first;
        }
    }
}

/// A reader's terminal.
struct Reader {
    folder: PathBuf,
    path: String,
    port: u16,
    raft_port: u16,
    server: Option<Child>,
}

impl Reader {
    fn new(folder: &Path) -> Self {
        let port = three_free_ports();
        let raft_port = loop {
            let first = three_free_ports();
            if first.abs_diff(port) > 3 {
                break first;
            }
        };
        let bin = folder.join("bin");
        let reader = Reader {
            folder: folder.to_owned(),
            path: format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()),
            port,
            raft_port,
            server: None,
        };
        fs::create_dir(&bin).unwrap();
        for part in ["Cargo.toml", "plugin-api", "plugins"] {
            symlink(repository().join(part), folder.join(part)).unwrap();
        }
        fs::create_dir(folder.join("target")).unwrap();
        symlink(built(), folder.join("target/release")).unwrap();
        let procfile = fs::read_to_string(repository().join("Procfile")).unwrap();
        fs::write(folder.join("Procfile"), reader.with_ports(&procfile)).unwrap();
        // Fewer requests: members that join later apply them all, which is slow in a debug build.
        for (tool, flags) in [("redis-cli", ""), ("redis-benchmark", "-n 800")] {
            let line = format!("exec {} -p {port} \"$@\" {flags}\n", installed(tool));
            script(&bin.join(tool), &line);
        }
        symlink(built().join("kvd"), bin.join("kvd")).unwrap();
        fs::create_dir(folder.join("mine")).unwrap();
        symlink(kit(), folder.join("mine/target")).unwrap();
        // Use the workspace's lock file, so that nothing is downloaded.
        let versions = folder.join("mine/Cargo.lock");
        fs::copy(repository().join("Cargo.lock"), versions).unwrap();
        let cargo = format!(
            "case \"$1 $2 $3\" in\n\
             'run --release --') shift 3; exec {} \"$@\";;\n\
             'build --release ' | 'test --workspace ') exit 0;;\n\
             'build --release --manifest-path') shift 2\n\
             export CARGO_TARGET_DIR={} CARGO_NET_OFFLINE=true CARGO_PROFILE_DEV_DEBUG=false\n\
             exec {} build --quiet \"$@\";;\n\
             *) echo \"no part of the README: cargo $*\" >&2; exit 1;;\nesac\n",
            built().join("kvd").display(),
            kit().display(),
            installed("cargo"),
        );
        script(&bin.join("cargo"), &cargo);
        script(
            &bin.join("ultraman"),
            "[ \"$1\" = start ] || exit 1\n\
             sed -n 's/^[a-z0-9]*: //p' Procfile > lines\n\
             while read -r line; do $line & done < lines\nwait\n",
        );
        reader
    }

    /// `text` with this reader's ports.
    fn with_ports(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for n in 0..3 {
            // Replace through placeholders, since a new port may contain the digits of an old one.
            text = text.replace(&format!("{}", 6379 + n), &format!("<client {n}>"));
            text = text.replace(&format!("{}", 19000 + n), &format!("<raft {n}>"));
        }
        for n in 0..3 {
            text = text.replace(&format!("<client {n}>"), &format!("{}", self.port + n));
            text = text.replace(&format!("<raft {n}>"), &format!("{}", self.raft_port + n));
        }
        text
    }

    fn bash(&self, text: &str) -> Command {
        let mut command = Command::new("bash");
        command
            .args(["-e", "-c", &self.with_ports(text)])
            .current_dir(&self.folder)
            .env("PATH", &self.path)
            // As for a reader at a terminal, replies come with their types.
            .env("FAKETTY", "1")
            .stdin(Stdio::null());
        command
    }

    /// Starts a block that runs until Ctrl-C, and waits until it serves.
    fn serve(&mut self, block: &Block) {
        self.stop();
        let log = self.folder.join("log");
        let out = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .unwrap();
        let server = self
            .bash(&block.text)
            .process_group(0)
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn()
            .unwrap();
        self.server = Some(server);
        let ports = self.ports_of(block);
        for port in ports {
            until("a node of the README serves", || {
                let ended = self.server.as_mut().unwrap().try_wait().unwrap();
                assert!(ended.is_none(), "line {}: {}", block.line, self.log());
                Client::connect(&format!("127.0.0.1:{port}"))
                    .and_then(|mut client| client.try_call(&["PING"]))
                    .is_ok_and(|reply| !reply.is_error())
            });
        }
        if block.text.contains(" dev ") {
            until("the members have joined", || {
                self.log().contains("a cluster of 3 serves")
            });
        }
    }

    fn ports_of(&self, block: &Block) -> Vec<u16> {
        let several = block.text.contains("ultraman") || block.text.contains(" dev ");
        (0..if several { 3 } else { 1 })
            .map(|n| self.port + n)
            .collect()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// Ctrl-C.
    fn stop(&mut self) {
        let Some(mut server) = self.server.take() else {
            return;
        };
        let group = Pid::from_child(&server);
        // The process may have exited already.
        let _ = kill_process_group(group, Signal::INT);
        server.wait().unwrap();
        // The runner may exit before the nodes that it started.
        until("the nodes of the README have stopped", || {
            (0..3).all(|n| TcpStream::connect(("127.0.0.1", self.port + n)).is_err())
        });
    }

    /// Runs a block of commands that exit.
    fn run(&self, block: &Block) {
        let out = self.bash(&block.text).output().unwrap();
        assert!(
            out.status.success() && out.stderr.is_empty(),
            "line {}: {}\n{}{}",
            block.line,
            out.status,
            String::from_utf8_lossy(&out.stdout),
            String::from_utf8_lossy(&out.stderr),
        );
    }

    /// Runs each command of a dialogue and compares its output with the README.
    fn talk(&self, block: &Block) {
        assert!(
            block.text.starts_with("$ "),
            "line {}: no command",
            block.line
        );
        // `$ ` within a line is not a prompt.
        for part in block.text.trim_end().split("\n$ ") {
            let part = part.trim_start_matches("$ ");
            let (command, expected) = part.split_once('\n').unwrap_or((part, ""));
            let out = self.bash(command).output().unwrap();
            let said = String::from_utf8_lossy(&out.stdout);
            assert!(
                said.trim_end() == expected.trim_end() && out.status.success(),
                "line {}: {command}\nsaid:\n{said}{}\nthe page:\n{expected}\n{}",
                block.line,
                String::from_utf8_lossy(&out.stderr),
                self.log(),
            );
        }
    }

    /// Saves a file, whose name is the comment on its first line.
    fn save(&self, block: &Block) {
        let first = block.text.lines().next().unwrap_or_default();
        let name = first.trim_start_matches(['#', '/', ' ']);
        assert!(name.starts_with("mine/"), "line {}: no name", block.line);
        let file = self.folder.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, &block.text).unwrap();
        assert_formatted(&file);
    }

    /// Makes the change of a diff, whose old lines must occur once in the engine's files.
    fn edit(&self, block: &Block) {
        let lines_without = |sign: char| -> String {
            let lines = block.text.lines().filter(|line| !line.starts_with(sign));
            lines
                .map(|line| format!("{}\n", line.get(1..).unwrap_or_default()))
                .collect()
        };
        let old = lines_without('+');
        let new = lines_without('-');
        let mut places = 0;
        for name in ["mine/Cargo.toml", "mine/src/lib.rs"] {
            let file = self.folder.join(name);
            let text = fs::read_to_string(&file).unwrap();
            places += text.matches(&old).count();
            fs::write(&file, text.replace(&old, &new)).unwrap();
            assert_formatted(&file);
        }
        assert_eq!(places, 1, "line {}: the old lines", block.line);
    }
}

/// Fails if rustfmt would change a Rust file.
fn assert_formatted(file: &Path) {
    if file.extension().is_none_or(|extension| extension != "rs") {
        return;
    }
    let formatted = Command::new("rustfmt")
        .args(["--edition", "2024"])
        .stdin(File::open(file).unwrap())
        .output()
        .unwrap();
    assert_eq!(
        fs::read_to_string(file).unwrap(),
        String::from_utf8_lossy(&formatted.stdout),
        "{}",
        String::from_utf8_lossy(&formatted.stderr),
    );
}

impl Drop for Reader {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the nodes of the README\n{}", self.log());
        }
        if let Some(mut server) = self.server.take() {
            let _ = kill_process_group(Pid::from_child(&server), Signal::KILL);
            drop(server.wait());
        }
    }
}

/// The path of a standard system tool.
fn installed(tool: &str) -> String {
    let found = Command::new("sh")
        .args(["-c", &format!("command -v {tool}")])
        .output()
        .unwrap();
    assert!(found.status.success(), "{tool} is not installed");
    String::from_utf8(found.stdout).unwrap().trim().to_owned()
}

fn script(path: &Path, text: &str) {
    fs::write(path, format!("#!/bin/bash\n{text}")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Every block of the README does what the page says.
#[test]
fn the_readme_works_as_written() {
    let page = fs::read_to_string(repository().join("README.md")).unwrap();
    follow(blocks(&page), &["sh", "console"]);
}

#[test]
fn the_engine_in_the_plugin_guide_builds_and_serves() {
    let page = fs::read_to_string(repository().join("docs/plugins/guide.md")).unwrap();
    let mut blocks = blocks(&page);
    blocks.retain(|block| ["A whole engine", DURABLE_SECTION].contains(&&*block.section));
    follow(blocks, &["sh", "console", "toml", "rust", "diff"]);
}

/// Runs the blocks, among which must be one in each of the `languages`.
fn follow(blocks: Vec<Block>, languages: &[&str]) {
    // The examples have the default timeouts, and all use one folder.
    let _alone = alone();
    // Use the same directory each time, so that the plugin's dependencies are not recompiled.
    drop(fs::remove_dir_all(kit().join("readme")));
    fs::create_dir_all(kit()).unwrap();
    let folder = tempfile::Builder::new()
        .prefix("readme")
        .rand_bytes(0)
        .tempdir_in(kit())
        .unwrap();
    let mut reader = Reader::new(folder.path());
    let mut done = Vec::new();
    for block in blocks {
        let serves = ["cargo run", "kvd --addr", "ultraman"]
            .iter()
            .any(|word| block.text.contains(word));
        match block.language.as_str() {
            "sh" if serves => reader.serve(&block),
            "sh" => reader.run(&block),
            "console" => reader.talk(&block),
            "toml" | "rust" => reader.save(&block),
            "diff" if block.section == DURABLE_SECTION => reader.edit(&block),
            // It changes a Compose file; see `image`.
            "diff" => {}
            other => panic!("line {}: nobody runs '{other}' blocks", block.line),
        }
        done.push(block.language);
    }
    reader.stop();
    for &language in languages {
        assert!(done.iter().any(|l| l == language), "no {language} block");
    }
}

/// The Procfile's nodes are those that the README joins.
#[test]
fn procfile_and_readme_name_the_same_ports() {
    let read = |file: &str| fs::read_to_string(repository().join(file)).unwrap();
    let (procfile, readme) = (read("Procfile"), read("README.md"));
    for n in 1..3 {
        let join = format!("JOIN node{n} localhost:{}", 19000 + n);
        assert!(procfile.contains(&join), "{join}");
        assert!(readme.contains(&join), "{join}");
        let line = format!("--raft-addr localhost:{} ./node{n}", 19000 + n);
        assert!(procfile.contains(&line), "{line}");
    }
}
