//! The server's process: its command line, its variables and its threads.

use std::fs;

use kvd::exit;
use kvd_tests::{Client, assert_says, shared, until, words};

use super::{Container, Image, install, run_redis};
use crate::dialogue::Dialogue as _;

#[test]
fn the_process_list_shows_no_secret() {
    let (_shared, image) = (shared(), Image::new());
    let args = words(
        "--requirepass secret1 --masterauth=secret2 --user app on >secret3 ~* +@all \
         --rename-command CONFIG secret4 --timeout 100",
    );
    let variables = ["VALKEY_EXTRA_FLAGS=--sentinel-password secret5"];
    let container = image.run(&image.volume(), &variables, &args);
    let line = fs::read_to_string(format!("/proc/{}/cmdline", container.process.id())).unwrap();
    assert!(!line.contains("secret"), "{line}");
    assert_says(&line, &["--timeout\x00100"]);
    let requests = "AUTH secret1; AUTH app secret3; secret4 GET timeout";
    container.client().asks(requests, "OK; OK; [timeout 100]");
}

#[test]
fn a_variable_of_another_image_gets_a_warning_without_its_value() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let variables = ["REDIS_PASSWORD=secret", "REDIS_ARGS=--requirepass secret"];
    let log = image.run(&volume, &variables, &[]).log();
    assert_says(&log, &["REDIS_PASSWORD has no", "REDIS_ARGS has no"]);
    assert!(!log.contains("secret"), "{log}");

    let passed_on = ["sh", "-c", "exec redis-server $REDIS_ARGS"];
    let log = image.run(&volume, &variables, &passed_on).log();
    assert!(!log.contains("REDIS_"), "{log}");
}

fn thread_limit(image: &Image) -> String {
    let library = image.new_path();
    install(&crate::preload::preload("thread_limit"), &library);
    format!("LD_PRELOAD={}", library.display())
}

#[track_caller]
fn assert_names_the_limit(mut container: Container) {
    let code = container.process.wait().unwrap().code();
    let log = container.log();
    assert_eq!(code, Some(exit::PANIC), "{log}");
    assert_says(&log, &["kvd: cannot start a thread", "--pids-limit"]);
    assert!(!log.contains("panic") && !log.contains("a bug"), "{log}");
}

#[test]
fn a_start_names_the_limit_whichever_thread_is_refused() {
    let (_shared, image) = (shared(), Image::new());
    let (preload, template) = (thread_limit(&image), image.volume());
    run_redis("redis-server", &template, &[], &["SET a 1", "SAVE"]);
    // The allocator starts its threads by itself, and the first before `main`.
    let variables = [&*preload, "MALLOC_CONF=background_thread:false"];
    for threads in 0.. {
        let volume = image.copy_of(&template);
        let limit = format!("KVD_THREADS_MAX={threads}");
        let mut container = image.start(&volume, &[&variables[..], &[&limit]].concat(), &[]);
        if container.comes_up() {
            assert!(threads > 10, "{threads}");
            break;
        }
        assert_names_the_limit(container);
        image.run(&volume, &[], &[]).client().asks("GET a", "1");
    }
}

#[test]
fn a_running_server_names_the_limit_when_it_needs_a_thread() {
    let (_shared, image) = (shared(), Image::new());
    let (volume, refused) = (image.volume(), image.new_path());
    let switch = format!("KVD_THREADS_REFUSED={}", refused.display());
    let mut container = image.run(&volume, &[&thread_limit(&image), &switch], &[]);
    container.client().asks("SET a 1", "OK");
    fs::write(refused, "").unwrap();
    // A save needs a thread of the pool, which ends when it has been idle.
    let threads = format!("/proc/{}/task", container.process.id());
    let pool_size = || {
        let tasks = fs::read_dir(&threads).into_iter().flatten().flatten();
        let names = tasks.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok());
        names.filter(|name| name == "kvd-io\n").count()
    };
    let socket_threads = std::thread::available_parallelism().unwrap().get();
    until("the pool has no thread", || pool_size() <= socket_threads);
    if let Ok(mut client) = Client::connect(&container.addr()) {
        assert!(client.try_call(&["SAVE"]).is_err());
    }
    until("the server exits", || {
        container.process.try_wait().unwrap().is_some()
    });
    assert_names_the_limit(container);
    image.run(&volume, &[], &[]).client().asks("GET a", "1");
}
