//! The commands of the pages on shards, on clusters that are set up as in the production guide.

use std::fs;
use std::path::{Path, PathBuf};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::tls::authority;
use kvd_tests::{Client, Node, done, free_port, refused, repository, shared, text, until};

use super::cli::says;
use crate::dialogue::Dialogue as _;

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

/// A node with only TLS ports, the cluster secret, and a password for `default`.
struct Host {
    node: Node,
    addr: String,
}

/// The operator's folder.
struct Setup(PathBuf);

impl Setup {
    fn new(root: &Path) -> Self {
        let issued = authority().issue(|_| {});
        for (name, contents) in [
            ("ca.crt", authority().pem()),
            ("node.crt", issued.cert),
            ("node.key", issued.key),
            ("cluster.secret", "c".repeat(64)),
            ("initial.secret", "initial\n".to_owned()),
            ("other.secret", "other\n".to_owned()),
            ("admin.secret", "admin\n".to_owned()),
        ] {
            fs::write(root.join(name), contents).unwrap();
        }
        Setup(root.to_owned())
    }

    fn file(&self, name: &str) -> String {
        text(&self.0.join(name)).to_owned()
    }

    fn start(&self, name: &str, password: &str) -> Host {
        let addr = format!("127.0.0.1:{}", free_port());
        let mut node = Node::new(&self.0, name, "redb").with(&[
            "--addr=off",
            "--tls-addr",
            &addr,
            "--tls-raft=require",
        ]);
        for (flag, file) in [
            ("--requirepass-file", &*format!("{password}.secret")),
            ("--cluster-secret-file", "cluster.secret"),
            ("--tls-cert-file", "node.crt"),
            ("--tls-key-file", "node.key"),
            ("--tls-ca-cert-file", "ca.crt"),
        ] {
            node = node.with(&[flag, &self.file(file)]);
        }
        node.spawn();
        until("the node serves", || {
            assert!(node.exited().is_none(), "{}", node.log());
            let client = Client::connect(&format!("rediss://{addr}"));
            client.and_then(|mut it| it.try_call(&["PING"])).is_ok()
        });
        Host { node, addr }
    }

    /// A command line with the administrator's login for `seed`.
    fn line(&self, seed: &Host, words: &[&str]) -> Vec<String> {
        let (ca, password) = (self.file("ca.crt"), self.file("admin.secret"));
        let login = [
            "--addr",
            &seed.addr,
            "--tls-ca-cert-file",
            &ca,
            "--user",
            "admin",
            "--password-file",
            &password,
        ];
        let (command, rest) = words.split_at(words.len().min(2));
        Vec::from_iter(
            [command, &login, rest]
                .concat()
                .into_iter()
                .map(str::to_owned),
        )
    }

    #[track_caller]
    fn run_words(&self, seed: &Host, words: &[&str]) -> String {
        done(&Vec::from_iter(
            self.line(seed, words).iter().map(String::as_str),
        ))
    }

    #[track_caller]
    fn run(&self, seed: &Host, line: &str) -> String {
        self.run_words(seed, &Vec::from_iter(line.split(' ')))
    }

    /// The first cluster, with its users.
    fn first(&self) -> Host {
        let host = self.start("first", "initial");
        let mut client = host.client("initial");
        client.asks(
            "ACL SETUSER admin on >admin ~* &* +@all; AUTH admin admin",
            "OK; OK",
        );
        client.asks("ACL SETUSER app on >app ~app:* +@all -@dangerous", "OK");
        client.asks("ACL SETUSER default off resetpass -@all", "OK");
        host
    }
}

impl Host {
    fn client(&self, login: &str) -> Client {
        let mut client = Client::connect(&format!("rediss://{}", self.addr)).unwrap();
        client.asks(&format!("AUTH {login}"), "OK");
        client
    }
}

/// The `kvd shard` commands in the shell blocks of shards.md, without their logins and comments.
fn documented_commands() -> Vec<Vec<String>> {
    let page = fs::read_to_string(repository().join("docs/operate/shards.md")).unwrap();
    let lines = page.lines().filter(|line| line.starts_with("kvd shard "));
    Vec::from_iter(lines.map(|line| {
        let line = line.split(" #").next().unwrap();
        let line = (line
            .replace(" --addr db1:6379", "")
            .replace(r#" "${login[@]}""#, ""))
        .replace(r#""$(cat library.lua)""#, "LIBRARY");
        let words = line.split_whitespace().skip(1);
        Vec::from_iter(words.map(|word| word.trim_matches('\'').to_owned()))
    }))
}

#[test]
fn the_commands_of_the_page_on_shards_work_with_tls_and_users() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let setup = Setup::new(temp.path());
    let first = setup.first();
    let [second, third] = ["second", "third"].map(|name| setup.start(name, "initial"));
    let mut app = first.client("app app");
    for n in 0..30 {
        app.asks(&format!("SET app:{n} {n}"), "OK");
    }
    let commands = documented_commands();
    for words in &commands {
        let words = Vec::from_iter(words.iter().map(|word| match &**word {
            "db4:6379" => &*second.addr,
            "10.0.0.4:6379" => &*third.addr,
            "LIBRARY" => LIBRARY,
            word => word,
        }));
        let output = setup.run_words(&first, &words);
        assert!(!output.contains("warning"), "{words:?}: {output}");
    }
    for name in ["add", "rebalance", "move", "remove", "call", "align"] {
        assert!(commands.iter().any(|words| words[1] == name), "{name}");
    }
    until("the shards are alike", || {
        (setup.run(&second, "status")).starts_with("Healthy: all members of 2 shards")
    });
    let mut clients = [&first, &second].map(|host| host.client("app PASSWORD"));
    for n in 0..30 {
        let replies = clients
            .each_mut()
            .map(|it| it.call(&["GET", &format!("app:{n}")]));
        let value = Reply::bulk(n.to_string());
        assert_eq!(
            replies.iter().filter(|it| **it == value).count(),
            1,
            "{replies:?}"
        );
    }
    clients[1].asks("FCALL one 0", "1");
}

#[test]
fn a_cluster_with_another_password_is_added_by_its_raft_address_or_a_url() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let setup = Setup::new(temp.path());
    let (first, new) = (setup.first(), setup.start("new", "other"));
    let line = setup.line(&first, &["shard", "add", &new.addr]);
    refused(
        &Vec::from_iter(line.iter().map(String::as_str)),
        exit::CONFIG,
        "WRONGPASS",
    );
    for addr in [
        new.node.raft_addr(),
        format!("rediss://:other@{}", new.addr),
        format!("redis://:other@{}", new.addr),
    ] {
        says(
            &setup.run(&first, &format!("shard add {addr} --dry-run")),
            "would add shard1",
        );
    }
    setup.run(
        &first,
        &format!("shard add {} --rebalance", new.node.raft_addr()),
    );
    new.client("app app");
}

#[test]
fn a_shard_is_replaced_by_its_backup_and_by_an_empty_cluster_with_tls_and_users() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let setup = Setup::new(temp.path());
    let (first, second) = (setup.first(), setup.start("second", "initial"));
    setup.run(&first, &format!("shard add {} --rebalance", second.addr));
    second.client("app app").asks("SET app:{a} 1", "OK");
    let backup = setup.file("shard1.snap");
    setup.run(&second, &format!("snapshot save {backup}"));
    drop(second);

    done(&["snapshot", "restore", &backup, &setup.file("restored")]);
    let restored = setup.start("restored", "initial");
    let replace = format!("shard replace {}", restored.addr);
    says(
        &setup.run(&first, &format!("{replace} --dry-run")),
        "would replace shard1",
    );
    setup.run(&first, &replace);
    restored.client("app app").asks("GET app:{a}", "1");
    drop(restored);

    let empty = setup.start("empty", "initial");
    let replace = format!("shard replace shard1={}", empty.addr);
    says(&setup.run(&first, &replace), "shard1 has lost");
    setup.run(&first, "shard claim");
    setup.run(
        &first,
        &format!("snapshot load {backup} --slots 8192-16383"),
    );
    empty.client("app app").asks("GET app:{a}", "1");
}
