//! Parsing, batching and the order of replies.

use super::*;

#[tokio::test]
async fn a_pipeline_is_answered_in_its_order() {
    let world = World::new();
    let answers = "+PONG\r\n+OK\r\n$1\r\n1\r\n-ERR unknown command 'NOSUCH', with args beginning \
                   with: \r\n:2\r\n$1\r\n2\r\n$-1\r\n";
    let mut client = world.client();
    client
        .says(
            "PING\r\nSET a 1\r\nGET a\r\nNOSUCH\r\nINCR a\r\nGET a\r\nGET b\r\n",
            answers,
        )
        .await;
    // Reads between writes go into the same batch.
    assert_eq!(world.fake.state().groups, [5]);
    client
        .says(
            "GET a\r\nPING\r\nGET a\r\n",
            "$1\r\n2\r\n+PONG\r\n$1\r\n2\r\n",
        )
        .await;
    assert_eq!(world.fake.state().groups, [5]);
}

#[tokio::test]
async fn randomkey_does_not_split_a_batch_of_writes() {
    let world = World::new();
    let (requests, answers) = ("SET a 1\r\nRANDOMKEY\r\n", "+OK\r\n$1\r\na\r\n");
    let mut client = world.client();
    client.says(&requests.repeat(2), &answers.repeat(2)).await;
    assert_eq!(world.fake.state().groups, [4]);
}

#[tokio::test]
async fn a_hundred_thousand_commands_of_one_pipeline_are_answered() {
    let answers = talk(&b"INCR n\r\n".repeat(100_000)).await;
    assert!(answers.ends_with(":100000\r\n"));
    assert_eq!(answers.lines().count(), 100_000);
}

#[tokio::test]
async fn fragmented_requests_are_reassembled() {
    let mut client = World::new().client();
    for piece in [
        "*3\r\n$3\r\nSE",
        "T\r\n$1\r\na\r",
        "\n$5\r\nhel",
        "lo\r\n*1\r\n$4",
    ] {
        client.send(piece).await;
        tokio::task::yield_now().await;
    }
    client.says("\r\nPING\r\n", "+OK\r\n+PONG\r\n").await;
}

#[tokio::test]
async fn a_full_disk_refuses_only_the_growing_commands_of_a_pipeline() {
    let world = World::new();
    let mut client = world.client();
    client.says("SET a 1\r\n", "+OK\r\n").await;
    world.fake.state().full = true;
    client
        .says("GET a\r\nDEL a\r\nSET a 2\r\n", "$1\r\n1\r\n:1\r\n-MISCONF")
        .await;
}

#[tokio::test]
async fn a_refusal_is_the_reply_to_every_command_of_a_batch() {
    let world = World::new();
    let mut client = world.client();
    let down = "CLUSTERDOWN The cluster is down";
    world.fake.state().refusal = Some(Reply::error(down));
    client
        .says(
            "SET a 1\r\nPING\r\nINCR a\r\n",
            &format!("-{down}\r\n+PONG\r\n-{down}\r\n"),
        )
        .await;
    client
        .says("GET a\r\nGET b\r\n", &format!("-{down}\r\n-{down}\r\n"))
        .await;
    client
        .says(
            "MULTI\r\nSET a 1\r\nEXEC\r\nMULTI\r\nGET a\r\nEXEC\r\n",
            &format!("+OK\r\n+QUEUED\r\n-{down}\r\n+OK\r\n+QUEUED\r\n-{down}\r\n"),
        )
        .await;
    world.fake.state().refusal = None;
    let stats = client.text("INFO commandstats\r\n").await;
    let incr = stats.lines().find(|line| line.starts_with("cmdstat_incr:"));
    assert!(incr.unwrap().contains("calls=1,"), "{stats}");
    assert!(incr.unwrap().ends_with("failed_calls=1"), "{stats}");
}

#[tokio::test]
async fn commands_after_quit_are_ignored() {
    let mut client = World::new().client();
    client.send("SET a 1\r\nQUIT\r\nSET a 2\r\n").await;
    assert_eq!(client.rest().await, "+OK\r\n+OK\r\n");
}

#[tokio::test]
async fn a_protocol_error_follows_the_earlier_replies() {
    let mut client = World::new().client();
    client.send("SET a 1\r\n*1\r\n!3\r\nGET\r\nPING\r\n").await;
    assert_eq!(
        client.rest().await,
        "+OK\r\n-ERR Protocol error: expected '$', got '!'\r\n"
    );
}

#[tokio::test]
async fn a_client_that_speaks_http_is_closed_without_an_answer() {
    let mut client = World::new().client();
    client.send("POST / HTTP/1.1\r\n").await;
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn command_info_of_an_unknown_command_is_null() {
    let mut client = World::new().client();
    client
        .says("COMMAND INFO nosuch\r\n", "*1\r\n$-1\r\n")
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_reads_is_closed() {
    let world = World::new();
    let mut client = world.client();
    let value = "x".repeat(100_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100000\r\n{value}\r\n");
    client.says(&set, "+OK\r\n").await;
    client.send("GET a\r\nGET a\r\n").await;
    world.until_deserted().await;
}

#[tokio::test]
async fn a_write_is_proposed_again_after_a_move_or_a_change_of_its_user() {
    let world = World::new();
    let mut client = world.client();
    let misplaced = Ok(kvd_core::command::slots::misplaced());
    let user_changed = Err(crate::outcome::user_changed());
    for (requests, replies) in [
        ("INCR a\r\n", ":1\r\n"),
        (
            "MULTI\r\nINCR a\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n*1\r\n:2\r\n",
        ),
    ] {
        world.fake.state().answers = [misplaced.clone(), user_changed.clone()].into();
        client.says(requests, replies).await;
        assert!(world.fake.state().answers.is_empty());
    }
}

#[tokio::test]
async fn the_reads_of_a_batch_share_a_barrier_and_the_next_batch_has_its_own() {
    let world = World::new();
    let mut client = world.client();
    let requests = "MULTI\r\nGET a\r\nEXEC\r\nPUBLISH c m\r\nKEYS *\r\n".repeat(5);
    let replies = "+OK\r\n+QUEUED\r\n*1\r\n$-1\r\n:0\r\n*0\r\n".repeat(5);
    for batches in 1..=2 {
        client.says(&requests, &replies).await;
        assert_eq!(world.fake.state().barriers, batches);
    }
}
