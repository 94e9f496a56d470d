//! The image that replaces Redis's, without a container engine.
//!
//! An [`Image`] is a folder with the files that the Dockerfile puts in `/usr/local`. A container is its
//! entry point as a plain process, whose working directory is the volume.

mod forms;
mod loading;
mod owners;
mod process;
mod saves;
mod stops;
mod volumes;
mod way_back;
mod words;

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use kvd_tests::{Client, built, free_port, repository, until};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::programs::Redis;

/// The instructions of the target `redis`, each on one line.
fn instructions() -> Vec<String> {
    let file = fs::read_to_string(repository().join("deploy/docker/Dockerfile")).unwrap();
    let file = file.replace("\\\n", "");
    let (_, stage) = file.split_once(" AS redis\n").unwrap();
    let lines = stage.lines().take_while(|line| !line.starts_with("FROM "));
    lines.map(str::to_owned).collect()
}

/// The arguments of each instruction of this kind.
fn arguments(kind: &str) -> Vec<String> {
    let all = instructions();
    let rests = all.iter().filter_map(|line| line.strip_prefix(kind));
    rests.map(|rest| rest.trim().to_owned()).collect()
}

fn json_list(kind: &str) -> Vec<String> {
    serde_json::from_str(&arguments(kind)[0]).unwrap()
}

fn make_dir(path: &Path) {
    fs::create_dir_all(path).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

struct Image {
    root: TempDir,
    names: AtomicUsize,
}

impl Image {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let (bin, plugins) = (root.path().join("bin"), root.path().join("lib/kvd/plugins"));
        for folder in plugins.ancestors().take(4).chain([&*bin]) {
            make_dir(folder);
        }
        // A link to the build would be out of reach for Redis's user.
        for (name, folder) in [("kvd", &bin), ("libkvd_redb.so", &plugins)] {
            let (from, to) = (built().join(name), folder.join(name));
            if fs::hard_link(&from, &to).is_err() {
                install(&from, &to);
            }
        }
        for copy in arguments("COPY ") {
            let (source, folder) = copy.split_once(' ').unwrap();
            assert_eq!(folder, "/usr/local/bin/");
            install(&repository().join(source), &bin);
        }
        for run in arguments("RUN ") {
            for command in run.split("&&") {
                if let ["ln", "-s", target, link] =
                    command.split_whitespace().collect::<Vec<_>>()[..]
                {
                    let name = link.strip_prefix("/usr/local/bin/").unwrap();
                    symlink(target, bin.join(name)).unwrap();
                }
            }
        }
        Image {
            root,
            names: AtomicUsize::new(0),
        }
    }

    fn new_path(&self) -> PathBuf {
        let number = self.names.fetch_add(1, Ordering::Relaxed);
        self.root.path().join(number.to_string())
    }

    /// An empty volume that belongs to the test's user.
    fn volume(&self) -> PathBuf {
        let path = self.new_path();
        make_dir(&path);
        path
    }

    /// A volume with the files of another.
    fn copy_of(&self, volume: &Path) -> PathBuf {
        let copy = self.new_path();
        let copied = Command::new("cp").arg("-a").args([volume, &copy]).status();
        assert!(copied.unwrap().success());
        copy
    }

    /// Runs `words` with the image's variables and nothing else of the test's environment.
    fn exec(&self, volume: &Path, words: &[&str]) -> Command {
        let mut command = Command::new("/usr/bin/env");
        command.args(words).current_dir(volume).env_clear();
        let bin = self.root.path().join("bin");
        command.env("PATH", format!("{}:/usr/sbin:/usr/bin:/bin", bin.display()));
        for line in arguments("ENV ") {
            command.envs(line.split(' ').map(|pair| pair.split_once('=').unwrap()));
        }
        command.stdin(Stdio::null());
        command
    }

    /// The entry point with this command, after the words of `prefix`.
    fn command(&self, volume: &Path, prefix: &[&str], args: &[&str]) -> Command {
        let mut command = self.exec(volume, prefix);
        command.args(json_list("ENTRYPOINT "));
        if args.is_empty() {
            command.args(json_list("CMD "));
        }
        command.args(args);
        command
    }

    fn spawn(&self, mut command: Command, port: u16) -> Container {
        let log = self.new_path();
        let output = File::create(&log).unwrap();
        command.stdout(output.try_clone().unwrap()).stderr(output);
        let process = command.spawn().unwrap();
        Container { process, log, port }
    }

    /// Starts a container on loopback. `variables` are `NAME=VALUE`.
    fn start(&self, volume: &Path, variables: &[&str], args: &[&str]) -> Container {
        let port = free_port();
        let mut command = self.command(volume, variables, args);
        command.env("KVD_ADDR", format!("127.0.0.1:{port}"));
        command.env("KVD_RAFT_ADDR", format!("127.0.0.1:{}", free_port()));
        self.spawn(command, port)
    }

    /// The same, and waits until it serves.
    #[track_caller]
    fn run(&self, volume: &Path, variables: &[&str], args: &[&str]) -> Container {
        self.start(volume, variables, args).serving()
    }

    /// The output of a start that must fail with this exit code.
    #[track_caller]
    fn refused(&self, volume: &Path, variables: &[&str], args: &[&str], code: i32) -> String {
        let mut container = self.start(volume, variables, args);
        assert!(!container.comes_up(), "{}", container.log());
        let status = container.process.wait().unwrap();
        assert_eq!(status.code(), Some(code), "{}", container.log());
        container.log()
    }
}

/// In a process of its own, so that no child of another test inherits the open file.
fn install(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-p").args([from, to]).status();
    assert!(copied.unwrap().success());
}

struct Container {
    process: Child,
    log: PathBuf,
    port: u16,
}

impl Container {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits until it serves or has exited.
    fn comes_up(&mut self) -> bool {
        let mut is_up = false;
        until("the container serves or exits", || {
            is_up = self.log().contains("Ready to accept connections");
            is_up || self.process.try_wait().unwrap().is_some()
        });
        is_up
    }

    #[track_caller]
    fn serving(mut self) -> Self {
        assert!(self.comes_up(), "{}", self.log());
        self
    }

    fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn client(&self) -> Client {
        Client::connect(&self.addr()).unwrap()
    }

    #[track_caller]
    fn stop(mut self) {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
        until("the container exits", || {
            self.process.try_wait().unwrap().is_some()
        });
        assert!(self.process.wait().unwrap().success(), "{}", self.log());
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Lets a real server execute inline commands in the volume, and then kills it.
fn run_redis(program: &str, volume: &Path, flags: &[&str], commands: &[&str]) {
    let flags = [flags, &["--appendfsync", "always"]].concat();
    let redis = Redis::start_with(program, volume, &flags);
    let mut client = Client::connect(&redis.addr).unwrap();
    for command in commands {
        client.run(command);
    }
}

/// The variable with which a refusal says to choose this data.
#[track_caller]
fn choice(said: &str, name: &str) -> String {
    let start = said.find(&format!("KVD_USE_DATA={name}:")).expect(said);
    let mut words = said[start..].split([' ', ';', '\n']);
    words.next().unwrap().to_owned()
}

/// The names and contents of the files in a folder and below it.
fn contents(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = kvd_tests::files_below(folder);
    files.sort();
    let entry = |file: &PathBuf| {
        let name = file.strip_prefix(folder).unwrap().to_owned();
        (name, fs::read(file).unwrap())
    };
    files.iter().map(entry).collect()
}

#[track_caller]
fn assert_holds(folder: &Path, files: &[(PathBuf, Vec<u8>)]) {
    assert!(!files.is_empty());
    for (name, bytes) in files {
        let found = fs::read(folder.join(name)).ok();
        assert!(found.as_ref() == Some(bytes), "{name:?} in {folder:?}");
    }
}

/// The variables that kill a container before its nth sync, rename or removal in the volume.
fn killer(image: &Image, volume: &Path, step: usize) -> [String; 4] {
    let library = image.root.path().join("lib/kill_at.so");
    if !library.exists() {
        install(&crate::preload::preload("kill_at"), &library);
    }
    [
        format!("LD_PRELOAD={}", library.display()),
        format!("KVD_KILL_DIR={}", volume.display()),
        "KVD_KILL_FROM_START=1".to_owned(),
        format!("KVD_KILL_AT={step}"),
    ]
}
