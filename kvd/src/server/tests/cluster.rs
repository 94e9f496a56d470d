//! Redirects, topology, WAIT and commands that reach the node.

use super::*;

#[tokio::test]
async fn only_cluster_aware_clients_get_moved_redirects() {
    let world = World::new();
    world.follow("other:7000");
    let moved = "-MOVED 15495 other:7000\r\n";
    let mut plain = world.client();
    plain
        .says("SET a 1\r\nGET a\r\n", "+OK\r\n$1\r\n1\r\n")
        .await;
    let mut aware = world.client();
    aware
        .says(
            "ASKING\r\nSET a 2\r\nGET a\r\n",
            &format!("+OK\r\n{moved}{moved}"),
        )
        .await;
    // The redirect names the slot that the client computes, or the client could not update its slot
    // map.
    let once = format!("ONCE {:032} 1 INCR a\r\n", 0);
    let moved_once = "-MOVED 15376 other:7000\r\n";
    aware.says(&once, moved_once).await;
    aware
        .says(
            "READONLY\r\nGET a\r\nSET a 2\r\nREADWRITE\r\nGET a\r\n",
            &format!("+OK\r\n$1\r\n1\r\n{moved}+OK\r\n{moved}"),
        )
        .await;
    aware
        .says(
            "MULTI\r\nSET a 2\r\nEXEC\r\n",
            &format!("+OK\r\n+QUEUED\r\n{moved}"),
        )
        .await;
    aware
        .says("RESET\r\nGET a\r\n", "+RESET\r\n$1\r\n1\r\n")
        .await;
}

/// Some clients ask every server for the nodes of its cluster, and refuse commands of several slots
/// themselves once they have seen one.
#[tokio::test]
async fn disabling_cluster_mode_reports_a_standalone_server() {
    let world = World::with(Values {
        cluster_enabled: false,
        ..Values::default()
    });
    let mut client = world.client();
    let disabled = "-ERR This instance has cluster support disabled\r\n";
    client.says("CLUSTER NODES\r\n", disabled).await;
    client.says("READONLY\r\n", disabled).await;
    client
        .says("SELECT 16\r\n", "-ERR DB index is out of range\r\n")
        .await;
    for request in ["REPLICAOF NO ONE\r\n", "FAILOVER\r\n"] {
        client.send(request).await;
        let refused = client.line().await;
        let speaks_of_none = refused.starts_with("-ERR ") && !refused.contains("cluster");
        assert!(speaks_of_none, "{refused}");
    }
    let info = client.text("INFO everything\r\n").await;
    assert!(info.contains("redis_mode:standalone\r\n"), "{info}");
    assert!(info.contains("cluster_enabled:0\r\n"), "{info}");
    client.send("HELLO 3\r\n").await;
    client.hears("%7\r\n").await;
    let said = client.lines_until("modules *0 ").await;
    assert!(said.contains("mode $10 standalone "), "{said}");
}

#[tokio::test]
async fn cluster_info_and_myid_work_without_a_leader() {
    let world = World::new();
    world.fake.state().leaderless = true;
    let mut client = world.client();
    let info = client.text("CLUSTER INFO\r\n").await;
    assert!(info.contains("cluster_state:fail\r\n"), "{info}");
    assert_eq!(client.text("CLUSTER MYID\r\n").await.len(), 40);
    // CLUSTER SLOTS waits for a leader.
    client.send("CLUSTER SLOTS\r\n").await;
    tokio::task::yield_now().await;
    world.fake.state().leaderless = false;
    world.fake.0.led.notify_one();
    client.hears("*1\r\n*2\r\n:0\r\n:16383\r\n").await;
}

#[tokio::test]
async fn topology_commands_return_the_nodes_error() {
    let world = World::new();
    let mut client = world.client();
    let refused = "NOCLUSTER No Raft Cluster";
    world.fake.state().refusal = Some(Reply::error(refused));
    for what in ["SLOTS", "SHARDS", "NODES"] {
        client
            .says(&format!("CLUSTER {what}\r\n"), &format!("-{refused}\r\n"))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn wait_uses_the_connections_last_write() {
    let world = World::new();
    let mut client = world.client();
    client
        .says("SET a 1\r\nINCR a\r\nWAIT 2 100\r\n", "+OK\r\n:2\r\n:2\r\n")
        .await;
    let since = Instant::now();
    client.says("WAIT 3 100\r\n", ":2\r\n").await;
    assert_eq!(since.elapsed().as_millis(), 100);
    client
        .says(
            "MULTI\r\nWAIT 3 0\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n*1\r\n:2\r\n",
        )
        .await;
    let patience = Duration::from_millis(100);
    assert_eq!(
        world.fake.state().waits,
        [
            (1, 2, Some(patience)),
            (1, 3, Some(patience)),
            (1, 3, Some(Duration::ZERO))
        ]
    );
}

#[tokio::test]
async fn a_disconnect_ends_a_blocked_wait() {
    let world = World::new();
    let mut client = world.client();
    client.send("WAIT 3 0\r\nPING\r\n").await;
    while world.fake.state().waits.is_empty() {
        tokio::task::yield_now().await;
    }
    drop(client);
    world.until_deserted().await;
}

#[tokio::test]
async fn client_unblock_ends_a_wait() {
    let world = World::new();
    let (mut client, mut operator) = (world.client(), world.client());
    operator.says("CLIENT UNBLOCK 1\r\n", ":0\r\n").await;
    let error = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
    for (how, answer) in [("", ":2\r\n"), (" TIMEOUT", ":2\r\n"), (" ERROR", error)] {
        client.send("WAIT 3 0\r\n").await;
        let mut clients = String::new();
        while !clients.contains("blocked_clients:1\r\n") {
            clients = operator.text("INFO clients\r\n").await;
        }
        let line = operator.text("CLIENT LIST ID 1\r\n").await;
        assert!(line.contains(" flags=b "), "{line}");
        let unblock = format!("CLIENT UNBLOCK 1{how}\r\n");
        operator.says(&unblock, ":1\r\n").await;
        client.hears(answer).await;
        operator.says(&unblock, ":0\r\n").await;
    }
    // A paused client is not blocked, so CLIENT UNBLOCK does not affect it.
    operator
        .says("CLIENT PAUSE 100000 WRITE\r\n", "+OK\r\n")
        .await;
    client.says("GET a\r\nSET a 1\r\n", "$-1\r\n").await;
    operator.says("CLIENT UNBLOCK 1\r\n", ":0\r\n").await;
    operator.says("CLIENT UNPAUSE\r\n", "+OK\r\n").await;
    client.hears("+OK\r\n").await;
}

#[tokio::test]
async fn membership_and_shutdown_reach_the_node() {
    let world = World::new();
    let mut client = world.client();
    client
        .says(
            "JOIN node1 localhost:19001\r\nLEAVE node1\r\n",
            "$26\r\njoin node1 localhost:19001\r\n$11\r\nleave node1\r\n",
        )
        .await;
    client
        .says("PING\r\nSHUTDOWN NOSAVE\r\n", "+PONG\r\n")
        .await;
    while !world.fake.state().stopped {
        tokio::task::yield_now().await;
    }
    // The connection closes with the server.
    drop(world);
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn local_reads_are_not_redirected() {
    let world = World::with(Values {
        read_level: Consistency::Local,
        follower_writes: RedirectMode::Redirect,
        ..Values::default()
    });
    world.follow("other:7000");
    let mut client = world.client();
    client
        .says("GET a\r\nSET a 1\r\n", "$-1\r\n-MOVED 15495 other:7000\r\n")
        .await;
}

#[tokio::test]
async fn a_redirect_capable_client_is_redirected_for_reads_and_writes() {
    let world = World::new();
    world.follow("leader:6379");
    let mut client = world.client();
    client.says("SET a 1\r\n", "+OK\r\n").await;
    client.says("CLIENT CAPA redirect\r\n", "+OK\r\n").await;
    client
        .says(
            "SET a 2\r\nGET a\r\nPING\r\n",
            "-REDIRECT leader:6379\r\n-REDIRECT leader:6379\r\n+PONG\r\n",
        )
        .await;
    client.says("READONLY\r\n", "+OK\r\n").await;
    // A cluster-aware client gets replies with slots.
    client
        .says(
            "GET a\r\nSET a 2\r\n",
            "$1\r\n1\r\n-MOVED 15495 leader:6379\r\n",
        )
        .await;
    client
        .says("RESET\r\nSET a 3\r\n", "+RESET\r\n+OK\r\n")
        .await;
}

#[tokio::test]
async fn an_open_backup_is_owned_by_one_connection() {
    let world = World::new();
    let (mut first, mut second) = (world.client(), world.client());
    first.says("SET a 1\r\n", "+OK\r\n").await;
    first
        .says(
            "BACKUP READ 0\r\n",
            "-ERR this connection has no backup open\r\n",
        )
        .await;
    first.send("BACKUP OPEN\r\n").await;
    first.hears("*2\r\n:1\r\n:").await;
    let bytes: usize = first.line().await.parse().unwrap();
    first.send("BACKUP READ 0\r\n").await;
    first.hears(&format!("${bytes}\r\nKVDSNAP1")).await;
    first.send("BACKUP CLOSE\r\nBACKUP OPEN\r\n").await;
    while first.line().await != "+OK" {}
    first.hears("*2\r\n:1\r\n:").await;
    first.line().await;
    second
        .says(
            "BACKUP OPEN\r\n",
            "-ERR another connection has a backup open; only one can be open at a time\r\n",
        )
        .await;
    first
        .says(&format!("BACKUP READ {bytes}\r\n"), "$0\r\n\r\n")
        .await;
    first.says("RESET\r\n", "+RESET\r\n").await;
    second.send("BACKUP OPEN\r\n").await;
    second.hears("*2\r\n:1\r\n:").await;
    // RESET does not wait for the deletion.
    let (folder, began) = (world.fake.0.folder.path(), Instant::now());
    while std::fs::read_dir(folder).unwrap().count() != 1 {
        assert!(began.elapsed().as_secs() < 20, "the first file stays");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn redirects_have_no_brackets_around_an_ipv6_host() {
    let world = World::new();
    world.follow("[::1]:7000");
    let mut client = world.client();
    client.says("CLIENT CAPA redirect\r\n", "+OK\r\n").await;
    client.says("SET a 1\r\n", "-REDIRECT ::1:7000\r\n").await;
    client.says("ASKING\r\n", "+OK\r\n").await;
    client
        .says("SET a 1\r\n", "-MOVED 15495 ::1:7000\r\n")
        .await;
}

#[test]
fn topology_replies_have_no_brackets_around_an_ipv6_host() {
    use kvd_core::command::session::effect::Cluster;

    use crate::node::{MemberStatus, Role};
    use crate::server::cluster::{replication, reply, role};

    let mut status = Fake::new().status();
    status.members.extend([1, 2].map(|id| MemberStatus {
        id,
        member: Member {
            client_addr: "[::1]:7000".to_owned(),
            raft_addr: "[::1]:17000".to_owned(),
            ..Member::default()
        },
        voter: true,
        leader: id == 1,
        matched: None,
        heard_ms: None,
        connected_ms: None,
        is_down: false,
    }));
    for own_role in [Role::Leader, Role::Follower] {
        status.role = own_role;
        let topology = crate::server::topology::Topology::new(
            status.clone(),
            None,
            &Default::default(),
            false,
        );
        for text in [
            format!("{:?}", reply(&Cluster::Slots, &topology, 0, false)),
            format!("{:?}", reply(&Cluster::Shards, &topology, 0, false)),
            format!("{:?}", reply(&Cluster::Nodes, &topology, 0, false)),
            format!("{:?}", role(&status)),
            format!("{:?}", replication(&status)),
        ] {
            assert!(text.contains("::1") && !text.contains("[::1"), "{text}");
        }
    }
}

#[tokio::test]
async fn maintenance_commands_reach_the_node() {
    let mut client = World::new().client();
    client.says("COMPACT\r\n", "+Compact\r\n").await;
    client.says("RAFT.RESETTIME\r\n", "+ResetTime\r\n").await;
}
