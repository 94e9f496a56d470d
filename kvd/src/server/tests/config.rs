//! CONFIG GET and SET.

use super::*;

#[tokio::test]
async fn immutable_settings_can_be_read_but_not_set() {
    let world = World::with(Values {
        addr: "[::1]:7000".to_owned(),
        directory: "/data".into(),
        ..Values::default()
    });
    let mut client = world.client();
    for (name, value) in [
        ("databases", "16"),
        ("bind", "::1"),
        ("dir", "/data"),
        ("enable-debug-command", "local"),
        ("port", "7000"),
        ("tcp-backlog", "511"),
    ] {
        let told = format!(
            "*2\r\n${}\r\n{name}\r\n${}\r\n{value}\r\n",
            name.len(),
            value.len()
        );
        client.says(&format!("CONFIG GET {name}\r\n"), &told).await;
        let refused = format!(
            "-ERR CONFIG SET failed (possibly related to argument '{name}') - can't set immutable \
             config\r\n"
        );
        client
            .says(&format!("CONFIG SET {name} other\r\n"), &refused)
            .await;
    }
}

#[tokio::test]
async fn config_set_checks_all_names_before_any_value() {
    let world = World::new();
    let mut client = world.client();
    for (request, refused) in [
        (
            "timeout x nosuch 1",
            "ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'",
        ),
        (
            "timeout x timeout 1",
            "ERR CONFIG SET failed (possibly related to argument 'timeout') - duplicate parameter",
        ),
    ] {
        let (request, refused) = (
            format!("CONFIG SET {request}\r\n"),
            format!("-{refused}\r\n"),
        );
        client.says(&request, &refused).await;
    }
}

/// If the engine refuses an option, the other settings in that command do not change.
#[tokio::test]
async fn config_set_passes_backend_options_to_the_engine() {
    let world = World::new();
    let mut client = world.client();
    client
        .says("CONFIG SET timeout 6 backend-opt size=1\r\n", "+OK\r\n")
        .await;
    let refused = "-ERR CONFIG SET failed (possibly related to argument 'backend-opt') - option \
                   'size=2' is not known here\r\n";
    client
        .says("CONFIG SET timeout 5 backend-opt size=2\r\n", refused)
        .await;
    let timeout = "*2\r\n$7\r\ntimeout\r\n$1\r\n6\r\n";
    client.says("CONFIG GET timeout\r\n", timeout).await;
    let written = "*2\r\n$7\r\nTimeOut\r\n$1\r\n6\r\n";
    client.says("CONFIG GET TimeOut\r\n", written).await;
}

#[tokio::test]
async fn config_set_accepts_what_a_file_would() {
    let world = World::new();
    let mut client = world.client();
    for (name, value, shown) in [
        ("hz", "50", Some("50")),
        ("replica-priority", "0", Some("0")),
        ("repl-timeout", "7", Some("7")),
        ("save", "\"900 1\"", Some("")),
        ("appendfsync", "everysec", Some("always")),
        ("appendonly", "no", Some("yes")),
        ("maxmemory-policy", "allkeys-lru", Some("noeviction")),
        ("masterauth", "secret", None),
    ] {
        client
            .says(&format!("CONFIG SET {name} {value}\r\n"), "+OK\r\n")
            .await;
        let told = shown.map_or("*0\r\n".to_owned(), |shown| {
            format!(
                "*2\r\n${}\r\n{name}\r\n${}\r\n{shown}\r\n",
                name.len(),
                shown.len()
            )
        });
        client.says(&format!("CONFIG GET {name}\r\n"), &told).await;
    }
    for (pair, cause) in [
        ("hz often", "integer"),
        ("save 60", "pairs"),
        ("appendfsync sometimes", "everysec"),
        ("min-replicas-to-write 1", "majority"),
        ("dbfilename a.rdb", "kvd export"),
        ("daemonize yes", "immutable"),
        ("maxmemory 1gb", "would evict"),
    ] {
        client.send(&format!("CONFIG SET {pair}\r\n")).await;
        let line = client.line().await;
        assert!(line.starts_with("-ERR") && line.contains(cause), "{line}");
    }
    let both = "CONFIG SET maxmemory 1gb maxmemory-policy noeviction\r\n";
    client.says(both, "+OK\r\n").await;
}
