//! CLIENT, HELLO and the end of a connection.

use super::*;

#[tokio::test]
async fn client_list_describes_each_connection() {
    let world = World::new();
    let (mut first, mut second) = (world.client(), world.client());
    first
        .says(
            "CLIENT SETNAME one\r\nCLIENT SETINFO LIB-NAME lib\r\nCLIENT SETINFO LIB-VER 1.2\r\n\
             CLIENT GETNAME\r\nCLIENT ID\r\n",
            "+OK\r\n+OK\r\n+OK\r\n$3\r\none\r\n:1\r\n",
        )
        .await;
    first
        .says("MULTI\r\nPING\r\nPING\r\n", "+OK\r\n+QUEUED\r\n+QUEUED\r\n")
        .await;
    let list = second.text("CLIENT LIST\r\n").await;
    let lines: Vec<&str> = list.lines().collect();
    assert_eq!(lines.len(), 2, "{list}");
    for field in [
        "id=1 ",
        " addr=127.0.0.1:50000 ",
        " laddr=127.0.0.1:6379 ",
        " name=one ",
        " flags=x ",
        " multi=2 ",
        " resp=2 lib-name=lib lib-ver=1.2",
    ] {
        assert!(lines[0].contains(field), "{field} in {list}");
    }
    assert!(lines[1].contains(" multi=-1 ") && lines[1].contains(" cmd=client|list "));
    assert_eq!(
        second.text("CLIENT LIST ID 1 7\r\n").await.lines().count(),
        1
    );
    assert_eq!(second.text("CLIENT LIST TYPE replica\r\n").await, "");
    first.says("DISCARD\r\n", "+OK\r\n").await;
    assert!(
        second
            .text("CLIENT LIST ID 1\r\n")
            .await
            .contains(" flags=N ")
    );
}

#[tokio::test]
async fn hello_switches_to_resp3() {
    let mut client = World::new().client();
    client.send("HELLO 3 SETNAME me\r\n").await;
    client.hears("%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n").await;
    client.send("GET a\r\n").await;
    let rest = "$7\r\nversion\r\n$6\r\n7.0.15\r\n$5\r\nproto\r\n:3\r\n$2\r\nid\r\n:1\r\n$4\r\nmode\r\n\
                $7\r\ncluster\r\n$4\r\nrole\r\n$6\r\nmaster\r\n$7\r\nmodules\r\n*0\r\n_\r\n";
    client.hears(rest).await;
    client
        .says("HELLO 4\r\n", "-NOPROTO unsupported protocol version\r\n")
        .await;
    client.says("CLIENT GETNAME\r\n", "$2\r\nme\r\n").await;
    client.says("RESET\r\nGET a\r\n", "+RESET\r\n$-1\r\n").await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_is_closed_after_the_timeout() {
    let world = World::new();
    let mut client = world.client();
    client.says("CONFIG SET timeout 5\r\n", "+OK\r\n").await;
    let since = Instant::now();
    assert_eq!(client.rest().await, "");
    assert_eq!(since.elapsed().as_secs(), 5);
}

#[tokio::test]
async fn a_stopping_server_closes_idle_clients() {
    let world = World::new();
    let mut client = world.client();
    client.says("PING\r\n", "+PONG\r\n").await;
    world.server.stop();
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn client_kill_matches_its_filters() {
    let world = World::new();
    let mut first = world.client_from("127.0.0.1:50001");
    let second = world.client_from("127.0.0.1:50002");
    let third = world.client_from("127.0.0.1:50003");
    first
        .says(
            "CLIENT KILL 127.0.0.1:1\r\nCLIENT KILL 127.0.0.1:50002\r\n",
            "-ERR No such client\r\n+OK\r\n",
        )
        .await;
    assert_eq!(second.rest().await, "");
    first
        .says("CLIENT KILL ID 3 ADDR 127.0.0.1:1\r\n", ":0\r\n")
        .await;
    first.says("CLIENT KILL TYPE normal\r\n", ":1\r\n").await;
    assert_eq!(third.rest().await, "");
    // A client kills itself only with SKIPME no, and still gets the reply.
    first.says("CLIENT KILL ID 1\r\n", ":0\r\n").await;
    first.send("CLIENT KILL ID 1 SKIPME no\r\nPING\r\n").await;
    assert_eq!(first.rest().await, ":1\r\n");
}

#[tokio::test]
async fn client_reply_suppresses_replies() {
    let mut client = World::new().client();
    client
        .says(
            "CLIENT REPLY SKIP\r\nPING\r\nECHO a\r\nCLIENT REPLY OFF\r\nPING\r\nSET a 1\r\nNOSUCH\r\n\
             CLIENT REPLY SKIP\r\nPING\r\nPING\r\nCLIENT REPLY ON\r\nGET a\r\n",
            "$1\r\na\r\n+OK\r\n$1\r\n1\r\n",
        )
        .await;
    client
        .says("CLIENT REPLY OFF\r\nPING\r\nRESET\r\n", "+RESET\r\n")
        .await;
}

#[tokio::test]
async fn a_write_pause_blocks_writes_but_not_reads_or_replies() {
    let world = World::new();
    let (mut operator, mut client) = (world.client(), world.client());
    operator
        .says("CLIENT PAUSE 100000 WRITE\r\n", "+OK\r\n")
        .await;
    client
        .says("GET a\r\nSET a 1\r\nGET a\r\n", "$-1\r\n")
        .await;
    let mut other = world.client();
    other.says("MULTI\r\nGET a\r\n", "+OK\r\n+QUEUED\r\n").await;
    other.says("EXEC\r\n", "*1\r\n$-1\r\n").await;
    operator.says("GET a\r\n", "$-1\r\n").await;
    operator.says("CLIENT UNPAUSE\r\n", "+OK\r\n").await;
    client.hears("+OK\r\n$1\r\n1\r\n").await;
    operator.says("CLIENT PAUSE 100000\r\n", "+OK\r\n").await;
    client.send("GET a\r\n").await;
    operator.says("CLIENT UNPAUSE\r\n", "+OK\r\n").await;
    client.hears("$1\r\n1\r\n").await;
}

#[tokio::test]
async fn client_sockets_get_the_configured_keepalive() {
    use rustix::net::sockopt;

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for tcp_keepalive in [Some(Duration::from_secs(300)), None] {
        let world = World::with(Values {
            tcp_keepalive,
            ..Values::default()
        });
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, addr) = listener.accept().unwrap();
        socket.set_nonblocking(true).unwrap();
        let stream = tokio::net::TcpStream::from_std(socket.try_clone().unwrap()).unwrap();
        world.server.acceptor.begin(
            Box::new(stream),
            addr.to_string(),
            &listener::Port::for_clients(""),
        );
        let enabled = sockopt::socket_keepalive(&socket).unwrap();
        let idle = sockopt::tcp_keepidle(&socket).unwrap();
        assert_eq!(enabled.then_some(idle), tcp_keepalive);
    }
}
