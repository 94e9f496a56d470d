//! Users that come from Redis's files: at a first start, and with `kvd acl import`.

use std::fs;

use kvd::exit;
use kvd_tests::{Client, Node, done, refused, shared, text, until};

use crate::dialogue::Dialogue as _;
use crate::operations::redis_conf::write_conf;
use crate::operations::settings::{Process, kvd_in, log};

const USERS: &str = "\u{feff}user default off\r\n\r\n# The hash is that of x.\r\n\
    user app on sanitize-payload #2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881 \
    ~app:* alldbs +get +ts.get (~log:* alldbs +set)\r\n\
    user admin on >root ~* &* +@all -@search\r\n";

#[track_caller]
fn assert_users(mut client: Client) {
    client.asks("GET app:1; AUTH app x", "-NOAUTH; OK");
    client.asks("GET app:1; SET app:1 1; SET log:1 1", "nil; -NOPERM; OK");
}

#[test]
fn configured_users_are_created_once() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let dir = temp.path();
    let addr = write_conf(dir, &USERS[3..]);
    let node = Process::run(&mut kvd_in(dir, "redis.conf"), &addr);
    // Even the very first connection finds the server closed.
    let mut first = None;
    until("the port is bound", || {
        first = Client::connect(&addr).ok();
        first.is_some()
    });
    assert_users(first.unwrap());
    until("the dropped rule is logged", || {
        log(dir).contains("+ts.get")
    });
    node.client()
        .asks("AUTH admin root; ACL DELUSER app", "OK; 1");
    drop(node);
    let node = Process::serving(&mut kvd_in(dir, "redis.conf"), &addr);
    node.client()
        .asks("PING; AUTH app x", "-NOAUTH; -WRONGPASS");
}

#[test]
fn a_configured_default_user_closes_a_cluster_that_has_other_users() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let dir = temp.path();
    let addr = write_conf(dir, "");
    let node = Process::serving(&mut kvd_in(dir, "redis.conf"), &addr);
    node.client().asks("ACL SETUSER other", "OK");
    drop(node);
    fs::write(dir.join("users.acl"), USERS).unwrap();
    let node = Process::serving(&mut kvd_in(dir, "redis.conf --aclfile users.acl"), &addr);
    assert_users(node.client());
}

#[test]
fn a_node_with_users_serves_nobody_until_it_has_joined() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let file = temp.path().join("users.acl");
    fs::write(&file, USERS).unwrap();
    let flags = ["--no-bootstrap", "--aclfile", text(&file)];
    let mut node = Node::new(temp.path(), "node1", "memory").with(&flags);
    node.spawn();
    until("it waits", || node.log().contains("serving no clients"));
    assert_eq!(node.terminate(), Some(exit::OK));
    node.spawn();
    until("it waits again", || {
        node.log().matches("serving no clients").count() == 2
    });
    let mut early = node.client();
    early.say("CONFIG GET port");
    let mut leader = Node::new(temp.path(), "node0", "memory");
    leader.start();
    leader
        .client()
        .asks(&format!("JOIN node1 {}", node.raft_addr()), "OK");
    early.hears("-NOAUTH");
    assert_users(leader.client());
}

#[test]
fn an_import_changes_its_own_user_last_and_nothing_after_an_error() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = Node::new(temp.path(), "node", "memory");
    node.start();
    let (file, addr) = (temp.path().join("users.acl"), node.addr());
    let import = ["acl", "import", text(&file), "--addr", &addr];
    for (line, cause) in [
        ("user z on +nosuch", "line 6: user 'z': rule '+nosuch'"),
        ("user z on nopass db=1 +@all", "databases"),
        ("user app on", "twice"),
        ("app on", "must start with `user`"),
    ] {
        fs::write(&file, [USERS, line].concat()).unwrap();
        refused(&import, exit::CONFIG, cause);
    }
    for first in ["usr z on", "user\u{a0}z\u{a0}on"] {
        fs::write(&file, format!("{first}\nuser y on")).unwrap();
        refused(&import, exit::CONFIG, "line 1: ");
    }
    fs::write(&file, USERS.replace("default off", "default off -@all")).unwrap();
    done(&[&import[..], &["--dry-run"]].concat());
    node.client()
        .asks("ACL USERS; ACL SETUSER app allkeys +@all", "[default]; OK");
    assert!(done(&import).contains("+ts.get"));
    assert_users(node.client());
}

#[test]
fn an_import_from_a_redis_conf_does_not_open_a_protected_cluster() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let dir = temp.path();
    let addr = write_conf(dir, "requirepass pw");
    let node = Process::serving(&mut kvd_in(dir, "redis.conf"), &addr);
    let (old, conf) = (dir.join("old.conf"), dir.join("redis.conf"));
    let lines = "acl-pubsub-default allchannels\naclfile users.acl\nreplicaof a 1";
    fs::write(&old, format!("dir {}\n{lines}", text(dir))).unwrap();
    let users = "user default on nopass ~* &* +@all\nuser app on >x +publish";
    fs::write(dir.join("users.acl"), users).unwrap();
    let said = done(&["acl", "import", text(&old), "--config", text(&conf)]);
    assert!(said.contains("'default' stays as it is"), "{said}");
    node.client()
        .asks("PING; AUTH app x; PUBLISH c m", "-NOAUTH; OK; 0");
}

#[test]
fn a_restricted_default_user_without_a_password_replaces_only_an_open_one() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (dir, file) = (temp.path(), temp.path().join("users.acl"));
    let addr = write_conf(dir, "requirepass pw");
    let node = Process::serving(&mut kvd_in(dir, "redis.conf"), &addr);
    fs::write(&file, "user default on nopass ~* &* +@all -flushall").unwrap();
    let import = ["acl", "import", text(&file), "--addr", &addr];
    let said = done(&[&import[..], &["-a", "pw"]].concat());
    assert!(said.contains("'default' stays as it is"), "{said}");
    let mut client = node.client();
    client.asks(
        "PING; AUTH pw; ACL SETUSER default nopass",
        "-NOAUTH; OK; OK",
    );
    done(&import);
    client.asks("FLUSHALL", "-NOPERM");
}

#[test]
fn every_start_names_what_an_edited_file_has_not_changed() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (dir, file) = (temp.path(), temp.path().join("users.acl"));
    let addr = write_conf(dir, "aclfile users.acl");
    let start = || {
        let node = Process::serving(&mut kvd_in(dir, "redis.conf"), &addr);
        until("the start is logged", || {
            log(dir).contains("Ready to accept")
        });
        node
    };
    fs::write(&file, "user app on >old\nuser ops on >x\nuser gone on >x").unwrap();
    drop(start());
    assert!(!log(dir).contains("differ") && !log(dir).contains("DELUSER"));
    fs::write(
        &file,
        "user app on >new\nuser ops off >x +get\nuser added on",
    )
    .unwrap();
    for _ in 0..2 {
        let _node = start();
        for part in [
            "user 'app' has other passwords in the cluster;",
            "user 'ops' is on and has other permissions",
            "user 'added' is missing",
            "`kvd acl import users.acl`",
            "gone",
        ] {
            assert!(log(dir).contains(part), "{part}: {}", log(dir));
        }
    }
    let node = start();
    done(&["acl", "import", text(&file), "--addr", &addr]);
    node.client()
        .asks("AUTH app old; AUTH app new", "-WRONGPASS; OK");
    drop(node);
    let _node = start();
    assert!(!log(dir).contains("differ"), "{}", log(dir));
}
