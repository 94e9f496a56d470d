//! `--requirepass`, recovery, rotation and secrecy.

use std::fs;
use std::path::Path;
use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use kvd::exit;
use kvd_tests::{Node, cluster, kvd, refused, shared, text, until};

use super::{answer, first_client, login};
use crate::dialogue::Dialogue as _;

#[test]
fn requirepass_is_local_until_the_default_user_changes_and_recovers_a_lockout() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("password");
    let flags = ["--requirepass-file", text(&file)];
    let mut a = Node::new(temp.path(), "a", "redb").with(&["--requirepass", "pw-a"]);
    let mut b = Node::new(temp.path(), "b", "redb").with(&flags);
    refused(
        &[flags[0], flags[1], text(&b.dir)],
        exit::USAGE,
        "password file",
    );
    refused(
        &["--acl-recovery", text(&b.dir)],
        exit::USAGE,
        "needs requirepass",
    );
    fs::write(&file, "pw-b\r\n").unwrap();
    first_client(&mut b).asks("PING", "-NOAUTH");
    let mut admin = first_client(&mut a);
    admin.asks(
        &format!("AUTH pw-a; JOIN b {}; ACL SETUSER u", b.raft_addr()),
        "OK; OK; OK",
    );
    b.client().asks("AUTH pw-a; AUTH pw-b", "-WRONGPASS; OK");

    admin.asks(
        "ACL SETUSER default -keys; CONFIG SET requirepass x",
        "OK; -ERR",
    );
    b.client().asks(
        "PING; AUTH pw-b; AUTH pw-a; KEYS *",
        "-NOAUTH; -WRONGPASS; OK; -NOPERM",
    );

    admin.asks(
        "ACL SETUSER default reset; ACL SETUSER default on",
        "OK; -NOPERM",
    );
    b.terminate();
    b = b.with(&["--acl-recovery"]);
    let mut rescuer = first_client(&mut b);
    rescuer.asks("PING; AUTH pw-a; AUTH pw-b", "-NOAUTH; -WRONGPASS; OK");
    until("the user is created", || {
        answer(&mut rescuer, "ACL SETUSER admin reset on >new +@all ~* &*") == "OK"
    });
    login(&a, "admin new").asks("KEYS *", "[]");
}

#[test]
fn a_password_is_rotated_under_load_without_a_failed_command() {
    const ROTATIONS: usize = 3;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory"; 3]);
    let mut admin = nodes[1].client();
    admin.asks("ACL SETUSER app on >0 +incr ~n", "OK");
    let (password, writes) = (RwLock::new(0), AtomicUsize::new(0));
    let connect = |node| {
        let password = password.read().unwrap();
        login(node, &format!("app {password}"))
    };
    std::thread::scope(|scope| {
        let rotation = scope.spawn(|| {
            for old in 0..ROTATIONS {
                for (rule, current) in
                    [(format!(">{}", old + 1), old), (format!("<{old}"), old + 1)]
                {
                    *password.write().unwrap() = current;
                    let before = writes.load(SeqCst);
                    admin.asks(&format!("ACL SETUSER app {rule}"), "OK");
                    until("clients write", || writes.load(SeqCst) > before + 6);
                }
            }
        });
        let mut lasting: Vec<_> = nodes.iter().map(connect).collect();
        while !rotation.is_finished() {
            for (node, lasting) in nodes.iter().zip(&mut lasting) {
                for client in [lasting, &mut connect(node)] {
                    client.asks("INCR n", &(writes.fetch_add(1, SeqCst) + 1).to_string());
                }
            }
        }
    });
    nodes[2].client().asks("AUTH app 0", "-WRONGPASS");
}

fn any_file_holds(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| any_file_holds(&entry.unwrap().path(), text)),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text),
    }
}

#[test]
fn no_clear_password_reaches_the_disk_traces_monitor_or_the_slow_log() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", "memory").with(&[
        "--log-level",
        "trace",
        "--slowlog-log-slower-than",
        "0",
    ]);
    node.start();
    let (mut client, mut monitor) = (node.client(), node.client());
    monitor.asks("MONITOR", "OK");
    let once = format!(
        "ONCE {} 1 ACL SETUSER u >hunter2",
        answer(&mut client, "ONCE.TOKEN")
    );
    for request in [
        "CONFIG SET requirepass hunter2",
        "ACL SETUSER default >hunter2b",
        "ACL SETUSER u <hunter2",
        "ACL SETUSER u (>hunter2)",
        "AUTH u hunter2",
        "HELLO 2 AUTH default hunter2",
        "ACL DRYRUN default AUTH hunter2",
        "MIGRATE h 1 k 0 5 AUTH hunter2",
        &once,
        "MULTI",
        &once,
        "EXEC",
        "MULTI",
        "ACL SETUSER u >hunter2",
        "SET marker 1",
        "EXEC",
        "ACL LIST",
        "ACL LOG",
        "SLOWLOG GET -1",
    ] {
        client.say(request);
        let reply = format!("{:?}", client.receive().unwrap());
        assert!(!reply.contains("hunter2"), "{request}: {reply}");
    }
    until("the monitor has seen everything", || {
        let line = format!("{:?}", monitor.receive().unwrap());
        assert!(!line.contains("hunter2"), "{line}");
        line.contains("marker")
    });
    assert_eq!(answer(&mut client, "ACL GENPASS").len(), 64);
    assert_eq!(answer(&mut client, "ACL GENPASS 9").len(), 3);
    node.terminate();
    assert!(any_file_holds(&node.dir, "marker"));
    assert!(!any_file_holds(temp.path(), "hunter2"));
}

#[test]
fn whitespace_around_a_password_or_secret_in_a_file_is_kept_with_a_warning() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (file, secret) = (temp.path().join("password"), temp.path().join("secret"));
    fs::write(&file, "hunter2 \n").unwrap();
    fs::write(&secret, "0123456789abcdef\u{a0} \n").unwrap();
    let mut node = Node::new(temp.path(), "node", "memory").with(&[
        "--requirepass-file",
        text(&file),
        "--cluster-secret-file",
        text(&secret),
    ]);
    first_client(&mut node).asks("AUTH hunter2; AUTH 'hunter2 '", "-WRONGPASS; OK");
    for part in ["trailing whitespace: a space", "U+00A0"] {
        until(part, || node.log().contains(part));
    }
    assert!(!node.log().contains("hunter2"));

    let (addr, url) = (node.addr(), format!("redis://{}", node.addr()));
    for (contents, cause) in [
        ("hunter2 \r\n", Some("trailing whitespace: a space")),
        ("\thunter2", Some("leading whitespace: a tab")),
        (
            "\nhunter2\u{200b}\n",
            Some("a line break and the invisible character U+200B"),
        ),
        ("\u{feff}hunter2 two\r\n", None),
    ] {
        fs::write(&file, contents).unwrap();
        for args in [
            &["status", "--password-file"][..],
            &["import", &url, "--dry-run", "--source-password-file"],
        ] {
            let output = kvd(&[args, &[text(&file), "--addr", &addr]].concat());
            let said = String::from_utf8_lossy(&output.stderr);
            let warning = said
                .lines()
                .find(|line| line.starts_with("warning: password file"));
            assert_eq!(warning.is_some(), cause.is_some(), "{said}");
            assert!(
                said.contains(cause.unwrap_or_default()) && !said.contains("hunter2"),
                "{said}"
            );
        }
    }
}
