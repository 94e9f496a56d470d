//! Settings as people type them: flags, variables, files and CONFIG, through the real executable.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, built, done, free_port, info_of, join, refused, shared, text, until,
};

/// A kvd process with full control over its command line. It is killed on drop.
pub(crate) struct Process {
    child: Child,
    addr: String,
}

impl Process {
    /// Runs `command` with free ports as its default addresses.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let addr = format!("127.0.0.1:{}", free_port());
        command
            .env("KVD_ADDR", &addr)
            .env("KVD_RAFT_ADDR", format!("127.0.0.1:{}", free_port()));
        Self::run(command, &addr)
    }

    /// Runs `command`, which has its own addresses.
    pub(crate) fn run(command: &mut Command, addr: &str) -> Self {
        let child = command.stdin(Stdio::null()).spawn().unwrap();
        let addr = addr.to_owned();
        Process { child, addr }
    }

    /// Like `run`, and waits until the node replies at `addr`.
    pub(crate) fn serving(command: &mut Command, addr: &str) -> Self {
        let mut process = Self::run(command, addr);
        until("the node replies", || {
            assert_eq!(process.child.try_wait().unwrap(), None, "{command:?}");
            Client::connect(addr)
                .and_then(|mut client| client.try_call(&["PING"]))
                .is_ok_and(|reply| reply.error_prefix() != Some("LOADING"))
        });
        process
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(&self.addr).unwrap()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Like `spawn`, and waits until the node accepts a write.
    pub(crate) fn start(command: &mut Command) -> Self {
        let mut process = Self::spawn(command);
        until("the node accepts a write", || {
            assert_eq!(process.child.try_wait().unwrap(), None, "{command:?}");
            let reply = Client::connect(&process.addr)
                .and_then(|mut client| client.try_call(&["INCR", "starts"]));
            matches!(reply, Ok(Reply::Int(_)))
        });
        process
    }

    pub(crate) fn call(&self, command: &str) -> Reply {
        Client::connect(&self.addr)
            .unwrap()
            .call(&command.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn info(&self, field: &str) -> String {
        info_of(&self.addr, field).unwrap()
    }

    pub(crate) fn terminate(self) -> Option<i32> {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        self.exit_code()
    }

    pub(crate) fn exit_code(mut self) -> Option<i32> {
        until("kvd exits", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().code()
    }

    #[track_caller]
    fn assert_config(&self, name: &'static str, value: &'static str) {
        let expected = Reply::Array(vec![Reply::bulk(name), Reply::bulk(value)]);
        assert_eq!(self.call(&format!("CONFIG GET {name}")), expected);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A command that runs in `dir` and logs to the file that [`log`] reads.
pub(crate) fn command_in(executable: &Path, dir: &Path, args: &str) -> Command {
    let mut command = Command::new(executable);
    command
        .args(args.split(' '))
        .current_dir(dir)
        .env("XDG_DATA_HOME", dir)
        .env_remove("KVD_PLUGIN_PATH");
    command.stderr(File::create(dir.join("stderr")).unwrap());
    command
}

pub(crate) fn kvd_in(dir: &Path, args: &str) -> Command {
    command_in(&built().join("kvd"), dir, args)
}

pub(crate) fn log(dir: &Path) -> String {
    fs::read_to_string(dir.join("stderr")).unwrap()
}

#[test]
fn stray_words_do_not_become_data_directories() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    for (args, hint) in [
        ("backup", "kvd snapshot save"),
        ("Backup out.snap", "kvd snapshot save"),
        ("start", "write ./start"),
        ("snapshots", "kvd snapshot"),
        ("--backend sled dev", "kvd dev"),
        ("--insecure-raft flase", "--switch=no"),
        ("--join a:1 b:2", "one value"),
        ("--read-cache-bytes 64 mb", "64mb"),
        ("etc/redis.conf", "config etc/redis.conf: No such file"),
        ("etc/kvd.yaml", "--config"),
        ("--max-client 5", "--maxclients"),
    ] {
        assert_eq!(
            Process::spawn(&mut kvd_in(dir, args)).exit_code(),
            Some(exit::USAGE),
            "{args}"
        );
        assert!(log(dir).contains(hint), "{args}: {}", log(dir));
    }
    assert_eq!(
        Process::spawn(&mut kvd_in(dir, "version")).exit_code(),
        Some(exit::OK)
    );
    assert_eq!(fs::read_dir(dir).unwrap().count(), 1, "only the log");
}

#[test]
fn an_existing_data_directory_opens_under_any_name_with_its_own_engine() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    drop(Process::start(&mut kvd_in(
        dir,
        "--backend Files --name first node",
    )));
    for word in ["version", "backup", "false"] {
        fs::rename(dir.join("node"), dir.join(word)).unwrap();
        let node = Process::start(&mut kvd_in(dir, &format!("{word} --name second")));
        assert_eq!(node.info("backend_name"), "files");
        node.assert_config("backend", "files");
        node.assert_config("name", "first");
        until("the name is logged", || {
            log(dir).contains("--name second is ignored")
        });
        drop(node);
        fs::rename(dir.join(word), dir.join("node")).unwrap();
    }
}

#[test]
fn config_get_and_set_cover_the_settings_of_every_source() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    fs::write(
        dir.join("kvd.toml"),
        "\u{feff}Max_Log_Bytes = 16mb\r\nslowlog-max-len = 7\r\n",
    )
    .unwrap();
    let mut command = kvd_in(
        dir,
        "--config kvd.toml --loglevel WARNING --insecure-raft false",
    );
    command.envs([
        ("KVD_HOLD", "7s"),
        ("KVD_MAXCLIENT", "1"),
        ("KVD_PORT", "tcp://127.0.0.1:1"),
    ]);
    let node = Process::start(&mut command);
    assert!(dir.join("kvd-data").exists() && !dir.join("false").exists());
    let set = "CONFIG SET timeout 2m read-level LOCAL protected-mode false max-log-bytes 16MiB";
    assert_eq!(node.call(set), Reply::Ok);
    assert_eq!(
        node.call("CONFIG SET timeout 1 hold 1s").error_prefix(),
        Some("ERR")
    );
    for (name, value) in [
        ("insecure-raft", "no"),
        ("max-log-bytes", "16777216"),
        ("slowlog-max-len", "7"),
        ("hold", "7000"),
        ("log-level", "warn"),
        ("timeout", "120"),
        ("read-level", "local"),
        ("protected-mode", "no"),
    ] {
        node.assert_config(name, value);
    }
    assert_eq!(
        node.call("CONFIG SET loglevel notice tcp-keepalive 1m"),
        Reply::Ok
    );
    node.assert_config("loglevel", "info");
    node.assert_config("tcp-keepalive", "60");
    assert_eq!(node.terminate(), Some(exit::OK));
    assert!(log(dir).contains("bye") && !log(dir).contains("Ready to accept"));
    assert!(log(dir).contains("did you mean KVD_MAXCLIENTS?") && !log(dir).contains("KVD_PORT:"));
}

#[test]
fn a_secret_matches_however_its_file_was_saved() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = |name: &str, secret: &[u8]| {
        let file = temp.path().join(format!("{name}.secret"));
        fs::write(&file, secret).unwrap();
        Node::new(temp.path(), name, "memory").with(&["--cluster-secret-file", text(&file)])
    };
    let marked = "\u{feff}0123456789abcdef\r\n";
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mut nodes = [
        node("node0", marked.as_bytes()),
        node("node1", b"0123456789abcdef"),
        node("node2", &utf16),
    ];
    join(&mut nodes);
    let mut other = node("other", marked.replace('0', "x").as_bytes());
    other.start();
    assert_ne!(
        nodes[0]
            .client()
            .call(&["JOIN", "other", &other.raft_addr()]),
        Reply::Ok
    );
}

#[test]
fn a_fresh_volume_counts_as_empty() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let volumes =
        ["node", "migrated", "restored", "crate", "used"].map(|name| temp.path().join(name));
    for volume in &volumes {
        fs::create_dir_all(volume.join("lost+found")).unwrap();
    }
    let [node, migrated, restored, krate, used] = volumes.each_ref().map(|path| text(path));
    assert_eq!(
        Process::start(&mut kvd_in(temp.path(), "node")).terminate(),
        Some(exit::OK)
    );
    let backup = &format!("{used}/backup");
    done(&[
        "backend",
        "migrate",
        "--from",
        node,
        "--to",
        migrated,
        "--backend=files",
    ]);
    done(&[
        "snapshot",
        "save",
        backup,
        "--from",
        migrated,
        "--max-entry-bytes=64mb",
    ]);
    done(&["snapshot", "restore", backup, restored]);
    done(&["plugin", "new", "mine", "--path", krate]);
    refused(
        &["snapshot", "restore", backup, used],
        exit::IO,
        "not empty",
    );
    assert!(
        volumes
            .iter()
            .all(|volume| volume.join("lost+found").is_dir())
    );
}
