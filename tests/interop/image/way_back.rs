//! Real servers on the volume after kvd has stopped.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{Client, assert_says, shared, until};

use super::{Image, assert_holds, choice, contents, run_redis};
use crate::dialogue::{Dialogue as _, shown};
use crate::programs::Redis;

const AOF: [&str; 2] = ["--appendonly", "yes"];

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";

const WRITES: [&str; 15] = [
    "SET state kvd",
    "DEL deleted",
    "SET session x EX 100000",
    "RPUSH jobs a b c",
    "HSET user name ada",
    "SADD tags red",
    "ZADD board 1.5 ada",
    "XADD events 1-1 kind login",
    "XADD events 2-1 kind logout",
    "XADD events 3-1 other field",
    "XGROUP CREATE events workers 0",
    "XREADGROUP GROUP workers w COUNT 1 STREAMS events >",
    "XDEL events 2-1",
    "SELECT 3",
    "SET other 3",
];

fn write(client: &mut Client) {
    for request in WRITES {
        assert!(!client.run(request).is_error(), "{request}");
    }
}

#[track_caller]
fn assert_written(client: &mut Client) {
    for (requests, replies) in [
        ("GET state; GET imported; DBSIZE", "kvd; yes; 8"),
        ("PERSIST session; LRANGE jobs 0 -1", "1; [a b c]"),
        ("HGET user name; SMEMBERS tags", "ada; [red]"),
        ("ZSCORE board ada; XLEN events", "1.5; 2"),
        ("XPENDING events workers", "[1 1-1 1-1 [[w 1]]]"),
        (
            "XREADGROUP GROUP workers w STREAMS events >",
            "[[events [[3-1 [other field]]]]]",
        ),
        ("SELECT 3; GET other", "OK; 3"),
    ] {
        client.asks(requests, replies);
    }
}

/// Runs `check` against this server on a copy of the volume.
fn with_server(
    image: &Image,
    program: &str,
    volume: &Path,
    flags: &[&str],
    check: impl FnOnce(&mut Client),
) {
    let redis = Redis::start_with(program, &image.copy_of(volume), flags);
    check(&mut Client::connect(&redis.addr).unwrap());
}

fn goes_back_to(program: &str) {
    let (_shared, image) = (shared(), Image::new());
    let names = ["--dbfilename", "db", "--appendfilename", "log"];
    let renamed = [&AOF[..], &names].concat();
    let commands = [&AOF[..], &["--aof-use-rdb-preamble", "no"]].concat();
    for (flags, redis_saves, kvd_saves) in [
        (&[][..], true, false),
        (&[], true, true),
        (&AOF, false, false),
        (&AOF, true, true),
        (&renamed, true, false),
        (&commands, false, false),
    ] {
        let volume = image.volume();
        let mut before = vec!["MSET state redis imported yes deleted no"];
        before.extend(redis_saves.then_some("SAVE"));
        run_redis(program, &volume, flags, &before);
        let originals = contents(&volume);
        let container = image.run(&volume, &[], flags);
        if kvd_saves {
            container.client().asks("SAVE", "OK");
        }
        write(&mut container.client());
        container.stop();
        with_server(&image, program, &volume, flags, assert_written);
        assert_holds(&volume.join("redis-files-1"), &originals);
    }
}

#[test]
fn redis_6_finds_every_write() {
    goes_back_to("redis-server-6");
}

#[test]
fn redis_7_0_finds_every_write() {
    goes_back_to("redis-server");
}

#[test]
fn redis_7_4_finds_every_write() {
    goes_back_to("redis-server-7");
}

#[test]
fn redis_8_finds_every_write() {
    goes_back_to("redis-server-8");
}

#[test]
fn valkey_finds_every_write() {
    goes_back_to("valkey-server");
}

#[test]
fn the_line_changes_there_and_back_several_times() {
    let (_shared, image) = (shared(), Image::new());
    for (program, flags, name) in [
        ("redis-server-6", &AOF[..], "appendonly.aof"),
        ("redis-server", &AOF, "appendonlydir"),
        ("valkey-server", &AOF, "appendonlydir"),
        ("redis-server-6", &[], "dump.rdb"),
    ] {
        let volume = image.volume();
        let mut variables = Vec::new();
        for count in ["2", "4", "6"] {
            run_redis(program, &volume, flags, &["INCR count", "SAVE"]);
            if count != "2" {
                let said = image.refused(&volume, &[], flags, exit::CONFIG);
                variables = vec![choice(&said, name)];
            }
            let variables: Vec<_> = variables.iter().map(String::as_str).collect();
            let container = image.run(&volume, &variables, flags);
            container.client().asks("INCR count", count);
            container.stop();
        }
    }
}

#[test]
fn redis_finds_the_last_acknowledged_write_of_busy_clients() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let container = image.run(&volume, &[], &AOF);
    // This client is still connected at the end of the drain.
    let mut stalled = container.client();
    stalled.asks("SETRANGE large 999999 x", "1000000");
    stalled.say(&["GET large"; 50].join("; "));
    let acknowledged = AtomicI64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            let (mut client, acknowledged) = (container.client(), &acknowledged);
            scope.spawn(move || {
                while let Ok(Reply::Int(count)) = client.try_call(&["INCR", "count"]) {
                    acknowledged.fetch_max(count, Ordering::SeqCst);
                }
            });
        }
        until("the clients write", || {
            acknowledged.load(Ordering::SeqCst) > 100
        });
        container.stop();
    });
    with_server(&image, "redis-server", &volume, &AOF, |client| {
        let found: i64 = shown(&client.run("GET count")).parse().unwrap();
        assert!(found >= acknowledged.into_inner());
    });
}

#[test]
fn field_ttls_and_long_stream_values_are_in_the_form_of_the_imported_server() {
    let (_shared, image) = (shared(), Image::new());
    // The servers disagree on the encoding of this size.
    let value = "x".repeat(16_378);
    for program in ["redis-server-7", "redis-server-8", "valkey-server"] {
        for flags in [&AOF[..], &[]] {
            let volume = image.volume();
            run_redis(program, &volume, flags, &["HSET user name ada", "SAVE"]);
            let container = image.run(&volume, &[], flags);
            let mut client = container.client();
            client.asks("HEXPIREAT user 32503680000 FIELDS 1 name", "[1]");
            client.asks(&format!("XADD events 1-1 long {value} next 1"), "1-1");
            container.stop();
            with_server(&image, program, &volume, flags, |client| {
                client.asks("HEXPIRETIME user FIELDS 1 name", "[32503680000]");
                let entries = format!("[[1-1 [long {value} next 1]]]");
                client.asks("XRANGE events - +", &entries);
            });
        }
    }
}

#[test]
fn a_warning_names_what_the_imported_server_cannot_hold() {
    let (_shared, image) = (shared(), Image::new());
    let function = ["FUNCTION", "LOAD", LIBRARY];
    let field_ttl = ["HEXPIRE", "user", "100000", "FIELDS", "1", "name"];
    let document = ["JSON.SET", "document", "$", "{}"];
    for (program, server, request, obstacle) in [
        ("redis-server-6", "Redis 6.2", &function[..], "function"),
        ("redis-server-6", "Redis 6.2", &field_ttl, "TTLs of hash"),
        ("redis-server", "Redis 7.0", &field_ttl, "TTLs of hash"),
        ("valkey-server", "Valkey 9.1", &document, "JSON"),
    ] {
        let volume = image.volume();
        run_redis(program, &volume, &[], &["HSET user name ada", "SAVE"]);
        let container = image.run(&volume, &[], &[]);
        assert!(!container.client().call(request).is_error());
        let log = container.log.clone();
        container.stop();
        let said = fs::read_to_string(log).unwrap();
        let warning = said.lines().find(|line| line.contains("cannot load"));
        let parts = [
            "WARN",
            &format!("{server} cannot load this file: {obstacle}"),
        ];
        assert_says(warning.expect(&said), &parts);

        // The file lacks nothing, so a server that is new enough has it all.
        if request == function {
            with_server(&image, "redis-server", &volume, &[], |client| {
                client.asks("FCALL f 0; HGET user name", "7; ada");
            });
        }
    }
}

#[test]
fn without_an_import_the_file_suits_the_oldest_server_that_loses_nothing() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let container = image.run(&volume, &[], &AOF);
    container.client().asks("SET state kvd", "OK");
    container.stop();
    for program in ["redis-server-6", "redis-server-8", "valkey-server"] {
        with_server(&image, program, &volume, &AOF, |client| {
            client.asks("GET state", "kvd");
        });
    }

    let container = image.run(&volume, &[], &AOF);
    let requests = "XADD events 1-1 kind login; XDEL events 1-1";
    container.client().asks(requests, "1-1; 1");
    container.stop();
    with_server(&image, "redis-server", &volume, &AOF, |client| {
        let info = shown(&client.run("XINFO STREAM events"));
        assert_says(&info, &["max-deleted-entry-id 1-1", "entries-added 1"]);
    });
}

#[test]
fn a_restored_dump_of_kvd_still_names_its_server() {
    let (_shared, image) = (shared(), Image::new());
    let (first, second) = (image.volume(), image.volume());
    let before = ["SET imported yes", "SAVE"];
    run_redis("redis-server-6", &first, &[], &before);
    image.run(&first, &[], &[]).client().asks("SAVE", "OK");
    fs::copy(first.join("dump.rdb"), second.join("dump.rdb")).unwrap();
    let container = image.run(&second, &[], &[]);
    write(&mut container.client());
    container.stop();
    with_server(&image, "redis-server-6", &second, &[], assert_written);
}

/// Removes the fields that release 0.7.0 does not write.
fn make_record_old(volume: &Path) {
    let path = volume.join("REDIS-FILES");
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let fields = record.as_object_mut().unwrap();
    fields.retain(|name, _| ["files", "nonce"].contains(&name.as_str()));
    for file in fields["files"].as_array_mut().unwrap() {
        let old = ["name", "contents", "metadata", "is_own"];
        let fields = file.as_object_mut().unwrap();
        fields.retain(|name, _| old.contains(&name.as_str()));
    }
    fs::write(path, record.to_string()).unwrap();
}

#[test]
fn a_record_without_the_server_gets_it_from_the_files_of_redis() {
    let (_shared, image) = (shared(), Image::new());
    for (flags, saves) in [(&[][..], false), (&[], true), (&AOF, true)] {
        let volume = image.volume();
        let before = ["SET imported yes", "SAVE"];
        run_redis("redis-server-6", &volume, flags, &before);
        let container = image.run(&volume, &[], flags);
        if saves {
            container.client().asks("SAVE", "OK");
        }
        write(&mut container.client());
        drop(container);
        make_record_old(&volume);
        image.run(&volume, &[], flags).stop();
        with_server(&image, "redis-server-6", &volume, flags, assert_written);

        // From then on the record has it.
        fs::remove_dir_all(volume.join("redis-files-1")).unwrap();
        image.run(&volume, &[], flags).stop();
        with_server(&image, "redis-server-6", &volume, flags, assert_written);
    }
}

#[test]
fn a_leftover_folder_of_a_newer_server_does_not_decide_the_format() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    run_redis("redis-server-7", &volume, &AOF, &["SET state older"]);
    drop(fs::remove_file(volume.join("dump.rdb")));
    run_redis("redis-server-6", &volume, &[], &["SET state redis", "SAVE"]);
    let container = image.run(&volume, &[], &[]);
    container.client().asks("XADD events 1-1 kind login", "1-1");
    container.stop();
    with_server(&image, "redis-server-6", &volume, &[], |client| {
        client.asks("GET state; XLEN events", "redis; 1");
    });
}
