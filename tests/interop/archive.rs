//! The continuous archive in a real S3 server: SeaweedFS, on loopback and with static credentials.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kvd::resp::Reply;
use kvd_tests::{Node, QUICK_TIMEOUTS, built, done, free_port, join, leader, shared, text, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

const ARCHIVE: &str = "s3://backups/prod/kvd";

const IDENTITIES: &str = r#"{"identities": [{"name": "kvd", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "key", "secretKey": "secret"}]}]}"#;

const TRANSFER: &str = "redis.call('HINCRBY', KEYS[1], ARGV[1], -ARGV[3])
    redis.call('HINCRBY', KEYS[1], ARGV[2], ARGV[3])
    return redis.call('XADD', KEYS[2], '*', 'amount', ARGV[3])";

struct S3 {
    dir: PathBuf,
    /// The flags for its ports. S3's own comes first, then the filer's.
    ports: [(&'static str, u16); 8],
    process: Option<Child>,
}

impl S3 {
    fn new(root: &Path) -> Self {
        let dir = root.join("s3");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("identities.json"), IDENTITIES).unwrap();
        let flags = [
            "s3.port",
            "filer.port",
            "master.port",
            "volume.port",
            "s3.port.grpc",
            "filer.port.grpc",
            "master.port.grpc",
            "volume.port.grpc",
        ];
        S3 {
            dir,
            ports: flags.map(|flag| (flag, free_port())),
            process: None,
        }
    }

    fn start(&mut self) {
        let flags = "server -dir=. -ip=127.0.0.1 -s3 -s3.config=identities.json -s3.port.iceberg=0 \
                     -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=64 \
                     -filer.localSocket=filer.sock -s3.localSocket=s3.sock";
        let mut weed = Command::new("weed");
        weed.args(flags.split_whitespace()).current_dir(&self.dir);
        weed.args(self.ports.map(|(flag, port)| format!("-{flag}={port}")));
        weed.env("TMPDIR", &self.dir)
            .stderr(File::create(self.dir.join("log")).unwrap());
        self.process = Some(weed.spawn().expect("weed is installed"));
        until("the S3 server listens", || {
            std::net::TcpStream::connect(("127.0.0.1", self.ports[0].1)).is_ok()
        });
    }

    fn create_bucket(&self) {
        let request = "POST /buckets/backups/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n";
        assert_eq!(kvd_tests::http::send(self.ports[1].1, request).status, 201);
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    fn variables(&self) -> [(&'static str, String); 3] {
        [
            (
                "AWS_ENDPOINT_URL",
                format!("http://127.0.0.1:{}", self.ports[0].1),
            ),
            ("AWS_ACCESS_KEY_ID", "key".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
        ]
    }

    fn archive(&self, args: &[&str]) -> String {
        let mut kvd = Command::new(built().join("kvd"));
        let output = kvd
            .arg("archive")
            .args(args)
            .envs(self.variables())
            .output()
            .unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Books transfers in every data type, and returns the index and the digest after them.
fn book(nodes: &[Node], round: usize) -> (u64, String) {
    let node = &nodes[leader(nodes)];
    let mut client = node.client();
    for n in 100 * round..100 * (round + 1) {
        let (from, to, amount) = (
            (n % 7).to_string(),
            (n % 11).to_string(),
            (n + 1).to_string(),
        );
        let commands: [&[&str]; 10] = [
            &[
                "EVAL",
                TRANSFER,
                "2",
                "{l}balances",
                "{l}journal",
                &from,
                &to,
                &amount,
            ],
            &["SET", &format!("receipt:{n}"), &amount, "EX", "10000"],
            &["DEL", &format!("receipt:{}", n / 2)],
            &["RPUSH", "queue", &amount],
            &["SADD", "open", &from, &amount],
            &["SPOP", "open"],
            &["ZINCRBY", "turnover", &amount, &from],
            &["PFADD", "payers", &amount],
            &["SETBIT", "days", &amount, "1"],
            &["GEOADD", "branches", &from, &to, &amount],
        ];
        commands.iter().for_each(|args| client.send(args).unwrap());
        for args in commands {
            let reply = client.receive().unwrap();
            assert!(!reply.is_error(), "{args:?}: {reply:?}");
        }
    }
    (node.info_number("raft_applied_index"), node.digest())
}

#[test]
fn restores_from_s3_give_the_digests_that_the_cluster_had() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut s3 = S3::new(temp.path());
    s3.start();
    s3.create_bucket();
    let mut nodes = ["a", "b", "c"].map(|name| {
        let flags = [
            "--archive",
            ARCHIVE,
            "--archive-max-lag=1s",
            "--max-log-bytes=1mb",
        ];
        let mut node = Node::new(temp.path(), name, "redb")
            .with(&[QUICK_TIMEOUTS])
            .with(&flags);
        node.set_env("KVD_MAX_FEATURE_LEVEL", Some("5"));
        for (name, value) in s3.variables() {
            node.set_env(name, Some(&value));
        }
        node
    });
    join(&mut nodes);
    let caught_up = |node: &Node, index| {
        until("the archive has caught up", || {
            node.info_number("archive_index") >= index
                && node.info_number("archive_last_base_time") > 0
        });
    };
    let mut moments = vec![book(&nodes, 0)];
    caught_up(&nodes[0], moments[0].0);
    for round in 1..=3 {
        if round == 2 {
            s3.kill();
            // It cannot be compressed, so its upload has several parts.
            let mut noise = vec![0; 9 << 20];
            StdRng::seed_from_u64(1).fill_bytes(&mut noise);
            assert_eq!(
                nodes[0].client().call(&[b"SET", &b"noise"[..], &noise]),
                Reply::Ok
            );
        }
        let killed = leader(&nodes);
        nodes[killed].kill();
        moments.push(book(&nodes, round));
        nodes[killed].start();
    }
    until("the outage is reported", || {
        nodes[0].info("archive_last_status").unwrap() == "err"
    });
    for n in 0..3 {
        nodes[n].kill();
        nodes[n].set_env("KVD_MAX_FEATURE_LEVEL", None);
        nodes[n].start();
        leader(&nodes);
    }
    s3.start();
    until("the level has risen", || {
        nodes
            .iter()
            .all(|node| node.info_number("raft_feature_level") > 5)
    });
    moments.push(book(&nodes, 4));
    caught_up(&nodes[0], moments[4].0);
    // A leader that was sent a snapshot leaves the entries before it to a follower.
    until("the archive has no gap", || {
        let list = s3.archive(&["list", ARCHIVE]);
        list.lines().count() == 2 && list.contains("from entry 0 to")
    });
    nodes.iter_mut().for_each(Node::kill);

    let engines = ["redb", "sled", "fjall"].into_iter().cycle();
    for ((index, digest), engine) in moments.into_iter().zip(engines) {
        let (index, dir) = (index.to_string(), temp.path().join(index.to_string()));
        s3.archive(&[
            "restore",
            ARCHIVE,
            text(&dir),
            "--index",
            &index,
            "--backend",
            engine,
        ]);
        let report = done(&["data", "verify", text(&dir)]);
        assert!(
            report.contains(&digest),
            "entry {index}: {digest}\n{report}"
        );
    }
}
