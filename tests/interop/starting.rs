//! Starting kvd from what real servers write and ship: their configuration and their users.

use std::fs;
use std::path::Path;

use kvd::config::{NodeConfig, Sources};
use kvd::resp::Reply;
use kvd_tests::{Client, Node, done, refused, text};

use crate::programs::Redis;

const SERVERS: [&str; 4] = [
    "redis-server-6",
    "redis-server",
    "redis-server-8",
    "valkey-server",
];

fn string(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::new(),
    }
}

fn load(path: &Path, text: &str) -> Result<NodeConfig, String> {
    fs::write(path, text).unwrap();
    let mut sources = Sources::default();
    sources.set_file(path);
    NodeConfig::load(sources).map_err(|error| error.0)
}

#[test]
fn every_parameter_of_every_server_is_accepted_with_its_default() {
    let temp = tempfile::tempdir().unwrap();
    for program in SERVERS {
        let redis = Redis::start_program(program, temp.path());
        let reply = Client::connect(&redis.addr)
            .unwrap()
            .call(&["CONFIG", "GET", "*"]);
        let Reply::Array(items) = reply else {
            panic!("{reply:?}");
        };
        assert!(items.len() > 200);
        for pair in items.chunks(2) {
            let line = match (string(&pair[0]), string(&pair[1])) {
                // A file has no empty form of this one.
                (name, _) if name == "replicaof" || name == "slaveof" => format!("{name} no one"),
                (name, value) => format!("{name} \"{value}\""),
            };
            let loaded = load(&temp.path().join("redis.conf"), &line);
            assert!(loaded.is_ok(), "{program}: {line}: {:?}", loaded.err());
        }
    }
}

#[test]
fn the_stock_file_of_debian_starts_a_node() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, conf) = (text(temp.path()), temp.path().join("redis.conf"));
    // Only root and the group redis may read the installed file.
    let mut stock = fs::read_to_string("/etc/redis/redis.conf").unwrap_or_else(|_| {
        let lines = "bind 127.0.0.1 -::1\ndaemonize yes\ndir /var/lib/redis\nappendonly no\n";
        format!("{lines}logfile /var/log/redis/redis-server.log\n")
    });
    for path in ["/var/lib/redis", "/var/log/redis", "/run/redis"] {
        stock = stock.replace(path, dir);
    }
    fs::write(&conf, stock).unwrap();
    let mut node = Node::new(temp.path(), "node", "redb").with(&[text(&conf)]);
    node.start();
    assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_eq!(node.info("redis_mode").unwrap(), "standalone");
    let log = fs::read_to_string(temp.path().join("redis-server.log")).unwrap();
    assert_eq!(
        log.matches("WARN these Redis directives").count(),
        1,
        "{log}"
    );
}

#[test]
fn the_users_of_every_server_come_over() {
    for program in SERVERS {
        let temp = tempfile::tempdir().unwrap();
        let redis = Redis::start_program(program, temp.path());
        let mut node = Node::new(temp.path(), "node", "memory");
        node.start();
        let mut source = Client::connect(&redis.addr).unwrap();
        for user in [
            "app on >x ~app:* resetchannels &news +@read +@write -@dangerous -del +client|list",
            "most on >x ~* &* +@all -@admin -module -hset",
            "admin on >root ~* &* +@all",
            "default off",
        ] {
            let command = format!("ACL SETUSER {user}");
            assert_eq!(source.call(&Vec::from_iter(command.split(' '))), Reply::Ok);
        }
        if program != "redis-server-6" {
            assert_eq!(
                source.call(&["ACL", "SETUSER", "app", "(%R~log +get)"]),
                Reply::Ok
            );
        }
        let (url, addr) = (format!("redis://admin:root@{}", redis.addr), node.addr());
        let import = ["acl", "import", &url, "--addr", &addr];
        if program == "valkey-server" {
            assert_eq!(source.call(&["ACL", "SETUSER", "most", "db=0"]), Reply::Ok);
            refused(&import, kvd::exit::CONFIG, "databases");
            assert_eq!(
                source.call(&["ACL", "SETUSER", "most", "alldbs"]),
                Reply::Ok
            );
        }
        done(&import);
        for login in ["default x", "app x", "most x", "app wrong"] {
            let requests = format!(
                "AUTH {login},SET app:1 1,GET other,GET log,SET log 1,DEL app:1,KEYS *,CLIENT LIST,\
                 HSET app:h a 1,CONFIG GET port,PUBLISH news m,PUBLISH other m"
            );
            let [theirs, ours] = [&redis.addr, &addr].map(|addr| {
                let mut client = Client::connect(addr).unwrap();
                let replies = requests
                    .split(',')
                    .map(|line| client.call(&Vec::from_iter(line.split(' '))));
                Vec::from_iter(replies.map(|reply| reply.error_prefix().map(str::to_owned)))
            });

            assert_eq!(ours, theirs, "{program}: {login}");
        }
    }
}
