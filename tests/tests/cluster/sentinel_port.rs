//! `--sentinel-addr`, and the events of both ports.

use std::collections::HashMap;
use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, free_port, info_of, join, leader, repository, shared, until,
};
use redis::Commands as _;
use redis::sentinel::{SentinelClient, SentinelServerType};

use crate::dialogue::{Dialogue as _, shown};

/// Nodes that are not started yet, and their Sentinel addresses.
fn with_sentinels(root: &Path, count: usize, flags: &[&str]) -> (Vec<Node>, Vec<String>) {
    let member = |n| {
        let addr = format!("127.0.0.1:{}", free_port());
        let node = Node::new(root, &format!("node{n}"), "redb").with(flags);
        (node.with(&["--sentinel-addr", &addr]), addr)
    };
    (0..count).map(member).unzip()
}

fn instances(addr: &str, query: &str) -> Vec<HashMap<String, String>> {
    let client = redis::Client::open(format!("redis://{addr}")).unwrap();
    let mut command = redis::cmd("SENTINEL");
    command.arg(query.split(' ').collect::<Vec<_>>());
    command
        .query(&mut client.get_connection().unwrap())
        .unwrap()
}

/// Reads events until one begins with `start` and names `addr` as its instance.
fn await_event(subscriber: &mut Client, start: &str, addr: &str) {
    let (start, instance) = (
        format!("[pmessage * {start} "),
        addr.replace(':', " ") + " @",
    );
    loop {
        let event = shown(&subscriber.receive().expect(&start));
        if event.starts_with(&start) && event.contains(&instance) {
            return;
        }
    }
}

#[test]
fn redis_rs_finds_the_leader_and_replicas_through_a_failover() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, sentinels) =
        with_sentinels(temp.path(), 3, &["--sentinel-password=s", QUICK_TIMEOUTS]);
    join(&mut nodes);
    let connect = |kind| {
        let urls = sentinels.iter().map(|addr| format!("redis://:s@{addr}"));
        let mut client = SentinelClient::build(urls.collect(), "mymaster".to_owned(), None, kind)?;
        client.get_connection()
    };
    let increment = |key| connect(SentinelServerType::Master)?.incr::<_, _, i64>(key, 1);
    assert_eq!(increment("before").unwrap(), 1);
    let first = leader(&nodes);
    nodes[first].kill();
    until("the next leader is found", || increment("after").is_ok());
    until("the live replica is found", || {
        let read =
            connect(SentinelServerType::Replica).and_then(|mut replica| replica.get("before"));
        read.is_ok_and(|value: i64| value == 1)
    });
}

#[test]
fn both_ports_describe_and_announce_a_dead_member_and_its_return() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, sentinels) = with_sentinels(temp.path(), 3, &[QUICK_TIMEOUTS]);
    join(&mut nodes);
    // A follower watches, so it must learn the state of the other one from the leader.
    let (watcher, victim) = ((leader(&nodes) + 1) % 3, (leader(&nodes) + 2) % 3);
    let mut views = [
        (nodes[watcher].addr(), nodes[victim].addr()),
        (sentinels[watcher].clone(), sentinels[victim].clone()),
    ]
    .map(|(addr, peer)| {
        until("the peer is listed by the port of the same kind", || {
            let peers = instances(&addr, "SENTINELS mymaster");
            peers.len() == 2 && peers.iter().any(|known| peer.ends_with(&known["port"]))
        });
        let mut subscriber = Client::connect(&addr).unwrap();
        subscriber.asks("PSUBSCRIBE *", "[psubscribe * 1]");
        (addr, peer, subscriber)
    });
    let replica = nodes[victim].addr();
    let describe = |addr: &str| {
        let mut replicas = instances(addr, "REPLICAS mymaster").into_iter();
        replicas.find(|known| known["name"] == replica)
    };
    nodes[victim].kill();
    for (addr, peer, subscriber) in &mut views {
        await_event(subscriber, "+sdown slave", &replica);
        await_event(subscriber, "+sdown sentinel", peer);
        let dead = describe(addr).unwrap();
        assert_eq!(dead["flags"], "s_down,slave,disconnected");
        assert!(dead["s-down-time"].parse::<u64>().is_ok());
    }
    nodes[victim].start();
    for (addr, peer, subscriber) in &mut views {
        await_event(subscriber, "-sdown slave", &replica);
        await_event(subscriber, "-sdown sentinel", peer);
        until("the member is described as alive", || {
            describe(addr).is_none_or(|member| !member.contains_key("s-down-time"))
        });
    }
}

#[test]
fn a_dead_leader_is_not_announced_as_back_during_the_election() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, _) = with_sentinels(temp.path(), 3, &[QUICK_TIMEOUTS]);
    join(&mut nodes);
    let first = leader(&nodes);
    let subscribers = [1, 2].map(|offset| {
        let mut subscriber = nodes[(first + offset) % 3].client();
        subscriber.asks("PSUBSCRIBE ?sdown", "[psubscribe ?sdown 1]");
        subscriber
    });
    nodes[first].kill();
    let dead = nodes[first].addr().replace(':', " ") + " @";
    for mut subscriber in subscribers {
        let events = std::iter::repeat_with(|| shown(&subscriber.receive().unwrap()));
        let about_it = events.filter(|event| event.contains(&dead));
        for event in about_it.take_while(|event| !event.contains("+sdown slave")) {
            assert!(!event.contains("-sdown"), "{event}");
        }
    }
}

#[test]
fn the_sentinel_port_has_its_own_password_and_no_access_to_data() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--notify-keyspace-events=KEA"];
    let (mut nodes, sentinels) = with_sentinels(temp.path(), 1, &flags);
    nodes[0].start();
    let mut data = nodes[0].client();
    data.asks(
        "ACL SETUSER default >data; ACL SETUSER app on >pw ~* +@all",
        "OK; OK",
    );

    let mut open = Client::connect(&sentinels[0]).unwrap();
    open.asks("ROLE; PING", "[sentinel [mymaster]]; PONG");
    assert_eq!(info_of(&sentinels[0], "redis_mode").unwrap(), "sentinel");
    let master = format!(
        "name=mymaster,status=ok,address={},slaves=0,sentinels=1",
        nodes[0].addr()
    );
    assert_eq!(info_of(&sentinels[0], "master0").unwrap(), master);
    assert!(shown(&open.call(&["HELLO"])).contains("mode sentinel modules"));
    open.asks(
        "SENTINEL FAILOVER mymaster; AUTH app pw",
        "-NOPERM; -WRONGPASS",
    );
    // Whatever the table gains, only these are served.
    let Reply::Array(names) = data.call(&["COMMAND", "LIST"]) else {
        panic!("COMMAND LIST is an array");
    };
    let served = "auth command hello info ping psubscribe punsubscribe quit reset role sentinel \
        subscribe unsubscribe client|id client|info client|getname client|setname client|setinfo \
        client|reply client|no-evict client|no-touch client|tracking";
    for name in names.iter().map(shown) {
        let words: Vec<&str> = name.split('|').collect();
        if !served
            .split(' ')
            .any(|known| known == name || known == words[0])
        {
            let reply = format!("{:?}", open.call(&words));
            assert!(reply.contains("unknown command"), "{name}: {reply}");
        }
    }

    // Neither messages, keyspace events nor invalidations arrive, and a pause does not apply.
    open.call(&["HELLO", "3"]);
    open.asks(
        "CLIENT TRACKING ON BCAST; PSUBSCRIBE *",
        "OK; [psubscribe * 1]",
    );
    data.asks(
        "SET k v; PUBLISH news secret; CLIENT PAUSE 600000",
        "OK; 0; OK",
    );
    open.asks("PING", "PONG");
    data.asks("CLIENT UNPAUSE", "OK");
    assert_eq!(info_of(&sentinels[0], "db0"), None);

    data.asks("CONFIG SET sentinel-password s", "OK");
    let mut guarded = Client::connect(&sentinels[0]).unwrap();
    guarded.asks(
        "ROLE; AUTH data; AUTH s; PING",
        "-NOAUTH; -WRONGPASS; OK; PONG",
    );
    guarded.asks(
        "SENTINEL FAILOVER mymaster; RESET; PING",
        "-NOGOODSLAVE; RESET; -NOAUTH",
    );
    nodes[0].client().asks("AUTH s", "-WRONGPASS");
}

#[test]
fn a_sentinel_port_with_tls_names_tls_addresses() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, sentinels) = with_sentinels(temp.path(), 1, &["--sentinel-tls"]);
    let mut node = nodes.remove(0).with_tls();
    node.start();
    let mut client = Client::connect(&format!("rediss://{}", sentinels[0])).unwrap();
    let master = format!("[{}]", node.tls_addr().replace(':', " "));
    client.asks("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &master);
}

#[test]
fn the_documented_sentinel_user_may_send_what_clients_do() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", "memory");
    node.start();
    let manual = std::fs::read_to_string(repository().join("docs/operate/acl.md")).unwrap();
    let create = manual
        .lines()
        .find(|line| line.starts_with("ACL SETUSER sentinel "));
    let mut client = node.client();
    client.asks(create.unwrap(), "OK");
    client.asks(
        "AUTH sentinel PASSWORD; GET k; SENTINEL FAILOVER mymaster",
        "OK; -NOPERM; -NOPERM",
    );
    let rueidis = "+sentinel +slave -sdown +sdown +switch-master +reboot";
    for request in [
        "HELLO 3",
        "CLIENT SETNAME app",
        "CLIENT SETINFO LIB-NAME go-redis",
        "CLIENT TRACKING ON OPTIN",
        "SENTINEL SENTINELS mymaster",
        "PING",
        // go-redis, rueidis and Lettuce.
        "SUBSCRIBE +switch-master +replica-reconf-done",
        &format!("UNSUBSCRIBE {rueidis}"),
        &format!("SUBSCRIBE {rueidis}"),
        "PSUBSCRIBE *",
        "PUNSUBSCRIBE",
    ] {
        let mut client = node.client();
        client.asks("AUTH sentinel PASSWORD", "OK");
        let reply = client.call(&request.split(' ').collect::<Vec<_>>());
        assert!(!reply.is_error(), "{request}: {reply:?}");
    }
}
