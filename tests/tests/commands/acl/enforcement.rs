//! Every way to run a command or to receive data obeys the user's rules.

use kvd::command::{self, Flags, Keys, Spec};
use kvd_tests::{Node, cluster, leader, shared, until};

use super::{answer, assert_closed, login};
use crate::dialogue::Dialogue as _;

/// The shortest request of a row. Each argument is `1`, which is also a valid number of keys.
fn shortest(spec: &Spec) -> Vec<&str> {
    let mut args: Vec<_> = spec.name.split('|').collect();
    args.resize(spec.arity.unsigned_abs() as usize, "1");
    args
}

/// Two members, the leader first.
fn pair(temp: &tempfile::TempDir) -> Vec<Node> {
    let mut nodes = cluster(temp.path(), &["memory", "memory"]);
    let first = leader(&nodes);
    nodes.swap(0, first);
    nodes
}

#[test]
fn every_row_of_the_command_table_is_refused() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["memory"])[0];
    node.client().asks(
        "ACL SETUSER none on nopass ~* &*; ACL SETUSER keyless on nopass +@all; \
         ACL SETUSER wrapper on nopass ~* &* +once +eval; \
         ACL SETUSER reader on nopass %R~* +@all; \
         ACL SETUSER app on nopass ~* &* +@all -@admin; ACL SETUSER default off",
        "OK; OK; OK; OK; OK; OK",
    );
    let mut anonymous = node.client();
    let [mut none, mut keyless, mut wrapper, mut reader, mut app] =
        ["none", "keyless", "wrapper", "reader", "app"]
            .map(|name| login(node, &format!("{name} x")));
    let refuses = |client: &mut kvd_tests::Client, args: &[&str], part: &str| {
        let reply = client.call(args);
        assert!(
            reply.is_error() && format!("{reply:?}").contains(part),
            "{args:?}: {reply:?}"
        );
    };
    let rows = command::all().filter(|spec| spec.subcommands.is_empty() || spec.accepts(1));
    for spec in rows.filter(|spec| !["auth", "hello", "quit", "reset"].contains(&spec.name)) {
        let mut args = shortest(spec);
        let denied = format!(" has no permissions to run the '{}'", spec.name);
        refuses(&mut anonymous, &args, "NOAUTH");
        refuses(&mut none, &args, &denied);
        if spec.has(Flags::ADMIN) {
            refuses(&mut app, &args, &denied);
        }
        if !["once", "eval"].contains(&spec.name) {
            refuses(
                &mut wrapper,
                &[&["ONCE", "token", "1"], &args[..]].concat(),
                &denied,
            );
            let script = ["EVAL", "return redis.pcall(unpack(ARGV))", "0"];
            refuses(&mut wrapper, &[&script, &args[..]].concat(), " script");
        }
        if spec.name.starts_with("xread") {
            args.extend(["STREAMS", "key", "0"]);
        } else if spec.has(Flags::MOVABLE_KEYS) {
            args.extend(["1", "STORE", "key"]);
        } else if !matches!(spec.keys, Keys::Range { .. }) {
            continue;
        }
        refuses(&mut keyless, &args, "access a key");
        // Redis counts these as reads of their keys.
        if spec.is_write() && !["bitfield", "pfdebug", "xreadgroup"].contains(&spec.name) {
            refuses(&mut reader, &args, "access a key");
        }
    }
    for request in [
        "JOIN a b",
        "LEAVE a",
        "RAFT.NODE x",
        "BACKUP OPEN",
        "BGSAVE",
        "SYNC",
    ] {
        app.asks(request, "-NOPERM");
    }
}

#[test]
fn transactions_scripts_and_once_are_checked_on_a_follower() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = pair(&temp);
    let mut admin = nodes[0].client();
    admin.asks("SET secret 1; ACL SETUSER u on >pw +@all ~a*", "OK; OK");
    let library = "#!lua name=l\nredis.register_function('f', function(_, a) return redis.call('get', a[1]) end)";
    assert!(!admin.call(&["FUNCTION", "LOAD", library]).is_error());
    let mut user = login(&nodes[1], "u pw");
    user.asks(
        "MULTI; SET a 5; INCR a; GET a",
        "OK; QUEUED; QUEUED; QUEUED",
    );
    admin.asks("ACL SETUSER u -incr", "OK");
    user.asks("EXEC", "[OK -NOPERM 5]");
    assert!(answer(&mut user, "ACL LOG").contains("context multi object incr username u"));

    let script = "\"return redis.call('get', ARGV[1])\" 0";
    // The first EVAL_RO is cached by the leader before it runs.
    for run in [
        format!("EVAL_RO {script}"),
        format!("EVAL_RO {script}"),
        format!("EVAL {script}"),
        "FCALL f 0".to_owned(),
    ] {
        user.asks(&format!("{run} secret; {run} a"), "-ERR; 5");
        user.asks(&format!("MULTI; {run} secret; EXEC"), "OK; QUEUED; [-ERR]");
    }
    let logs = answer(&mut admin, "ACL LOG") + &answer(&mut user, "ACL LOG");
    assert!(
        logs.contains("context lua object secret username u"),
        "{logs}"
    );

    let once = format!("ONCE {}", answer(&mut user, "ONCE.TOKEN"));
    user.asks(
        &format!("{once} 1 DEL secret; {once} 1 DEL a"),
        "-NOPERM; 1",
    );
    user.asks(
        &format!("{once} 2 EVAL {script} secret; {once} 3 SORT a GET *"),
        "-ERR; -ERR",
    );
}

#[test]
fn the_log_names_the_command_whose_key_was_denied() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory"]);
    let mut admin = nodes[0].client();
    admin.asks("ACL SETUSER u on >pw +@all ~a", "OK");
    login(&nodes[0], "u pw").asks("GET a; STRLEN b", "nil; -NOPERM");
    let log = answer(&mut admin, "ACL LOG");
    assert!(log.contains(" cmd=strlen "), "{log}");
}

#[test]
fn a_revocation_reaches_idle_connections_on_other_nodes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = pair(&temp);
    let mut admin = nodes[0].client();
    admin.asks("ACL SETUSER u on >pw +@all ~* &*", "OK");
    let [
        mut kept,
        mut revoked,
        mut pattern,
        mut blocked,
        mut tracker,
        mut monitor,
    ] = [(); 6].map(|()| login(&nodes[1], "u pw"));
    kept.asks("SUBSCRIBE a1", "[subscribe a1 1]");
    revoked.asks("SSUBSCRIBE b", "[ssubscribe b 1]");
    pattern.asks("PSUBSCRIBE a?", "[psubscribe a? 1]");
    tracker.call(&["HELLO", "3"]);
    tracker.asks("CLIENT TRACKING ON BCAST", "OK");
    blocked.say("BLPOP queue 0");
    until("the client blocks", || {
        nodes[1].info_number("blocked_clients") == 1
    });
    monitor.asks("MONITOR", "OK");

    admin.asks(
        "ACL SETUSER u resetchannels &a* resetkeys ~a* %W~b -monitor",
        "OK",
    );
    [revoked, pattern, monitor]
        .into_iter()
        .for_each(assert_closed);
    blocked.hears("-NOPERM");
    admin.asks("LPUSH queue 1; MSET b 1 a 1; PUBLISH a1 hi", "1; OK; 0");
    tracker.hears("[invalidate [a]]");
    kept.hears("[message a1 hi]");

    let local = login(&nodes[0], "u pw");
    assert!(answer(&mut admin, "CLIENT LIST").contains(" user=u "));
    admin.asks("CLIENT KILL USER u", "1");
    assert_closed(local);

    // A command that is still on its way when its user is deleted gets NOAUTH before the close.
    blocked.say("BLPOP absent 0");
    until("the client blocks again", || {
        nodes[1].info_number("blocked_clients") == 1
    });
    let mut own = login(&nodes[0], "u pw");
    own.asks("ACL DELUSER u", "1");
    admin.asks("ACL SETUSER u on >pw +@all ~* &*", "OK");
    [own, kept, blocked, tracker]
        .into_iter()
        .for_each(assert_closed);
}
