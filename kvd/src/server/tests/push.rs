//! Pub/Sub and client tracking.

use bytes::Bytes;

use super::*;
use crate::push::INBOX_BYTES_MAX;

impl World {
    fn publish(&self, channel: &'static str, payload: impl Into<Bytes>) -> usize {
        self.fake.publish(Message {
            shard: false,
            channel: Bytes::from_static(channel.as_bytes()),
            payload: payload.into(),
        })
    }
}

#[tokio::test]
async fn a_subscriber_receives_messages_until_it_unsubscribes() {
    let world = World::new();
    let mut client = world.client();
    client
        .says(
            "SUBSCRIBE a b\r\nPING\r\nGET a\r\n",
            "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n\
             *2\r\n$4\r\npong\r\n$0\r\n\r\n-ERR Can't execute 'get': only (P|S)SUBSCRIBE / \
             (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context\r\n",
        )
        .await;
    let mut other = world.client();
    other.says("PUBLISH a hello\r\n", ":1\r\n").await;
    client
        .hears("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$5\r\nhello\r\n")
        .await;
    let list = other.text("CLIENT LIST TYPE pubsub\r\n").await;
    assert!(
        list.contains(" flags=P ") && list.contains(" sub=2 psub=0 "),
        "{list}"
    );
    assert_eq!(list.lines().count(), 1);
    client
        .says(
            "UNSUBSCRIBE\r\nGET a\r\n",
            "*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$11\r\nunsubscribe\r\n$1\r\nb\r\n\
             :0\r\n$-1\r\n",
        )
        .await;
    other.says("PUBLISH a hello\r\n", ":0\r\n").await;
}

#[tokio::test]
async fn a_disconnect_removes_the_clients_subscriptions() {
    let world = World::new();
    let mut client = world.client();
    client
        .says(
            "PSUBSCRIBE n*\r\n",
            "*3\r\n$10\r\npsubscribe\r\n$2\r\nn*\r\n:1\r\n",
        )
        .await;
    assert_eq!(world.publish("news", "x"), 1);
    drop(client);
    world.until_deserted().await;
    assert_eq!(world.publish("news", "x"), 0);
}

#[tokio::test]
async fn resp3_messages_interleave_with_replies() {
    let world = World::new();
    let mut client = world.client();
    client.send("HELLO 3\r\n").await;
    while client.line().await != "*0" {}
    client
        .says(
            "SUBSCRIBE a\r\nSET k v\r\n",
            ">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n+OK\r\n",
        )
        .await;
    world.publish("a", "one");
    client
        .hears(">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$3\r\none\r\n")
        .await;
    client.says("GET k\r\n", "$1\r\nv\r\n").await;
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_does_not_keep_up_is_closed() {
    let world = World::new();
    let mut client = world.client();
    client
        .says(
            "SUBSCRIBE a\r\n",
            "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n",
        )
        .await;
    let long = Bytes::from(vec![b'x'; 1 << 20]);
    let sent = 3 * INBOX_BYTES_MAX / long.len();
    for _ in 0..sent {
        world.publish("a", long.clone());
        tokio::task::yield_now().await;
    }
    let heard = client.rest().await;
    assert!(heard.len() < sent * long.len());
}

/// A subscriber of `a` that reads nothing more, under this limit.
async fn paused_subscriber(world: &World, limit: &str) -> Client {
    let mut client = world.client();
    let set = |value: &str| format!("CONFIG SET client-output-buffer-limit \"{value}\"\r\n");
    client.says(&set(limit), "+OK\r\n").await;
    client.says(&set("normal 0 0 0"), "+OK\r\n").await;
    let confirmed = "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n";
    client.says("SUBSCRIBE a\r\n", confirmed).await;
    client
}

/// Publishes messages of 1 MiB, and lets `seconds` pass.
async fn publish_mib(world: &World, count: usize, seconds: u64) {
    let long = Bytes::from(vec![b'x'; 1 << 20]);
    for _ in 0..count {
        world.publish("a", long.clone());
        tokio::task::yield_now().await;
    }
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn a_raised_output_limit_keeps_a_paused_subscriber() {
    for limit in ["pubsub 512mb 256mb 180", "pubsub 0 0 0"] {
        let world = World::new();
        let mut client = paused_subscriber(&world, limit).await;
        publish_mib(&world, 60, 170).await;
        let mut payload = vec![0; (1 << 20) + 2];
        for _ in 0..60 {
            client
                .hears("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1048576\r\n")
                .await;
            client.0.read_exact(&mut payload).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_is_closed_at_its_hard_limit_and_after_its_soft_one() {
    let world = World::new();
    let _client = paused_subscriber(&world, "pubsub 4mb 0 0").await;
    publish_mib(&world, 4, 1).await;
    assert_eq!(world.server.connected(), 1);
    publish_mib(&world, 4, 1).await;
    assert_eq!(world.server.connected(), 0);

    let _client = paused_subscriber(&world, "pubsub 64mb 2mb 10").await;
    publish_mib(&world, 3, 8).await;
    publish_mib(&world, 1, 3).await;
    assert_eq!(world.server.connected(), 1);
    publish_mib(&world, 1, 1).await;
    assert_eq!(world.server.connected(), 0);
}

#[tokio::test]
async fn a_transaction_may_subscribe_and_publish() {
    let world = World::new();
    let mut client = world.client();
    client
        .says(
            "MULTI\r\nSET k v\r\nPUBLISH a x\r\nSUBSCRIBE a b\r\nGET k\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*5\r\n+OK\r\n:0\r\n\
             *3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n\
             $1\r\nv\r\n",
        )
        .await;
}

#[tokio::test]
async fn tracking_honours_optin_and_optout() {
    let world = World::new();
    let noted = |keys: usize| assert_eq!(world.fake.audience().tracking.noted().keys, keys);
    let mut client = world.client();
    client
        .says("CLIENT TRACKING ON OPTIN\r\nGET a\r\n", "+OK\r\n$-1\r\n")
        .await;
    noted(0);
    client
        .says(
            "CLIENT CACHING YES\r\nGET a\r\nGET b\r\n",
            "+OK\r\n$-1\r\n$-1\r\n",
        )
        .await;
    noted(1);
    client
        .says(
            "CLIENT CACHING YES\r\nMULTI\r\nGET c\r\nGET d\r\nEXEC\r\nGET e\r\n",
            "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$-1\r\n$-1\r\n$-1\r\n",
        )
        .await;
    noted(3);
    client.says("CLIENT TRACKING OFF\r\n", "+OK\r\n").await;
    noted(0);
    // An unknown command also consumes CLIENT CACHING, so the next read is tracked.
    client
        .says(
            "CLIENT TRACKING ON OPTOUT\r\nCLIENT CACHING NO\r\nNOSUCH\r\nGET a\r\n",
            "+OK\r\n+OK\r\n-ERR unknown command 'NOSUCH', with args beginning with: \r\n$-1\r\n",
        )
        .await;
    noted(1);
    client
        .says(
            "CLIENT CACHING NO\r\nGET b\r\nMGET c d\r\n",
            "+OK\r\n$-1\r\n*2\r\n$-1\r\n$-1\r\n",
        )
        .await;
    noted(3);
}

#[tokio::test]
async fn reads_after_client_tracking_in_a_transaction_are_tracked() {
    let world = World::new();
    let mut client = world.client();
    client
        .says(
            "MULTI\r\nCLIENT TRACKING ON OPTIN\r\nGET a\r\nCLIENT CACHING YES\r\nGET b\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*4\r\n+OK\r\n$-1\r\n+OK\r\n$-1\r\n",
        )
        .await;
    assert_eq!(world.fake.audience().tracking.noted().keys, 1);
}

#[tokio::test]
async fn no_message_stays_queued_after_unsubscribing() {
    let world = World::new();
    let mut client = world.client();
    let answers = "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n\
                   :1\r\n:1\r\n*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n+PONG\r\n";
    client
        .says(
            "MULTI\r\nSUBSCRIBE a\r\nPUBLISH a x\r\nUNSUBSCRIBE a\r\nEXEC\r\nPING\r\n",
            answers,
        )
        .await;
    client.send("HELLO 3\r\n").await;
    while client.line().await != "*0" {}
    let answers = answers.replace("*3\r\n$", ">3\r\n$").replace(
        "+PONG\r\n",
        ">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nx\r\n+RESET\r\n+PONG\r\n",
    );
    client
        .says(
            "MULTI\r\nSUBSCRIBE a\r\nPUBLISH a x\r\nUNSUBSCRIBE a\r\nEXEC\r\nRESET\r\nPING\r\n",
            &answers,
        )
        .await;
}
