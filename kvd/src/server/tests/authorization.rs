//! Passwords, protected mode and the client limit.

use super::*;

#[tokio::test]
async fn clearing_requirepass_admits_connected_clients() {
    let world = World::with_password();
    let (mut first, mut second) = (world.client(), world.client());
    first
        .says("PING\r\n", "-NOAUTH Authentication required.\r\n")
        .await;
    second
        .says(
            "AUTH secret\r\nCONFIG SET requirepass \"\"\r\n",
            "+OK\r\n+OK\r\n",
        )
        .await;
    first.says("PING\r\n", "+PONG\r\n").await;
}

#[tokio::test]
async fn commands_are_refused_before_auth() {
    let world = World::with_password();
    let mut client = world.client();
    client
        .says(
            "GET a\r\nMULTI\r\nAUTH wrong\r\nAUTH secret\r\nGET a\r\n",
            "-NOAUTH Authentication required.\r\n-NOAUTH Authentication required.\r\n-WRONGPASS \
             invalid username-password pair or user is disabled.\r\n+OK\r\n$-1\r\n",
        )
        .await;
    client
        .says(
            "RESET\r\nPING\r\nAUTH default secret\r\nPING\r\n",
            "+RESET\r\n-NOAUTH Authentication required.\r\n+OK\r\n+PONG\r\n",
        )
        .await;
    // The checks that Redis makes before authentication, and its replies to unauthenticated
    // clients.
    client
        .says(
            "RESET\r\nGET\r\nNOSUCH\r\nEXEC\r\nHELLO 3\r\n",
            "+RESET\r\n-ERR wrong number of arguments for 'get' command\r\n-ERR unknown command \
             'NOSUCH', with args beginning with: \r\n-EXECABORT Transaction discarded because of: \
             NOAUTH Authentication required.\r\n-NOAUTH HELLO must be called with the client \
             already authenticated, otherwise the HELLO AUTH <user> <pass> option can be used to \
             authenticate the client and select the RESP protocol version at the same time\r\n",
        )
        .await;
    // QUIT is served to anyone.
    let mut client = world.client();
    client.send("QUIT\r\n").await;
    assert_eq!(client.rest().await, "+OK\r\n");
}

#[tokio::test]
async fn connections_beyond_maxclients_are_refused() {
    let world = World::with(Values {
        maxclients: 1,
        ..Values::default()
    });
    let mut first = world.client();
    let refused = world.client();
    assert_eq!(
        refused.rest().await,
        "-ERR max number of clients reached\r\n"
    );
    first.says("PING\r\n", "+PONG\r\n").await;
    let stats = first.text("INFO stats\r\n").await;
    assert!(stats.contains("rejected_connections:1\r\n"), "{stats}");
    first.send("QUIT\r\n").await;
    first.rest().await;
    world.until_deserted().await;
    world.client().says("PING\r\n", "+PONG\r\n").await;
}

#[tokio::test]
async fn protected_mode_refuses_remote_clients() {
    let world = World::new();
    let answer = world.client_from("192.0.2.7:4000").rest().await;
    assert!(answer.starts_with("-DENIED Redis is running in protected mode"));
    let mut local = world.client_from("[::ffff:127.0.0.1]:4000");
    local
        .says("CONFIG SET protected-mode no\r\n", "+OK\r\n")
        .await;
    let mut remote = world.client_from("192.0.2.7:4000");
    remote.says("PING\r\n", "+PONG\r\n").await;
}

#[tokio::test]
async fn enable_debug_command_controls_access_to_debug() {
    for (debug_command, local, remote) in [
        (DebugCommand::No, false, false),
        (DebugCommand::Local, true, false),
        (DebugCommand::Yes, true, true),
    ] {
        let world = World::with(Values {
            enable_debug_command: debug_command,
            protected_mode: false,
            ..Values::default()
        });
        for (addr, allowed) in [("127.0.0.1:4000", local), ("192.0.2.7:4000", remote)] {
            let mut client = world.client_from(addr);
            client.send("DEBUG SLEEP 0\r\n").await;
            let answer = client.line().await;
            let refused = answer.starts_with("-ERR DEBUG command not allowed.");
            assert_eq!((answer == "+OK", refused), (allowed, !allowed), "{answer}");
        }
    }
}

#[tokio::test]
async fn protected_mode_follows_the_stored_default_user() {
    let world = World::new();
    let store = |users: &'static str| {
        world
            .server
            .shared
            .logins
            .access
            .install(users.into())
            .unwrap()
    };
    store("1\ndefault\t1\toff\tnopass");
    let mut remote = world.client_from("192.0.2.7:4000");
    remote
        .says("PING\r\n", "-NOAUTH Authentication required.\r\n")
        .await;
    store("2\ndefault\t1\ton\tnopass");
    let answer = world.client_from("192.0.2.7:4000").rest().await;
    assert!(answer.starts_with("-DENIED"));
}
