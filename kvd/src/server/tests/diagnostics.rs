//! INFO, MONITOR, SLOWLOG and LATENCY.

use super::*;

#[tokio::test]
async fn calls_failures_and_refusals_are_counted_by_command() {
    let mut client = World::new().client();
    client
        .says(
            "SET a x\r\nINCR a\r\nINCR a b\r\nCONFIG GET save\r\n",
            "+OK\r\n-ERR value is not an integer or out of range\r\n-ERR wrong number of arguments \
             for 'incr' command\r\n*2\r\n$4\r\nsave\r\n$0\r\n\r\n",
        )
        .await;
    client
        .says(
            "MULTI\r\nSET b 1\r\nINCR a\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n-ERR value is not an integer or out of \
             range\r\n",
        )
        .await;
    let stats = client.text("INFO commandstats\r\n").await;
    let counts = |name: &str| {
        let start = format!("cmdstat_{name}:");
        let line = stats
            .lines()
            .find_map(|line| line.strip_prefix(&start))
            .unwrap();
        let count = |field: &str| {
            let mut fields = line.split(',').filter_map(|pair| pair.split_once('='));
            fields
                .find(|(name, _)| *name == field)
                .unwrap()
                .1
                .to_owned()
        };
        ["calls", "rejected_calls", "failed_calls"]
            .map(count)
            .join(" ")
    };
    assert_eq!(counts("set"), "2 0 0");
    assert_eq!(counts("incr"), "2 1 2");
    assert_eq!(counts("exec"), "1 0 0");
    assert_eq!(counts("config|get"), "1 0 0");
    client.says("CONFIG RESETSTAT\r\n", "+OK\r\n").await;
    let stats = client.text("INFO commandstats errorstats\r\n").await;
    assert!(
        !stats.contains("cmdstat_set") && !stats.contains("errorstat"),
        "{stats}"
    );
}

#[tokio::test]
async fn each_key_that_a_read_looks_up_is_a_hit_or_a_miss() {
    for fast in [false, true] {
        let world = World::new();
        world.fake.state().fast = fast;
        let mut client = world.client();
        let mut counts = async |requests: &str, answers: &str| {
            client.says(requests, answers).await;
            let stats = client.text("INFO stats\r\n").await;
            client.says("CONFIG RESETSTAT\r\n", "+OK\r\n").await;
            let count = |name: &str| {
                let found = stats.lines().find_map(|line| line.strip_prefix(name));
                found.unwrap().parse::<u64>().unwrap()
            };
            (count("keyspace_hits:"), count("keyspace_misses:"))
        };
        let set = "SET a 1\r\nSET brief 1 PX 100\r\n";
        assert_eq!(counts(set, "+OK\r\n+OK\r\n").await, (0, 0));
        let values = "*3\r\n$1\r\n1\r\n$-1\r\n$1\r\n1\r\n";
        assert_eq!(counts("MGET a b a\r\n", values).await, (2, 1));
        let reads = "GET a\r\nGET b\r\nEXISTS a b\r\nTTL b\r\nSTRLEN a\r\n";
        let answers = "$1\r\n1\r\n$-1\r\n:1\r\n:-2\r\n:1\r\n";
        assert_eq!(counts(reads, answers).await, (3, 3));
        // WATCH's own lookups do not count.
        let watched = "WATCH a\r\nMULTI\r\nGET a\r\nEXEC\r\n";
        let answers = "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n$1\r\n1\r\n";
        assert_eq!(counts(watched, answers).await, (1, 0));
        assert_eq!(counts("KEYS a*\r\n", "*1\r\n$1\r\na\r\n").await, (0, 0));
        // An expired key is looked up again after a tick.
        world.fake.state().clock_ms = 100;
        assert_eq!(counts("GET brief\r\n", "$-1\r\n").await, (0, 1));
    }
}

#[tokio::test]
async fn info_reports_a_full_disk_and_expired_keys() {
    let world = World::new();
    let mut client = world.client();
    let info = client.text("INFO\r\n").await;
    for line in ["aof_last_write_status:ok", "expired_keys:0"] {
        assert!(info.lines().any(|shown| shown == line), "{line}: {info}");
    }
    world.fake.state().full = true;
    world.fake.state().expired = 5;
    let info = client.text("INFO persistence stats\r\n").await;
    for line in ["aof_last_write_status:err", "expired_keys:5"] {
        assert!(info.lines().any(|shown| shown == line), "{line}: {info}");
    }
    client.says("CONFIG RESETSTAT\r\n", "+OK\r\n").await;
    world.fake.state().expired = 7;
    let info = client.text("INFO stats\r\n").await;
    assert!(info.contains("\r\nexpired_keys:2\r\n"), "{info}");
}

#[tokio::test]
async fn monitor_shows_other_clients_commands_without_passwords() {
    let world = World::new();
    let mut monitor = world.client_from("127.0.0.1:50001");
    monitor.says("MONITOR\r\n", "+OK\r\n").await;
    let mut client = world.client();
    client.says("SET a \"x y\"\r\n", "+OK\r\n").await;
    client
        .send("AUTH secret\r\nHELLO 2 AUTH default secret\r\nCONFIG GET save\r\n")
        .await;
    client
        .send("MULTI\r\nGET a\r\nDISCARD\r\nMULTI\r\nGET b\r\nEXEC\r\n")
        .await;
    for request in [
        r#""SET" "a" "x y""#,
        r#""MULTI""#,
        r#""DISCARD""#,
        r#""MULTI""#,
        r#""GET" "b""#,
        r#""EXEC""#,
    ] {
        let line = monitor.line().await;
        let (time, rest) = line.split_once(' ').unwrap();
        assert!(time.starts_with('+') && time.contains('.'), "{line}");
        assert_eq!(rest, format!("[0 127.0.0.1:50000] {request}"));
    }
    // It is still a client: RESET makes it an ordinary one.
    monitor.says("RESET\r\n", "+RESET\r\n").await;
    assert!(!world.server.shared.host.audience().monitors().any());
    monitor.says("PING\r\n", "+PONG\r\n").await;
}

#[tokio::test]
async fn the_slow_log_has_no_passwords() {
    let world = World::new();
    let mut client = world.client();
    client
        .send(
            "CONFIG SET slowlog-log-slower-than 0 requirepass secret\r\nAUTH secret\r\nHELLO 2 AUTH \
             default secret SETNAME me\r\nSLOWLOG GET\r\nECHO end\r\n",
        )
        .await;
    let said = client.lines_until("end ").await;
    assert!(!said.contains("secret"), "{said}");
    for shown in [
        "requirepass $10 (redacted)",
        "AUTH $10 (redacted)",
        "AUTH $10 (redacted) $10 (redacted) $7 SETNAME",
    ] {
        assert!(said.contains(shown), "{shown}: {said}");
    }
}

// The clock is paused, so only the command that sleeps is slow.
#[tokio::test(start_paused = true)]
async fn slow_commands_and_spikes_are_remembered() {
    let world = World::new();
    let mut client = world.client();
    client
        .says("CLIENT SETNAME me\r\nSLOWLOG LEN\r\n", "+OK\r\n:0\r\n")
        .await;
    client
        .says(
            "CONFIG SET slowlog-log-slower-than 20000 latency-monitor-threshold 20\r\n",
            "+OK\r\n",
        )
        .await;
    client
        .says("GET a\r\nDEBUG SLEEP 0.03\r\n", "$-1\r\n+OK\r\n")
        .await;
    client.says("SLOWLOG LEN\r\n", ":1\r\n").await;
    client.send("SLOWLOG GET\r\n").await;
    assert_eq!(client.line().await, "*1");
    assert_eq!(client.line().await, "*6");
    assert_eq!(client.line().await, ":0");
    let at_s: u64 = client.line().await[1..].parse().unwrap();
    assert!(at_s > 1_700_000_000);
    let took_us: u64 = client.line().await[1..].parse().unwrap();
    assert!((30_000..=31_000).contains(&took_us), "{took_us}");
    client
        .hears("*3\r\n$5\r\nDEBUG\r\n$5\r\nSLEEP\r\n$4\r\n0.03\r\n$15\r\n127.0.0.1:50000\r\n$2\r\nme\r\n")
        .await;
    client
        .says("SLOWLOG RESET\r\nSLOWLOG LEN\r\n", "+OK\r\n:0\r\n")
        .await;
    client.send("LATENCY LATEST\r\n").await;
    client.hears("*1\r\n*4\r\n$7\r\ncommand\r\n").await;
    for _ in 0..3 {
        client.line().await;
    }
    client
        .says("LATENCY RESET\r\nLATENCY LATEST\r\n", ":1\r\n*0\r\n")
        .await;
    client.send("LATENCY HISTOGRAM get\r\n").await;
    client
        .hears("*2\r\n$3\r\nget\r\n*4\r\n$5\r\ncalls\r\n:1\r\n$14\r\nhistogram_usec\r\n*2\r\n")
        .await;
    client.line().await;
    client.hears(":1\r\n").await;
    client
        .says("CONFIG SET slowlog-log-slower-than -1\r\n", "+OK\r\n")
        .await;
    client
        .says("DEBUG SLEEP 0.03\r\nSLOWLOG LEN\r\n", "+OK\r\n:0\r\n")
        .await;
}
