//! Clients that come during the import. A hung disk holds it for as long as a test needs.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvd::exit;
use kvd_tests::{Client, assert_says, free_port, http, request, shared, text, tls, until};
use rustix::process::{Pid, Signal, kill_process};

use super::{Container, Image, choice, install, run_redis};
use crate::delays;
use crate::dialogue::{Dialogue as _, shown};

/// A container whose import cannot end.
struct Importing {
    container: Container,
    armed: PathBuf,
}

impl Importing {
    fn start(image: &Image, volume: &Path, variables: &[&str], args: &[&str]) -> Self {
        let library = image.new_path();
        install(&crate::preload::preload("slow_io"), &library);
        let armed = image.new_path();
        let engine = "import-partial/groups/0/engine";
        delays::arm(&armed, "sync", Duration::from_secs(600), engine);
        let preload = format!("LD_PRELOAD={}", library.display());
        let arming = format!("KVD_SLOW_ARMED={}", armed.display());
        let container = image.start(volume, &[&[&*preload, &arming], variables].concat(), args);
        until("the import runs, and the port is open", || {
            volume.join("import-partial").exists() && Client::connect(&container.addr()).is_ok()
        });
        Importing { container, armed }
    }

    fn finish(self) -> Container {
        fs::remove_file(self.armed).unwrap();
        self.container.serving()
    }
}

fn volume_with_dump(image: &Image) -> PathBuf {
    let volume = image.volume();
    let commands = ["SET a 0", "SELECT 3", "SET a 3", "SAVE"];
    run_redis("redis-server", &volume, &[], &commands);
    volume
}

#[test]
fn every_port_says_loading_during_the_import_and_no_command_is_held() {
    let (_shared, image) = (shared(), Image::new());
    let volume = volume_with_dump(&image);
    let certificate = tls::authority().server();
    fs::write(volume.join("cert.pem"), certificate.cert + &certificate.key).unwrap();
    let (http_port, tls_addr) = (free_port(), format!("127.0.0.1:{}", free_port()));
    let (http_addr, socket) = (format!("127.0.0.1:{http_port}"), volume.join("socket"));
    let args = [
        ["--http-addr", &http_addr],
        ["--tls-addr", &tls_addr],
        ["--tls-cert-file", "cert.pem"],
        ["--tls-auth-clients", "no"],
        ["--unixsocket", text(&socket)],
    ];
    let importing = Importing::start(&image, &volume, &[], args.as_flattened());
    let secure = Client::connect(&format!("rediss://{tls_addr}")).unwrap();
    let mut clients = [importing.container.client(), secure];
    for client in &mut clients {
        client.asks("PING; GET a; INCR a", "-LOADING; -LOADING; -LOADING");
        client.asks(
            "EVAL x 0; BLPOP q 0; DBSIZE",
            "-LOADING; -LOADING; -LOADING",
        );
        client.asks("ECHO x; GET; NOSUCH", "x; -ERR; -ERR");
        let large = client.call(&["SET", "a", &"x".repeat(3 << 20)]);
        assert_eq!(shown(&large), "-LOADING");
        assert_says(&shown(&client.run("INFO")), &["loading:1", "redis_version"]);
    }
    // More than the sockets' buffers hold, in both directions.
    let count = 300_000;
    let pipeline = request(&["SET", "a", "a value of some length"]).repeat(count);
    clients[0].send_raw(&pipeline).unwrap();
    (0..count).for_each(|_| clients[0].hears("-LOADING"));

    let mut local = UnixStream::connect(&socket).unwrap();
    local.write_all(b"GET a\r\nQUIT\r\n").unwrap();
    let mut replies = String::new();
    local.read_to_string(&mut replies).unwrap();
    assert_eq!(
        replies,
        "-LOADING Redis is loading the dataset in memory\r\n+OK\r\n"
    );
    assert_eq!(http::get(http_port, "/readyz").status, 503);
    assert_eq!(http::get(http_port, "/livez").status, 200);

    let _container = importing.finish();
    for client in &mut clients {
        client.asks("PING; GET a", "PONG; 0");
        assert_says(&shown(&client.run("INFO persistence")), &["loading:0"]);
    }
    assert_eq!(http::get(http_port, "/readyz").status, 200);
    assert!(UnixStream::connect(&socket).is_ok());
}

#[test]
fn a_connection_keeps_what_it_has_set_up_during_the_import() {
    let (_shared, image) = (shared(), Image::new());
    let volume = volume_with_dump(&image);
    let args = "--requirepass pw --user app on >x ~* +get +multi +exec";
    let importing = Importing::start(&image, &volume, &[], &kvd_tests::words(args));
    let [mut stranger, mut library, mut app, mut writer, mut watcher] =
        [(); 5].map(|()| importing.container.client());
    stranger.asks("PING; INFO; HELLO 3", "-NOAUTH; -NOAUTH; -NOAUTH");
    stranger.asks("AUTH wrong; GET a", "-WRONGPASS; -NOAUTH");
    assert!(!library.run("HELLO 3 AUTH default pw").is_error());
    library.asks("CLIENT SETNAME me; CLIENT SETINFO lib-name it", "OK; OK");
    library.asks("SELECT 3; SELECT 16; GET a", "OK; -ERR; -LOADING");
    app.asks("AUTH app x; SELECT 3; GET a", "OK; -NOPERM; -LOADING");
    app.asks("MULTI; GET a; EXEC", "OK; -LOADING; -EXECABORT");
    app.send_raw(b"*2\r\n$3\r\nGET\r\n").unwrap();
    writer.asks("AUTH pw; MULTI; INCR a", "OK; OK; -LOADING");
    watcher.asks("AUTH pw; WATCH a", "OK; -LOADING");

    let _container = importing.finish();
    stranger.asks("GET a", "-NOAUTH");
    library.asks("GET a", "3");
    let info = format!("{:?}", library.run("CLIENT INFO"));
    assert_says(&info, &["name=me", "db=3", "resp=3", "lib-name=it"]);
    app.send_raw(b"$1\r\na\r\n").unwrap();
    app.hears("0");
    app.asks("SET a 1", "-NOPERM");
    writer.asks("INCR a; EXEC; GET a", "QUEUED; -EXECABORT; 0");
    assert!(watcher.receive().is_err(), "it would write unguarded");
}

#[test]
fn a_signal_ends_the_import_while_clients_are_connected() {
    let (_shared, image) = (shared(), Image::new());
    let volume = volume_with_dump(&image);
    let mut container = Importing::start(&image, &volume, &[], &[]).container;
    let mut client = container.client();
    client.asks("SET a 1", "-LOADING");
    kill_process(Pid::from_child(&container.process), Signal::TERM).unwrap();
    let status = container.process.wait().unwrap();
    assert_eq!(status.code(), Some(exit::INTERRUPTED));
    assert!(client.receive().is_err());
    image.run(&volume, &[], &[]).client().asks("GET a", "0");
}

#[test]
fn the_import_of_a_chosen_file_says_loading_too() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    image.run(&volume, &[], &[]).client().asks("SET a 1", "OK");
    let dump = volume_with_dump(&image).join("dump.rdb");
    fs::copy(dump, volume.join("dump.rdb")).unwrap();
    let variable = choice(&image.refused(&volume, &[], &[], exit::CONFIG), "dump.rdb");
    let importing = Importing::start(&image, &volume, &[&variable], &[]);
    let mut client = importing.container.client();
    client.asks("INCR a", "-LOADING");
    let _container = importing.finish();
    client.asks("GET a", "0");
}
