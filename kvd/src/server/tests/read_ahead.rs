//! Clients that write much more than the socket buffers hold before they read.

use super::*;

const LIMIT: usize = 200_000;

fn limited() -> World {
    World::with(Values {
        client_query_buffer_limit: LIMIT,
        ..Values::default()
    })
}

/// A request of about 1 kB and its reply.
fn echo() -> (String, String) {
    let text = "x".repeat(1000);
    (format!("ECHO {text}\r\n"), format!("$1000\r\n{text}\r\n"))
}

#[tokio::test(start_paused = true)]
async fn a_half_closed_client_gets_the_replies_to_any_mix_of_commands() {
    let (echo, echoed) = echo();
    let (mut requests, mut replies) = (String::new(), String::new());
    for n in 1..300 {
        requests += &format!("{echo}MULTI\r\nINCR n\r\nEXEC\r\nWAIT 3 5\r\nGET none\r\n");
        replies += &format!("{echoed}+OK\r\n+QUEUED\r\n*1\r\n:{n}\r\n:2\r\n$-1\r\n");
    }
    let mut client = World::new().client();
    client.send(&requests).await;
    client.0.shutdown().await.unwrap();
    assert!(client.rest().await == replies);
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_may_write_while_a_message_blocks_its_socket() {
    let world = World::new();
    let mut client = world.client();
    client.send("SUBSCRIBE c\r\n").await;
    while client.line().await != ":1" {}
    let publish = format!("PUBLISH c {}\r\n", "x".repeat(50_000));
    world.client().says(&publish, ":1\r\n").await;
    client.send(&"PING\r\n".repeat(5000)).await;
    client.0.shutdown().await.unwrap();
    assert_eq!(client.rest().await.matches("pong").count(), 5000);
}

#[tokio::test(start_paused = true)]
async fn past_the_limit_every_executed_command_is_answered_before_the_error() {
    let world = limited();
    let mut client = world.client();
    client.send(&"INCR n\r\n".repeat(LIMIT)).await;
    let rest = client.rest().await;
    let mut lines = rest.lines().rev();
    let error = lines.next().unwrap();
    assert!(error.starts_with("-ERR client query buffer limit of 200000 bytes"));
    let next = format!(":{}\r\n", lines.count() + 1);
    world.client().says("INCR n\r\n", &next).await;
}

#[tokio::test(start_paused = true)]
async fn the_limit_holds_for_blocked_clients_and_single_requests() {
    for first in [
        "WAIT 3 0\r\n",
        "CLIENT PAUSE 100000\r\n",
        "*2\r\n$4\r\nECHO\r\n$300000\r\n",
    ] {
        let mut client = limited().client();
        client.send(first).await;
        client.send(&echo().0.repeat(1000)).await;
        assert!(
            client.rest().await.contains("query buffer limit"),
            "{first}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_unauthenticated_client_has_a_small_limit() {
    let world = World::with_password();
    let mut client = world.client();
    client.send(&echo().0.repeat(2000)).await;
    assert!(client.rest().await.contains("limit of 1048576 bytes"));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_stops_writing_is_closed() {
    let mut client = limited().client();
    let (requests, started) = (echo().0.repeat(100), Instant::now());
    while client.0.write_all(requests.as_bytes()).await.is_ok() {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(started.elapsed() < Duration::from_secs(10));
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_backpressure_instead_of_the_error() {
    let (echo, echoed) = echo();
    let (mut read, mut write) = tokio::io::split(limited().client().0);
    let requests = echo.repeat(1000);
    let receive = async {
        let mut reply = vec![0; echoed.len()];
        for _ in 0..1000 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            read.read_exact(&mut reply).await.unwrap();
            assert!(reply == echoed.as_bytes());
        }
    };
    let (sent, ()) = tokio::join!(write.write_all(requests.as_bytes()), receive);
    sent.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_that_writes_on_after_its_last_request_gets_its_replies() {
    for (last, reply) in [("QUIT\r\n", "+OK"), ("*1\r\n!\r\n", "-ERR Protocol error")] {
        let mut client = World::new().client();
        client
            .send(&format!("{last}{}", echo().0.repeat(100)))
            .await;
        assert!(client.rest().await.starts_with(reply));
    }
}
