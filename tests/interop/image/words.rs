//! Words without a flag, which kvd's own syntax takes for the data directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvd::exit;
use kvd_tests::{Client, assert_says, built, free_port, shared, text};

use super::{Container, Image, run_redis};
use crate::dialogue::Dialogue as _;

fn volume_with_dump(image: &Image) -> PathBuf {
    let volume = image.volume();
    run_redis("redis-server", &volume, &[], &["SET state redis", "SAVE"]);
    for folder in ["redis.conf", "folder"] {
        fs::create_dir(volume.join(folder)).unwrap();
    }
    fs::write(volume.join("empty"), "").unwrap();
    fs::write(volume.join("some.conf"), "timeout 0\n").unwrap();
    volume
}

/// Runs `command` with a port of its own, as its last flag.
fn spawn(image: &Image, mut command: Command) -> Container {
    let port = free_port();
    command.args(["--port", &port.to_string()]);
    command.env("KVD_DEFAULT_BIND", "127.0.0.1");
    command.env("KVD_RAFT_ADDR", format!("127.0.0.1:{}", free_port()));
    image.spawn(command, port)
}

fn nodes_in(volume: &Path) -> Vec<PathBuf> {
    let mut files = kvd_tests::files_below(volume);
    files.retain(|file| file.ends_with("NODE"));
    files
}

#[test]
fn a_stray_word_serves_the_data_or_refuses_as_in_redis() {
    let (_shared, image) = (shared(), Image::new());
    let template = volume_with_dump(&image);
    let forms: [(&[&str], bool); 14] = [
        (&["redis.conf"], true),
        (&["folder", "--timeout", "0"], true),
        (&["empty"], true),
        (&["/dev/null"], true),
        (&[""], true),
        // The C library reads this name without a resolver.
        (&["--bind", "127.0.0.1", "127.2"], true),
        (
            &["redis.conf", "--bind", "127.0.0.1", "127.2", "127.3"],
            true,
        ),
        (&["missing"], false),
        (&["some.conf", "stray"], false),
        (&["--requirepass", "two", "words"], false),
        (&["--appendonly", "no", "stray"], false),
        (&["--appendonly", "no", "./folder"], false),
        (&["--save", "60", "1", "stray"], false),
        (&["--timeout", "0", ""], false),
    ];
    for (words, serves) in forms {
        for program in ["redis-server-7", "valkey-server"] {
            let mut command = Command::new(program);
            command.args(words).current_dir(image.copy_of(&template));
            if !words.contains(&"--bind") {
                command.args(["--bind", "127.0.0.1"]);
            }
            let mut redis = spawn(&image, command);
            assert_eq!(redis.comes_up(), serves, "{program} {words:?}");
        }
        let volume = image.copy_of(&template);
        let args = [&["redis-server"], words].concat();
        let mut container = spawn(&image, image.command(&volume, &[], &args));
        assert_eq!(container.comes_up(), serves, "{}", container.log());
        if !serves {
            assert_eq!(container.process.wait().unwrap().code(), Some(exit::USAGE));
            assert!(!container.log().contains("words"), "a part of the password");
            assert_eq!(nodes_in(&volume), [] as [PathBuf; 0]);
            continue;
        }
        container.client().asks("GET state", "redis");
        assert_eq!(nodes_in(&volume), [volume.join("NODE")], "{words:?}");
        if words.contains(&"--bind") {
            let mut other = Client::connect(&format!("127.0.0.2:{}", container.port)).unwrap();
            other.asks("GET state", "redis");
        }
    }
}

#[test]
fn a_word_that_names_a_node_opens_it_with_a_warning() {
    let (_shared, image) = (shared(), Image::new());
    let forms: [(&[&str], &str); 3] = [
        (&["--bind", "127.0.0.1", "cache"], "cache"),
        (&["--timeout", "0", "stray"], "stray"),
        (&["redis.conf"], "redis.conf"),
    ];
    for (words, directory) in forms {
        let volume = volume_with_dump(&image);
        let earlier = image.run(&volume, &[], &["--dir", directory]);
        earlier.client().asks("SET state kvd", "OK");
        earlier.stop();
        let container = spawn(&image, image.command(&volume, &[], words)).serving();
        container.client().asks("GET state", "kvd");
        let log = container.log.clone();
        container.stop();
        let log = fs::read_to_string(log).unwrap();
        assert_says(
            &log,
            &["because it holds a node", "only if --dir names its folder"],
        );
        assert!(!log.contains("saved for Redis"));
    }
}

#[test]
fn a_word_after_two_dashes_is_stray_too() {
    let (_shared, image) = (shared(), Image::new());
    let volume = volume_with_dump(&image);
    let mut command = image.command(&volume, &[], &["redis-server", "--", "stray"]);
    command.env("KVD_DEFAULT_BIND", "127.0.0.1");
    let port = free_port();
    command.env("KVD_PORT", port.to_string());
    command.env("KVD_RAFT_ADDR", format!("127.0.0.1:{}", free_port()));
    let mut container = image.spawn(command, port);
    assert!(!container.comes_up());
    assert_says(&container.log(), &["'stray' is unexpected"]);
}

#[test]
fn the_syntax_of_kvd_still_names_a_directory() {
    let (_shared, image) = (shared(), Image::new());
    let kvd = built().join("kvd");
    let start = |volume: &Path, words: &[&str]| {
        let mut command = Command::new(&kvd);
        command.args(words).current_dir(volume);
        spawn(&image, command)
    };
    let forms: [&[&str]; 6] = [
        &["some.conf", "own"],
        &["--timeout", "0", "own"],
        &["redis-server", "--bind", "127.0.0.1", "own"],
        &["takes.conf", "own"],
        &["--redis-files", "yes", "own"],
        &["--redis-files", "--timeout", "0", "./own"],
    ];
    let volume_with_files = || {
        let volume = image.volume();
        fs::write(volume.join("some.conf"), "bind 127.0.0.1\n").unwrap();
        fs::write(volume.join("takes.conf"), "bind 127.0.0.1\nredis-files yes").unwrap();
        volume
    };
    for words in forms {
        let volume = volume_with_files();
        start(&volume, words).serving().stop();
        assert_eq!(nodes_in(&volume), [volume.join("own/NODE")], "{words:?}");
    }

    // The setting counts wherever it comes from.
    let volume = volume_with_files();
    let mut stray = start(&volume, &["takes.conf", "--requirepass", "two", "words"]);
    assert!(!stray.comes_up());
    assert_says(&stray.log(), &["after the value of --requirepass"]);

    let container = image.run(&volume, &[], &["kvd", "some.conf", "own"]);
    assert_eq!(nodes_in(&volume), [volume.join("own/NODE")]);
    drop(container);
    image.run(&volume, &[], &["--timeout", "0", text(&volume)]);
    assert!(volume.join("NODE").exists());
}
