//! The command lines and variables of the files in `deploy/`, run as plain processes.
//!
//! A container becomes a folder and a loopback address of its own, and its ports become free ones.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use kvd::exit;
use kvd_tests::{Client, built, free_port, http, leave_out, repository, shared, text, until};
use tempfile::TempDir;

use crate::dialogue::{Dialogue as _, shown};
use crate::operations::settings::Process;
use crate::preload::preload;

fn deploy(file: &str) -> String {
    fs::read_to_string(repository().join("deploy").join(file)).unwrap()
}

/// The Dockerfile's last stage. `tests/interop/image` runs the other target.
fn default_image() -> String {
    let file = deploy("docker/Dockerfile");
    file.rsplit("\nFROM ").next().unwrap().to_owned()
}

/// The rest of each line that starts with `key`, after its indentation.
fn values<'a>(file: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = file.lines().map(str::trim_start);
    lines.filter_map(move |line| line.strip_prefix(key))
}

/// The items of `[a, "b"]`.
fn list(text: &str) -> Vec<&str> {
    let items = text.trim_matches(['[', ']']).split(", ");
    items.map(|item| item.trim_matches('"')).collect()
}

struct Host {
    root: TempDir,
    /// In place of 6379, 8379 and 19000.
    ports: [u16; 3],
    /// The image's, and then those of the deployment.
    variables: Vec<(String, String)>,
}

impl Host {
    fn new() -> Self {
        let image = default_image();
        assert_eq!(
            Vec::from_iter(values(&image, "ENTRYPOINT ").map(list)),
            [["kvd"]]
        );
        assert_eq!(values(&image, "CMD ").count(), 0);
        let variables = values(&image, "ENV ").flat_map(|line| line.split(' '));
        let variables = variables.map(|pair| pair.split_once('=').unwrap());
        let root = tempfile::tempdir().unwrap();
        for secret in ["cluster-secret", "password"] {
            fs::write(root.path().join(secret), "0123456789abcdef\n").unwrap();
        }
        let mut host = Host {
            root,
            ports: [(); 3].map(|()| free_port()),
            variables: Vec::from_iter(variables.map(|(name, value)| (name.into(), value.into()))),
        };
        host.variables
            .push(("KVD_DEFAULT_RAFT_ADDR".into(), "kvd-0:19000".into()));
        host
    }

    fn path(&self, n: usize, path: &str) -> PathBuf {
        self.root.path().join(format!("{n}{path}"))
    }

    /// `word` as container `n` sees it.
    fn localize(&self, n: usize, word: &str) -> String {
        let mut word = word.replace("$(POD)", &format!("kvd-{n}"));
        for name in [".kvd-peers", ".$(NAMESPACE).svc"] {
            word = word.replace(name, "");
        }
        for any in ["0.0.0.0:", "[::]:"] {
            word = word.replace(any, &format!("kvd-{n}:"));
        }
        for member in 0..3 {
            word = word.replace(
                &format!("kvd-{member}:"),
                &format!("127.0.0.{}:", member + 1),
            );
        }
        word = self.with_free_ports(&word);
        for secrets in ["/run/secrets", "/etc/kvd"] {
            word = word.replace(secrets, text(self.root.path()));
        }
        for volume in ["/data", "/var/tmp"] {
            fs::create_dir_all(self.path(n, volume)).unwrap();
            word = word.replace(volume, text(&self.path(n, volume)));
        }
        word
    }

    /// Replaces each port once, since a free port may be 19000 too.
    fn with_free_ports(&self, word: &str) -> String {
        let replace = |part: &str| {
            let mut ports = ["6379", "8379", "19000"].into_iter().zip(self.ports);
            ports
                .find_map(|(usual, port)| Some(format!("{port}{}", part.strip_prefix(usual)?)))
                .unwrap_or_else(|| part.to_owned())
        };
        Vec::from_iter(word.split(':').map(replace)).join(":")
    }

    fn command(&self, n: usize, args: &[&str]) -> Command {
        let mut command = Command::new(built().join("kvd"));
        command
            .env_clear()
            .args(args.iter().map(|arg| self.localize(n, arg)));
        for (name, value) in &self.variables {
            command.env(name, self.localize(n, value));
        }
        let image = default_image();
        command.current_dir(self.localize(n, values(&image, "WORKDIR ").last().unwrap()));
        command
    }

    fn run(&self, n: usize, args: &[&str]) -> Process {
        let mut command = self.command(n, args);
        command.stderr(fs::File::create(self.path(n, ".log")).unwrap());
        Process::serving(&mut command, &self.localize(n, "0.0.0.0:6379"))
    }

    fn exec(&self, n: usize, args: &[&str]) -> Output {
        self.command(n, args).output().unwrap()
    }

    #[track_caller]
    fn done(&self, n: usize, args: &[&str]) {
        let output = self.exec(n, args);
        assert!(output.status.success(), "{args:?}: {output:?}");
    }
}

#[test]
fn a_free_port_may_be_one_of_the_usual_ones() {
    let mut host = Host::new();
    host.ports = [19000, 19001, 19002];
    let addresses = host.localize(0, "0.0.0.0:6379,kvd-1:19000");
    assert_eq!(addresses, "127.0.0.1:19000,127.0.0.2:19002");
}

#[test]
fn the_image_keeps_its_address_and_directory_with_any_arguments() {
    let (_shared, host) = (shared(), Host::new());
    let conf = host.root.path().join("redis.conf");
    fs::write(&conf, "requirepass x\ndir ./\nappendonly yes\n").unwrap();
    for (starts, args) in [
        &["--requirepass", "x"][..],
        &["kvd", "--requirepass", "x"],
        &[
            "redis-server",
            "--appendonly yes",
            "--save",
            "",
            "--requirepass",
            "x",
        ],
        &["redis-server", text(&conf)],
        &[text(&conf), "--loglevel", "warning"],
    ]
    .into_iter()
    .enumerate()
    {
        let node = host.run(0, args);
        node.client()
            .asks("AUTH x; INCR starts", &format!("OK; {}", starts + 1));
        host.done(0, &["status", "-a", "x"]);
        host.done(0, &["kvd", "member", "list", "--config", text(&conf)]);
        assert_eq!(node.terminate(), Some(exit::OK));
    }
    assert!(host.path(0, "/data/NODE").exists());
}

#[test]
fn the_health_check_of_compose_needs_a_quorum_but_no_user() {
    let (_shared, mut host, compose) = (shared(), Host::new(), deploy("docker/compose.yaml"));
    for line in values(&compose, "KVD_") {
        let (name, value) = line.split_once(": ").unwrap();
        host.variables
            .push((format!("KVD_{name}"), value.to_owned()));
    }
    let check = list(values(&compose, "test: ").next().unwrap());
    let check = check.strip_prefix(&["CMD", "kvd"]).unwrap();
    let commands = values(&compose, "command: ").map(list).enumerate();
    let mut nodes: Vec<_> = commands.map(|(n, args)| host.run(n, &args)).collect();
    let is_healthy = |n| host.exec(n, check).status.success();
    until("all are healthy", || (0..3).all(is_healthy));
    let disable = "AUTH 0123456789abcdef; ACL SETUSER default off";
    nodes[0].client().asks(disable, "OK; OK");
    assert!(!host.exec(0, &["status"]).status.success());
    until("all are still healthy", || (0..3).all(is_healthy));
    nodes.truncate(1);
    until("the last is unhealthy", || {
        host.exec(0, check).status.code() == Some(1)
    });
    assert_eq!(
        values(&compose, "volumes: ")
            .filter(|line| list(line).contains(&"/var/tmp"))
            .count(),
        3
    );
}

#[test]
fn the_host_that_pods_bind_serves_each_ip_version_that_the_kernel_has() {
    let (_shared, manifest) = (shared(), deploy("kubernetes/kvd.yaml"));
    for flag in ["- --addr=", "value: \"", "- --raft-addr="] {
        assert!(values(&manifest, flag).next().unwrap().starts_with("[::]:"));
    }
    let has_ipv6 = std::net::UdpSocket::bind("[::1]:0").is_ok();
    if !has_ipv6 {
        leave_out("a client on IPv6", "the loopback has no IPv6 address");
    }
    let no_ipv6 = preload("no_ipv6");
    for (library, serves_ipv6) in [("", has_ipv6), (text(&no_ipv6), false)] {
        let (root, port) = (tempfile::tempdir().unwrap(), free_port());
        let mut command = Command::new(built().join("kvd"));
        command.env("LD_PRELOAD", library).arg(root.path());
        command.args(["--log-level=error", &format!("--addr=[::]:{port}")]);
        command.arg(format!("--raft-addr=127.0.0.1:{}", free_port()));
        let node = Process::serving(&mut command, &format!("127.0.0.1:{port}"));
        let info = shown(&node.client().call(&["CLIENT", "INFO"]));
        assert!(info.contains(" addr=127.0.0.1:"), "{info}");
        assert_eq!(
            Client::connect(&format!("[::1]:{port}")).is_ok(),
            serves_ipv6
        );
    }
}

#[test]
fn every_pod_has_a_memory_limit() {
    for file in ["kubernetes/kvd.yaml", "kubernetes/restore.yaml"] {
        let manifest = deploy(file);
        let count = |key| values(&manifest, key).count();
        assert_eq!(count("limits: { memory: "), count("image: "), "{file}");
    }
}

#[test]
fn the_pods_form_a_cluster_spool_an_import_and_keep_their_quorum() {
    let (_shared, mut host, manifest) = (shared(), Host::new(), deploy("kubernetes/kvd.yaml"));
    let lines: Vec<_> = manifest.lines().map(str::trim).collect();
    for pair in lines.windows(2) {
        if let (Some(name), Some(value)) = (
            pair[0].strip_prefix("- name: "),
            pair[1].strip_prefix("value: "),
        ) {
            host.variables
                .push((name.to_owned(), value.trim_matches('"').to_owned()));
        }
    }
    let (_, spool) = host
        .variables
        .iter()
        .find(|(name, _)| name == "TMPDIR")
        .unwrap();
    assert!(lines.contains(&&*format!("- {{ name: spool, mountPath: {spool} }}")));
    assert!(
        lines
            .windows(2)
            .any(|pair| pair == ["- name: spool", "emptyDir: {}"])
    );
    let args = lines.iter().skip_while(|line| **line != "args:").skip(1);
    let args: Vec<_> = args.map_while(|line| line.strip_prefix("- ")).collect();
    let mut pods = Vec::from([0, 1, 2].map(|n| host.run(n, &args)));
    for probe in values(&manifest, "httpGet: { path: ") {
        let path = probe.split(',').next().unwrap();
        until(path, || http::get(host.ports[1], path).status == 200);
    }
    host.done(0, &["export", "/var/tmp/dump.rdb"]);
    host.done(0, &["import", "/var/tmp/dump.rdb"]);

    let hook = values(&manifest, "timeout ").next().unwrap().split(' ');
    let hook = hook.skip_while(|word| *word != "kvd");
    let hook: Vec<_> = hook.take_while(|word| *word != "||").collect();
    until("all three vote", || {
        let status = host.exec(0, &["status"]).stdout;
        String::from_utf8_lossy(&status).matches("follower").count() == 2
    });
    host.done(0, &hook);
    pods.pop();
    until("the first is needed", || {
        http::get(host.ports[1], "/stopz").status == 503
    });
    // Without a quorum there is nothing to keep.
    pods.pop();
    host.done(0, &hook);
}
