//! MULTI, EXEC and WATCH.

use super::*;

#[tokio::test]
async fn a_transaction_is_one_command_batch() {
    let world = World::new();
    let mut client = world.client();
    client
        .says(
            "MULTI\r\nSET a 1\r\nPING\r\nINCR a\r\nGET a\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*4\r\n+OK\r\n+PONG\r\n:2\r\n$1\r\n2\r\n",
        )
        .await;
    assert_eq!(world.fake.state().groups, [3]);
    // A command that fails when it runs does not undo the others.
    client
        .says(
            "MULTI\r\nSET b x\r\nINCR b\r\nEXEC\r\nGET b\r\n",
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n-ERR value is not an integer or out of \
             range\r\n$1\r\nx\r\n",
        )
        .await;
    client.says("MULTI\r\nEXEC\r\n", "+OK\r\n*0\r\n").await;
}

#[tokio::test]
async fn a_transaction_may_list_keys_beside_its_writes() {
    let mut client = World::new().client();
    client
        .says(
            "MULTI\r\nSET a 1\r\nKEYS *\r\nSCAN 0\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n+OK\r\n*1\r\n$1\r\na\r\n*2\r\n$1\r\n0\r\n\
             *1\r\n$1\r\na\r\n",
        )
        .await;
}

#[tokio::test]
async fn a_queueing_error_aborts_the_transaction() {
    let mut client = World::new().client();
    client
        .says(
            "MULTI\r\nSET a\r\nSET a 1\r\nEXEC\r\nGET a\r\n",
            "+OK\r\n-ERR wrong number of arguments for 'set' command\r\n+QUEUED\r\n-EXECABORT \
             Transaction discarded because of previous errors.\r\n$-1\r\n",
        )
        .await;
    client
        .says(
            "EXEC\r\nDISCARD\r\nMULTI\r\nMULTI\r\nWATCH a\r\nSET a 1\r\nDISCARD\r\nGET a\r\n",
            "-ERR EXEC without MULTI\r\n-ERR DISCARD without MULTI\r\n+OK\r\n-ERR MULTI calls can \
             not be nested\r\n-ERR WATCH inside MULTI is not allowed\r\n+QUEUED\r\n+OK\r\n$-1\r\n",
        )
        .await;
}

#[tokio::test]
async fn a_transaction_fails_when_a_watched_key_has_changed() {
    let world = World::new();
    let (mut first, mut second) = (world.client(), world.client());
    first.says("SET a 1\r\nWATCH a\r\n", "+OK\r\n+OK\r\n").await;
    second.says("SET a 5\r\n", "+OK\r\n").await;
    first
        .says("MULTI\r\nINCR a\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*-1\r\n")
        .await;
    // EXEC clears the watched keys, as UNWATCH does.
    first
        .says(
            "MULTI\r\nINCR a\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n*1\r\n:6\r\n",
        )
        .await;
    first.says("WATCH a\r\nUNWATCH\r\n", "+OK\r\n+OK\r\n").await;
    second.says("SET a 7\r\n", "+OK\r\n").await;
    first
        .says(
            "MULTI\r\nGET a\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n*1\r\n$1\r\n7\r\n",
        )
        .await;
    // Creating and deleting a key counts as a change.
    first.says("WATCH n\r\n", "+OK\r\n").await;
    second.says("SET n 1\r\nDEL n\r\n", "+OK\r\n:1\r\n").await;
    first
        .says("MULTI\r\nSET n 2\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*-1\r\n")
        .await;
    // A read-only transaction fails too.
    first.says("WATCH a\r\n", "+OK\r\n").await;
    second.says("SET a 8\r\n", "+OK\r\n").await;
    first
        .says("MULTI\r\nGET a\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*-1\r\n")
        .await;
}

#[tokio::test]
async fn exec_fails_if_watched_keys_cannot_be_read() {
    let world = World::new();
    let mut client = world.client();
    client
        .says("WATCH a\r\nMULTI\r\nPING\r\n", "+OK\r\n+OK\r\n+QUEUED\r\n")
        .await;
    let down = Reply::error("CLUSTERDOWN The cluster is down");
    world.fake.state().refusal = Some(down);
    client
        .says("EXEC\r\n", "-CLUSTERDOWN The cluster is down\r\n")
        .await;
}

/// Watched keys are stored in the transaction's log entry.
#[tokio::test]
async fn watched_keys_count_against_the_transaction_limit() {
    let world = World::new();
    let mut client = world.client();
    let keys = |n: std::ops::Range<u32>| n.map(|n| format!(" {n:060000}")).collect::<String>();
    let first = format!("WATCH{}\r\n", keys(0..1));
    for n in 0..17 {
        // A key that is watched again counts only once.
        client.says(&first, "+OK\r\n").await;
        let one = format!("WATCH{}\r\n", keys(n..n + 1));
        client.says(&one, "+OK\r\n").await;
    }
    let one = format!("WATCH{}\r\n", keys(17..18));
    let refused = "-ERR watched keys are longer than 1048576 bytes (max-entry-bytes)\r\n";
    client.says(&one, refused).await;
    client
        .says("MULTI\r\nSET a 1\r\n", "+OK\r\n+QUEUED\r\n")
        .await;
    let long = format!("SET b {}\r\n", "x".repeat(50_000));
    client
        .says(&long, "-ERR transaction is too large (max-entry-bytes)\r\n")
        .await;
    client.says("DISCARD\r\n", "+OK\r\n").await;
    // A key above the size limit can never exist, so it does not count.
    let request = format!("*2\r\n$5\r\nWATCH\r\n$70000\r\n{}\r\n", "x".repeat(70_000));
    for _ in 0..20 {
        client.says(&request, "+OK\r\n").await;
    }
    client
        .says(
            "MULTI\r\nSET a 1\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n",
        )
        .await;
}

#[tokio::test]
async fn an_unknown_outcome_of_one_command_does_not_fail_exec() {
    let world = World::new();
    let mut client = world.client();
    let once = format!("ONCE {:032} 1 INCR a\r\n", 0);
    client.send(&format!("MULTI\r\n{once}INCR a\r\n")).await;
    client.hears("+OK\r\n+QUEUED\r\n+QUEUED\r\n").await;
    client.send("EXEC\r\n").await;
    assert_eq!(client.line().await, "*2");
    assert!(client.line().await.starts_with("-UNKNOWN "));
    assert_eq!(client.line().await, ":1");
}

/// If MULTI or DISCARD could be refused, a client would not know whether it is still queueing.
#[tokio::test]
async fn only_exec_can_fail_on_the_state_of_the_cluster() {
    let world = World::new();
    let (mut plain, mut aware) = (world.client(), world.client());
    aware.says("ASKING\r\n", "+OK\r\n").await;
    // First there is no leader. Then another node leads, and a cluster-aware client is redirected.
    let (down, moved) = (
        "-CLUSTERDOWN The cluster is down\r\n",
        "-MOVED 15495 other:7000\r\n",
    );
    for (client, refused) in [(&mut plain, down), (&mut aware, moved)] {
        if refused == down {
            world.fake.state().leaderless = true;
            world.fake.state().refusal = Some(Reply::error("CLUSTERDOWN The cluster is down"));
        } else {
            world.fake.state().refusal = None;
            world.follow("other:7000");
        }
        let queued = "MULTI\r\nSET a 1\r\nGET a\r\n";
        client
            .says(
                &format!("{queued}DISCARD\r\n"),
                "+OK\r\n+QUEUED\r\n+QUEUED\r\n+OK\r\n",
            )
            .await;
        client
            .says(
                &format!("{queued}EXEC\r\n"),
                &format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n{refused}"),
            )
            .await;
        // A failed EXEC still ends the transaction.
        client
            .says("DISCARD\r\n", "-ERR DISCARD without MULTI\r\n")
            .await;
    }
}

impl Client {
    /// Queues `commands` and returns the first line of EXEC's reply.
    async fn exec(&mut self, commands: &[&str]) -> String {
        self.says("MULTI\r\n", "+OK\r\n").await;
        for command in commands {
            self.says(&format!("{command}\r\n"), "+QUEUED\r\n").await;
        }
        self.send("EXEC\r\n").await;
        self.line().await
    }
}

#[tokio::test]
async fn a_full_disk_refuses_a_transaction_with_one_error() {
    let world = World::new();
    let mut client = world.client();
    client.says("SET a 1\r\n", "+OK\r\n").await;
    world.fake.state().full = true;
    for commands in [&["DEL a", "SET b 1"][..], &["SET b 1"]] {
        assert!(client.exec(commands).await.starts_with("-MISCONF "));
    }
    assert_eq!(client.exec(&["DEL a"]).await, "*1");
    client.hears(":1\r\n").await;
}

#[tokio::test]
async fn session_commands_have_no_effect_in_a_failed_transaction() {
    for (data, outcome) in [
        ("SET a 1", "*-1"),
        ("GET a", "*-1"),
        ("PING", "*-1"),
        ("SET a 1", "-MISCONF"),
        ("SET a 1", "-ERR refused"),
        ("GET a", "-ERR refused"),
    ] {
        for (before, queued) in [("ON", "OFF"), ("OFF", "ON"), ("OFF", "ON BCAST")] {
            let world = World::new();
            let (mut client, mut other) = (world.client(), world.client());
            let setup = format!("CLIENT TRACKING {before}\r\nGET cached\r\nWATCH w\r\n");
            client.says(&setup, "+OK\r\n$-1\r\n+OK\r\n").await;
            match outcome {
                "*-1" => other.says("SET w 1\r\n", "+OK\r\n").await,
                "-MISCONF" => world.fake.state().full = true,
                _ => world.fake.state().refusal = Some(Reply::error("ERR refused")),
            }
            other.says("MONITOR\r\n", "+OK\r\n").await;
            let tracked = world.fake.audience().tracking.noted();
            let tracking = format!("CLIENT TRACKING {queued}");
            let commands = [
                &tracking,
                data,
                "CLIENT SETNAME x",
                "HELLO 3",
                "SUBSCRIBE c",
            ];
            assert!(client.exec(&commands).await.starts_with(outcome));
            assert_eq!(world.fake.audience().tracking.noted(), tracked);
            client.says("CLIENT GETNAME\r\n", "$-1\r\n").await;
            assert!(other.line().await.ends_with("\"MULTI\""));
            assert!(other.line().await.ends_with("\"EXEC\""));
        }
    }
}

#[tokio::test]
async fn a_change_that_races_a_transaction_which_starts_tracking_is_invalidated() {
    for tracking in ["CLIENT TRACKING ON", "CLIENT TRACKING ON BCAST PREFIX b"] {
        let world = World::new();
        let mut client = world.client();
        client.send("HELLO 3\r\n").await;
        while client.line().await != "*0" {}
        world.fake.state().racing_writes = vec!["a", "b"];
        assert_eq!(client.exec(&["GET a", tracking, "GET b"]).await, "*3");
        client.hears("_\r\n+OK\r\n_\r\n").await;
        client
            .hears(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nb\r\n")
            .await;
        client.says("PING\r\n", "+PONG\r\n").await;
    }
}
