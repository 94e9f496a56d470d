//! Volumes that a real Redis has written.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use kvd::exit;
use kvd_tests::{Client, assert_says, cluster, done, request, shared, text, until};

use super::{Image, assert_holds, choice, contents, killer, run_redis};
use crate::dialogue::{Dialogue as _, shown};
use crate::programs::Redis;

const AOF: [&str; 2] = ["--appendonly", "yes"];

/// The dump lacks the last two writes, which the append-only file has.
const WRITES: [&str; 11] = [
    "SET state dump",
    "SET session x EX 100000",
    "RPUSH jobs a b c",
    "HSET user name ada",
    "ZADD board 1.5 ada",
    "XADD events 1-1 kind login",
    "XGROUP CREATE events workers 0",
    "SAVE",
    "SET state aof",
    "SELECT 3",
    "SET other 3",
];

fn state(client: &mut Client) -> Vec<String> {
    let requests = [
        "GET state",
        "DBSIZE",
        "LRANGE jobs 0 -1",
        "HGETALL user",
        "ZSCORE board ada",
        "XREADGROUP GROUP workers w STREAMS events >",
        "PERSIST session",
        "SELECT 3",
        "GET other",
    ];
    Vec::from(requests.map(|request| shown(&client.run(request))))
}

fn written_by_redis(image: &Image, flags: &[&str]) -> PathBuf {
    let volume = image.volume();
    run_redis("redis-server", &volume, flags, &WRITES);
    volume
}

#[test]
fn the_first_start_has_what_the_server_would_have_loaded() {
    let (_shared, image) = (shared(), Image::new());
    let names = [
        "--dbfilename",
        "db",
        "--appendfilename",
        "log",
        "--dir",
        "sub",
    ];
    for program in [
        "redis-server-6",
        "redis-server",
        "redis-server-8",
        "valkey-server",
    ] {
        let mut names = names.to_vec();
        if program != "redis-server-6" {
            names.extend(["--appenddirname", "logs"]);
        }
        for names in [&[][..], &names] {
            let written = image.volume();
            fs::create_dir(written.join("sub")).unwrap();
            run_redis(program, &written, &[names, &AOF].concat(), &WRITES);
            let originals = contents(&written);
            for (append_only, source) in [(&AOF[..], "aof"), (&[], "dump")] {
                let flags = [names, append_only].concat();
                let control = Redis::start_with(program, &image.copy_of(&written), &flags);
                let expected = state(&mut Client::connect(&control.addr).unwrap());
                assert_eq!(expected[0], source);

                let volume = image.copy_of(&written);
                let container = image.run(&volume, &[], &flags);
                assert_eq!(
                    state(&mut container.client()),
                    expected,
                    "{program} {flags:?}"
                );
                container.client().asks("SET state kvd", "OK");
                drop(container);
                let container = image.run(&volume, &[], &flags);
                container.client().asks("GET state", "kvd");
                assert!(!container.log().contains("KVD_USE_DATA"));
                assert_holds(&volume, &originals);
            }
        }
    }
}

#[test]
fn a_volume_without_writes_starts_empty() {
    let (_shared, image) = (shared(), Image::new());
    for program in ["redis-server-6", "redis-server"] {
        let volume = image.volume();
        run_redis(program, &volume, &AOF, &["SAVE"]);
        image.run(&volume, &[], &AOF).client().asks("DBSIZE", "0");
    }
    let no_dump = ["--dbfilename", "", "--save", ""];
    let container = image.run(&image.volume(), &[], &no_dump);
    let mut client = container.client();
    client.asks("DBSIZE; SAVE; BGSAVE", "0; -ERR; Background saving started");
    until("the backup is written", || {
        shown(&client.run("INFO persistence")).contains("rdb_saves:1")
    });
}

#[test]
fn an_imported_node_has_its_functions_and_takes_in_members() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let redis = Redis::start(&volume);
    let library = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
    let mut client = Client::connect(&redis.addr).unwrap();
    assert!(!client.call(&["FUNCTION", "LOAD", library]).is_error());
    client.asks("DEBUG POPULATE 20000 key 100; SAVE", "OK; OK");
    let first = image.run(&volume, &[], &[]);
    let raft_addr = shown(&first.client().run("CONFIG GET raft-addr"));
    let raft_addr = raft_addr.trim_end_matches(']').split(' ').nth(1).unwrap();

    // The second member's own files are from another Redis.
    let other = written_by_redis(&image, &AOF);
    let originals = contents(&other);
    let second = image.run(&other, &[], &["--join", raft_addr, "--name", "second"]);
    assert_says(&second.log(), &["a joining member imports nothing"]);
    until("the member serves", || {
        !second.client().call(&["DBSIZE"]).is_error()
    });
    let requests = "DBSIZE; FCALL f 0; GET state";
    second.client().asks(requests, "20000; 7; nil");
    assert_holds(&other, &originals);

    // One member must not leave its cluster for a file.
    drop(first);
    fs::copy(other.join("dump.rdb"), volume.join("dump.rdb")).unwrap();
    let said = image.refused(&volume, &[], &[], exit::CONFIG);
    assert_says(&said, &["dump.rdb --replace"]);
    let forced = choice(&said, "kvd").replace("=kvd:", "=dump.rdb:");
    let said = image.refused(&volume, &[&forced], &[], exit::CONFIG);
    assert_says(&said, &["cannot choose dump.rdb"]);
}

#[test]
fn the_first_of_several_members_imports_only_when_it_is_told_to_bootstrap() {
    let (_shared, image) = (shared(), Image::new());
    let (volume, temp) = (written_by_redis(&image, &[]), tempfile::tempdir().unwrap());
    let other = &cluster(temp.path(), &["redb"])[0];
    let members = format!("a=127.0.0.1:1,b={}", other.raft_addr());
    let mut args = vec!["--name", "a", "--initial-members", &members];
    let said = image.refused(&volume, &[], &args, exit::CONFIG);
    assert_says(&said, &["would start empty", "--force-bootstrap"]);
    args.push("--force-bootstrap");
    let container = image.run(&volume, &[], &args);
    container.client().asks("GET state", "dump");
}

fn append(file: &Path, bytes: &[u8]) {
    let mut file = fs::OpenOptions::new().append(true).open(file).unwrap();
    file.write_all(bytes).unwrap();
}

/// Puts the search module's data with this number of indexes before the end of a dump.
fn add_search_data(dump: &Path, indexes: u8) {
    let alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let position = |letter: u8| alphabet.iter().position(|it| *it == letter).unwrap() as u64;
    let id = "scdtype00"
        .bytes()
        .fold(0, |id, letter| id << 6 | position(letter))
        << 10;
    let mut bytes = fs::read(dump).unwrap();
    bytes.truncate(bytes.len() - 9);
    bytes.extend([0xf7, 0x81]);
    bytes.extend(id.to_be_bytes());
    bytes.extend([2, 1, 2, indexes, 0]);
    // The end, without a checksum.
    bytes.push(0xff);
    bytes.extend([0; 8]);
    fs::write(dump, bytes).unwrap();
}

#[test]
fn an_import_that_cannot_be_whole_fails_and_changes_nothing() {
    let (_shared, image) = (shared(), Image::new());
    let written = written_by_redis(&image, &AOF);
    let tail = "appendonlydir/appendonly.aof.1.incr.aof";
    let strict = ["--appendonly", "yes", "--aof-load-truncated", "no"];
    let cases: [(&dyn Fn(&Path), &[&str], i32, &str); 7] = [
        (
            &|volume| {
                let bytes = fs::read(volume.join("dump.rdb")).unwrap();
                fs::write(volume.join("dump.rdb"), &bytes[..bytes.len() - 20]).unwrap();
            },
            &[],
            exit::CONFIG,
            "truncated",
        ),
        (
            &|volume| {
                let commands = ["SELECT 20", "SET far 1", "SAVE"];
                run_redis("redis-server", volume, &["--databases", "32"], &commands);
            },
            &[],
            exit::CONFIG,
            "far",
        ),
        (
            &|volume| {
                run_redis(
                    "redis-server",
                    volume,
                    &[],
                    &["SETRANGE big 3000000 x", "SAVE"],
                )
            },
            &["--proto-max-bulk-len", "2mb"],
            exit::CONFIG,
            "max-entry-bytes",
        ),
        (
            &|volume| add_search_data(&volume.join("dump.rdb"), 1),
            &[],
            exit::CONFIG,
            "search indexes",
        ),
        (
            &|volume| fs::remove_file(volume.join(tail)).unwrap(),
            &AOF,
            exit::IO,
            "incr.aof",
        ),
        (
            &|volume| append(&volume.join(tail), b"junk\r\n*1\r\n$8\r\nFLUSHALL\r\n"),
            &AOF,
            exit::CONFIG,
            "damaged",
        ),
        (
            &|volume| append(&volume.join(tail), b"*3\r\n$3\r\nSET"),
            &strict,
            exit::CONFIG,
            "aof-load-truncated",
        ),
    ];
    for (spoil, flags, code, reason) in cases {
        let volume = image.copy_of(&written);
        spoil(&volume);
        let before = contents(&volume);
        let said = image.refused(&volume, &[], flags, code);
        assert_says(&said, &[reason, "nothing has changed"]);
        assert_eq!(
            image.refused(&volume, &[], flags, code).lines().last(),
            said.lines().last()
        );
        let mut after = contents(&volume);
        after.retain(|(name, _)| name != "LOCK" && name != "REDIS-FILES");
        assert!(after == before, "{reason}");

        let container = image.run(&volume, &[&choice(&said, "kvd")], flags);
        container.client().asks("DBSIZE", "0");
        assert_holds(&volume, &before);
    }

    // Redis loads both of these.
    let volume = image.copy_of(&written);
    append(&volume.join(tail), b"*3\r\n$3\r\nSET");
    image
        .run(&volume, &[], &AOF)
        .client()
        .asks("GET state", "aof");
    add_search_data(&written.join("dump.rdb"), 0);
    image
        .run(&written, &[], &[])
        .client()
        .asks("GET state", "dump");
}

#[test]
fn a_file_that_redis_would_pass_over_needs_a_choice() {
    let (_shared, image) = (shared(), Image::new());
    let volume = written_by_redis(&image, &[]);
    let said = image.refused(&volume, &[], &AOF, exit::CONFIG);
    assert_says(&said, &["dump.rdb", "appendonly"]);
    // The code is for this volume alone.
    let other = image.volume();
    fs::copy(volume.join("dump.rdb"), other.join("dump.rdb")).unwrap();
    image.refused(&other, &[&choice(&said, "kvd")], &AOF, exit::CONFIG);
    let container = image.run(&volume, &[&choice(&said, "dump.rdb")], &AOF);
    container.client().asks("GET state", "dump");

    let renamed = written_by_redis(&image, &["--dbfilename", "app.rdb"]);
    assert_says(
        &image.run(&renamed, &[], &[]).log(),
        &["not imported", "app.rdb"],
    );
}

#[test]
fn an_index_keeps_an_aof_from_being_whole_until_it_is_dropped() {
    let (_shared, image) = (shared(), Image::new());
    let volume = written_by_redis(&image, &AOF);
    let tail = volume.join("appendonlydir/appendonly.aof.1.incr.aof");
    append(&tail, &request(&["SELECT", "0"]));
    append(
        &tail,
        &request(&["FT.CREATE", "idx", "SCHEMA", "name", "TAG"]),
    );
    assert_says(
        &image.refused(&volume, &[], &AOF, exit::CONFIG),
        &["search indexes"],
    );
    append(&tail, &request(&["FT.DROPINDEX", "idx"]));
    image
        .run(&volume, &[], &AOF)
        .client()
        .asks("HGET user name", "ada");
}

#[test]
fn a_shard_is_never_replaced_by_a_file() {
    let (_shared, image) = (shared(), Image::new());
    let (volume, temp) = (written_by_redis(&image, &[]), tempfile::tempdir().unwrap());
    let original = fs::read(volume.join("dump.rdb")).unwrap();
    let flags = ["--cluster-enabled", "yes"];
    let container = image.run(&volume, &[], &flags);
    let slots = shown(&container.client().run("CLUSTER SLOTS"));
    assert_says(&slots, &[&format!("127.0.0.1 {}", container.port)]);
    let other = &cluster(temp.path(), &["redb"])[0];
    done(&[
        "shard",
        "add",
        &other.addr(),
        "--yes",
        "--addr",
        &container.addr(),
    ]);
    container.client().asks("SAVE", "OK");
    drop(container);

    let part = image.volume();
    fs::copy(volume.join("dump.rdb"), part.join("dump.rdb")).unwrap();
    assert_says(
        &image.run(&part, &[], &[]).log(),
        &["only that shard's keys"],
    );

    fs::write(volume.join("dump.rdb"), original).unwrap();
    let said = image.refused(&volume, &[], &flags, exit::CONFIG);
    let forced = choice(&said, "kvd").replace("=kvd:", "=dump.rdb:");
    let said = image.refused(&volume, &[&forced], &flags, exit::CONFIG);
    assert_says(&said, &["cannot choose dump.rdb", "--replace"]);
}

#[test]
fn a_name_that_is_a_path_or_one_of_kvds_is_refused() {
    let (_shared, image) = (shared(), Image::new());
    for name in [
        "../dump.rdb",
        "/tmp/dump.rdb",
        "..",
        "NODE",
        "groups",
        "REDIS-FILES",
    ] {
        image.refused(&image.volume(), &[], &["--dbfilename", name], exit::USAGE);
    }
}

#[test]
fn after_a_return_to_redis_the_start_refuses_until_a_state_is_chosen() {
    let (_shared, image) = (shared(), Image::new());
    for (flags, name) in [(&AOF[..], "appendonlydir"), (&[], "dump.rdb")] {
        let volume = written_by_redis(&image, flags);
        image
            .run(&volume, &[], flags)
            .client()
            .asks("SET state kvd", "OK");
        run_redis("redis-server", &volume, flags, &["SET state back", "SAVE"]);
        let said = image.refused(&volume, &[], flags, exit::CONFIG);
        assert_says(&said, &[&format!("{name} has changed")]);
        image.refused(&volume, &["KVD_USE_DATA=kvd:00000000"], flags, exit::CONFIG);

        for (chosen, state) in [("kvd", "kvd"), (name, "back")] {
            let (volume, variable) = (image.copy_of(&volume), choice(&said, chosen));
            let container = image.run(&volume, &[&variable], flags);
            container.client().asks("GETSET state later", state);
            drop(container);
            // A variable that stays in the Compose file decides nothing more.
            image
                .run(&volume, &[&variable], flags)
                .client()
                .asks("GET state", "later");
            run_redis("redis-server", &volume, flags, &["SET state again", "SAVE"]);
            image.refused(&volume, &[&variable], flags, exit::CONFIG);
            if chosen != "kvd" {
                let replaced = volume.join("replaced-1");
                let container = image.run(&volume, &[], &["--dir", text(&replaced)]);
                container.client().asks("GET state", "kvd");
            }
        }
    }
}

#[test]
fn copied_or_removed_files_are_no_change_and_a_new_file_is_one() {
    let (_shared, image) = (shared(), Image::new());
    let written = written_by_redis(&image, &AOF);
    let volume = image.copy_of(&written);
    image
        .run(&volume, &[], &AOF)
        .client()
        .asks("SET state kvd", "OK");
    let volume = image.copy_of(&volume);
    image
        .run(&volume, &[], &[])
        .client()
        .asks("GET state", "kvd");
    fs::remove_dir_all(volume.join("appendonlydir")).unwrap();
    fs::remove_file(volume.join("dump.rdb")).unwrap();
    image
        .run(&volume, &[], &AOF)
        .client()
        .asks("GET state", "kvd");
    fs::copy(written.join("dump.rdb"), volume.join("dump.rdb")).unwrap();
    image.refused(&volume, &[], &AOF, exit::CONFIG);
}

#[test]
fn a_second_container_on_the_volume_changes_nothing() {
    let (_shared, image) = (shared(), Image::new());
    let volume = written_by_redis(&image, &[]);
    let mut containers = [(); 2].map(|()| image.start(&volume, &[], &[]));
    let [first, second] = containers.each_mut().map(|it| it.comes_up());
    assert_ne!(first, second);
    containers[usize::from(second)]
        .client()
        .asks("GET state", "dump");
    image.refused(&volume, &[], &[], exit::LOCKED);
}

/// Kills a start before each of its steps in turn. The next one must have all of Redis's data.
fn kill_at_every_step(image: &Image, template: &Path, variables: &[&str]) -> Vec<PathBuf> {
    let mut originals = contents(template);
    originals.retain(|(name, _)| name == "dump.rdb" || name.starts_with("appendonlydir"));
    let mut volumes = Vec::new();
    for step in 1.. {
        let volume = image.copy_of(template);
        let killer = killer(image, &volume, step);
        let killed = [&killer.each_ref().map(String::as_str), variables].concat();
        let mut container = image.start(&volume, &killed, &AOF);
        if container.comes_up() {
            break;
        }
        assert_eq!(
            container.process.wait().unwrap().code(),
            None,
            "{}",
            container.log()
        );
        let container = image.run(&volume, variables, &AOF);
        let requests = "GET state; DBSIZE; SELECT 3; GET other";
        container.client().asks(requests, "aof; 6; OK; 3");
        assert_holds(&volume, &originals);
        assert!(!volume.join("import-partial").exists());
        volumes.push(volume);
    }
    assert!(volumes.len() > 20, "only {} steps", volumes.len());
    volumes
}

#[test]
fn the_first_start_survives_a_kill_at_every_step() {
    let (_shared, image) = (shared(), Image::new());
    kill_at_every_step(&image, &written_by_redis(&image, &AOF), &[]);
}

#[test]
fn the_choice_of_redis_survives_a_kill_at_every_step() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    image
        .run(&volume, &[], &AOF)
        .client()
        .asks("SET state kvd", "OK");
    run_redis("redis-server", &volume, &AOF, &WRITES);
    let said = image.refused(&volume, &[], &AOF, exit::CONFIG);
    for volume in kill_at_every_step(&image, &volume, &[&choice(&said, "appendonlydir")]) {
        let replaced = volume.join("replaced-1");
        let container = image.run(&volume, &[], &["--dir", text(&replaced)]);
        container.client().asks("GET state", "kvd");
    }
}

#[test]
fn a_cache_is_imported_whole_and_then_held_to_its_limit() {
    let _shared = shared();
    let image = Image::new();
    let volume = image.volume();
    let writes = ["SET page x EX 100000", "RPUSH jobs a", "SAVE"];
    run_redis("redis-server", &volume, &[], &writes);
    let flags = ["--maxmemory", "128mb", "--maxmemory-policy", "volatile-lfu"];
    let container = image.run(&volume, &[], &flags);
    let mut client = container.client();
    client.asks("GET page", "x");
    let value = "x".repeat(1 << 20);
    for number in 0..140 {
        let reply = client.call(&["SET", &format!("k{number}"), &value, "EX", "100000"]);
        assert_eq!(shown(&reply), "OK");
    }
    until("the oldest key is evicted", || {
        shown(&client.run("EXISTS page")) == "0"
    });
    client.asks("LLEN jobs; EXISTS k139", "1; 1");
    let info = shown(&client.run("INFO memory"));
    assert_says(
        &info,
        &["maxmemory:134217728", "maxmemory_policy:volatile-lfu"],
    );
}
