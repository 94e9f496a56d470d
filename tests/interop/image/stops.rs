//! What a stop does to the files in the volume, and what it leaves alone.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use kvd::exit;
use kvd_tests::{Client, assert_says, files_below, shared, until};
use rustix::process::{Pid, Signal, kill_process};

use super::{Container, Image, assert_holds, choice, contents, install, killer, run_redis};
use crate::dialogue::{Dialogue as _, shown};
use crate::programs::Redis;

const AOF: [&str; 2] = ["--appendonly", "yes"];
const NO_SAVE: [&str; 2] = ["--save", ""];

fn written_by_redis(image: &Image, flags: &[&str]) -> PathBuf {
    let volume = image.volume();
    run_redis("redis-server", &volume, flags, &["SET state redis", "SAVE"]);
    volume
}

/// What Redis finds in a copy of the volume.
fn state_for_redis(image: &Image, volume: &Path, flags: &[&str]) -> String {
    let redis = Redis::start_with("redis-server", &image.copy_of(volume), flags);
    shown(&Client::connect(&redis.addr).unwrap().run("GET state"))
}

/// Stops it in the ordinary way, and returns its log.
fn stop(container: Container) -> String {
    let log = container.log.clone();
    container.stop();
    fs::read_to_string(log).unwrap()
}

fn shut_down(mut container: Container, option: &str) {
    assert!(container.client().try_call(&["SHUTDOWN", option]).is_err());
    assert!(container.process.wait().unwrap().success());
}

/// The names of the files, apart from those of the log and the engine.
fn names(volume: &Path) -> Vec<PathBuf> {
    let mut files = files_below(volume);
    files.retain(|file| !file.starts_with(volume.join("groups")));
    files.sort();
    files
}

#[test]
fn a_dump_that_is_put_back_is_never_passed_over() {
    let (_shared, image) = (shared(), Image::new());
    let endings: [fn(Container); 3] = [
        Container::stop,
        |container| shut_down(container, "NOSAVE"),
        drop,
    ];
    for flags in [&[][..], &AOF, &NO_SAVE] {
        for end in endings {
            for is_put_back_first in [false, true] {
                let volume = image.volume();
                let dump = volume.join("dump.rdb");
                let container = image.run(&volume, &[], flags);
                container.client().asks("SET state saved; SAVE", "OK; OK");
                let copy = fs::read(&dump).unwrap();
                container.client().asks("FLUSHALL", "OK");
                if is_put_back_first {
                    fs::write(&dump, &copy).unwrap();
                    end(container);
                } else {
                    end(container);
                    fs::write(&dump, &copy).unwrap();
                }
                let said = image.refused(&volume, &[], flags, exit::CONFIG);
                let container = image.run(&volume, &[&choice(&said, "dump.rdb")], flags);
                container.client().asks("GET state", "saved");
            }
        }
    }
}

#[test]
fn the_imported_dump_can_be_put_back_before_or_after_a_stop() {
    let (_shared, image) = (shared(), Image::new());
    for is_put_back_first in [false, true] {
        let volume = written_by_redis(&image, &[]);
        let dump = volume.join("dump.rdb");
        let copy = fs::read(&dump).unwrap();
        let container = image.run(&volume, &[], &[]);
        container.client().asks("FLUSHALL", "OK");
        if is_put_back_first {
            fs::write(&dump, &copy).unwrap();
            container.stop();
        } else {
            container.stop();
            fs::write(&dump, &copy).unwrap();
        }
        let said = image.refused(&volume, &[], &[], exit::CONFIG);
        let container = image.run(&volume, &[&choice(&said, "dump.rdb")], &[]);
        container.client().asks("GET state", "redis");
    }
}

#[test]
fn a_link_or_a_new_mode_is_no_restore() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let container = image.run(&volume, &[], &[]);
    container.client().asks("SAVE; SET state later", "OK; OK");
    let dump = volume.join("dump.rdb");
    fs::hard_link(&dump, image.new_path()).unwrap();
    container.stop();
    assert_eq!(state_for_redis(&image, &volume, &[]), "later");
    fs::set_permissions(&dump, Permissions::from_mode(0o644)).unwrap();
    let container = image.run(&volume, &[], &[]);
    container.client().asks("GET state", "later");
}

#[test]
fn a_stop_leaves_the_files_that_someone_has_put_there() {
    let (_shared, image) = (shared(), Image::new());
    let other = written_by_redis(&image, &AOF);
    for (flags, name, state) in [
        (&[][..], "dump.rdb", "redis"),
        (&AOF, "dump.rdb", "kvd"),
        (&AOF, "appendonlydir", "redis"),
    ] {
        let volume = image.volume();
        let container = image.run(&volume, &[], flags);
        container.client().asks("SET state kvd", "OK");
        let mut files = contents(&other);
        files.retain(|(file, _)| file.starts_with(name));
        for (file, bytes) in &files {
            fs::create_dir_all(volume.join(file).parent().unwrap()).unwrap();
            fs::write(volume.join(file), bytes).unwrap();
        }
        assert_says(&stop(container), &["has changed, and not by kvd"]);
        assert_holds(&volume, &files);
        // A refused start removes nothing.
        let said = image.refused(&volume, &[], flags, exit::CONFIG);
        assert_eq!(state_for_redis(&image, &volume, flags), state);
        let container = image.run(&volume, &[&choice(&said, name)], flags);
        container.client().asks("GET state", "redis");
    }
}

#[test]
fn fifty_stops_keep_the_last_save_and_add_no_file() {
    let (_shared, image) = (shared(), Image::new());
    let volume = written_by_redis(&image, &AOF);
    let originals = contents(&volume);
    let container = image.run(&volume, &[], &AOF);
    let requests = "SET state saved; SAVE; FLUSHALL";
    container.client().asks(requests, "OK; OK; OK");
    let saved = fs::read(volume.join("dump.rdb")).unwrap();
    let backups = contents(&volume.join("backups"));
    container.stop();
    let first = names(&volume);
    for count in 1..50 {
        let container = image.run(&volume, &[], &AOF);
        assert!(!volume.join("appendonly.aof").exists());
        container.client().asks("INCR state", &count.to_string());
        assert!(!stop(container).contains("KVD_USE_DATA"));
    }
    assert_eq!(names(&volume), first);
    assert_eq!(state_for_redis(&image, &volume, &AOF), "49");
    assert_eq!(fs::read(volume.join("dump.rdb.saved")).unwrap(), saved);
    assert_eq!(contents(&volume.join("backups")), backups);
    assert_holds(&volume.join("redis-files-1"), &originals);
}

#[test]
fn the_kept_dump_gives_way_to_a_later_save_but_a_strangers_file_is_not_lost() {
    let (_shared, image) = (shared(), Image::new());
    let mut volume = image.volume();
    fs::write(volume.join("dump.rdb.saved"), "not kvd's").unwrap();
    for state in ["monday", "tuesday"] {
        let container = image.run(&volume, &[], &[]);
        let requests = format!("SET state {state}; SAVE; FLUSHALL");
        container.client().asks(&requests, "OK; OK; OK");
        container.stop();
        volume = image.copy_of(&volume);
    }
    let kept = fs::read(volume.join("redis-files-1/dump.rdb.saved")).unwrap();
    assert_eq!(kept, b"not kvd's");
    assert!(!volume.join("redis-files-2").exists());

    fs::copy(volume.join("dump.rdb.saved"), volume.join("dump.rdb")).unwrap();
    let said = image.refused(&volume, &[], &[], exit::CONFIG);
    let container = image.run(&volume, &[&choice(&said, "dump.rdb")], &[]);
    container.client().asks("GET state", "tuesday");
}

#[test]
fn a_copy_of_a_stopped_volume_starts_without_a_choice() {
    let (_shared, image) = (shared(), Image::new());
    let volume = written_by_redis(&image, &AOF);
    let container = image.run(&volume, &[], &AOF);
    container.client().asks("SAVE; SET state kvd", "OK; OK");
    container.stop();
    // This copy has new times, too.
    let copy = image.volume();
    kvd_tests::copy_folder(&volume, &copy);
    for volume in [image.copy_of(&volume), copy] {
        let container = image.run(&volume, &[], &AOF);
        container.client().asks("GETSET state copy", "kvd");
        assert!(!volume.join("appendonly.aof").exists());
        assert!(!stop(container).contains("KVD_USE_DATA"));
        assert_eq!(state_for_redis(&image, &volume, &AOF), "copy");
        assert!(!volume.join("redis-files-2").exists());
    }
}

#[test]
fn after_a_kill_no_append_only_file_hides_a_later_save() {
    let (_shared, image) = (shared(), Image::new());
    let volume = written_by_redis(&image, &AOF);
    image.run(&volume, &[], &AOF).stop();
    assert!(volume.join("appendonly.aof").exists());
    let container = image.run(&volume, &[], &AOF);
    let requests = "SET state saved; SAVE; SET state later";
    container.client().asks(requests, "OK; OK; OK");
    drop(container);
    assert_eq!(state_for_redis(&image, &volume, &AOF), "nil");
    assert_eq!(state_for_redis(&image, &volume, &[]), "saved");
    image.run(&volume, &[], &AOF).stop();
    assert_eq!(state_for_redis(&image, &volume, &AOF), "later");
}

#[test]
fn a_stop_writes_only_where_redis_would() {
    let (_shared, image) = (shared(), Image::new());
    let aof_alone = [AOF, NO_SAVE].concat();
    let saves_again = ["--save", "", "--save", "60", "1"];
    for (flags, option, state) in [
        (&[][..], "NOW", "kvd"),
        (&[], "NOSAVE", "redis"),
        (&AOF, "NOSAVE", "redis"),
        (&AOF, "SAVE", "kvd"),
        (&NO_SAVE, "NOW", "redis"),
        (&NO_SAVE, "SAVE", "kvd"),
        (&aof_alone, "NOW", "kvd"),
        (&saves_again, "NOW", "kvd"),
    ] {
        let volume = written_by_redis(&image, flags);
        let originals = contents(&volume);
        let container = image.run(&volume, &[], flags);
        container.client().asks("SET state kvd", "OK");
        shut_down(container, option);
        let found = state_for_redis(&image, &volume, flags);
        assert_eq!(found, state, "{flags:?} {option}");
        if state == "redis" {
            assert_holds(&volume, &originals);
        }
        assert_eq!(volume.join("backups").exists(), option == "SAVE");
    }
}

#[test]
fn a_member_of_a_larger_cluster_writes_nothing() {
    let (_shared, image) = (shared(), Image::new());
    let volumes = [image.volume(), image.volume()];
    let first = image.run(&volumes[0], &[], &AOF);
    let raft_addr = shown(&first.client().run("CONFIG GET raft-addr"));
    let raft_addr = raft_addr.trim_end_matches(']').split(' ').nth(1).unwrap();
    let flags = [&AOF[..], &["--join", raft_addr, "--name", "second"]].concat();
    let second = image.run(&volumes[1], &[], &flags);
    until("the member serves", || {
        !second.client().call(&["SET", "state", "kvd"]).is_error()
    });
    for (container, volume) in [second, first].into_iter().zip(volumes.iter().rev()) {
        assert!(!stop(container).contains("for Redis"));
        assert!(!volume.join("appendonly.aof").exists());
        assert!(!volume.join("dump.rdb").exists());
    }
}

#[test]
fn a_node_that_refuses_writes_for_lack_of_space_still_writes_for_redis() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let container = image.run(&volume, &[], &AOF);
    container.client().asks("SET state kvd", "OK");
    container.stop();
    let flags = [&AOF[..], &["--min-free-bytes", "1000000gb"]].concat();
    let container = image.run(&volume, &[], &flags);
    container.client().asks("SET state later", "-MISCONF");
    container.stop();
    assert_eq!(state_for_redis(&image, &volume, &AOF), "kvd");
}

#[test]
fn a_dump_that_is_copied_in_before_each_start_needs_one_choice_at_most() {
    let (_shared, image) = (shared(), Image::new());
    // Release 0.7.0 left the dump in place at a stop, as a kill does.
    for was_killed in [true, false] {
        let volume = written_by_redis(&image, &[]);
        let seed = fs::read(volume.join("dump.rdb")).unwrap();
        let copy_in = || fs::write(volume.join("dump.rdb"), &seed).unwrap();
        let container = image.run(&volume, &[], &[]);
        container.client().asks("SET state kvd", "OK");
        if was_killed {
            drop(container);
        } else {
            container.stop();
            copy_in();
            let said = image.refused(&volume, &[], &[], exit::CONFIG);
            image.run(&volume, &[&choice(&said, "kvd")], &[]).stop();
        }
        let mut files = Vec::new();
        for _ in 0..3 {
            copy_in();
            let container = image.run(&volume, &[], &[]);
            container.client().asks("GET state", "kvd");
            assert_says(&stop(container), &["to go back to that file"]);
            files.push(names(&volume));
        }
        assert_eq!(files[0], files[2]);
    }
}

#[test]
fn a_stop_that_cannot_write_only_warns() {
    let (_shared, image) = (shared(), Image::new());
    let library = image.root.path().join("lib/fail_io.so");
    install(&crate::preload::preload("fail_io"), &library);
    for fault in ["sync .kvd-dump.part", "write REDIS-FILES"] {
        let volume = written_by_redis(&image, &AOF);
        let originals = contents(&volume);
        let container = image.run(&volume, &[], &AOF);
        container.client().asks("SET state kvd", "OK");
        drop(container);

        let armed = image.new_path();
        let variables = [
            format!("LD_PRELOAD={}", library.display()),
            format!("KVD_FAIL_DIR={}", volume.display()),
            format!("KVD_FAIL_ARMED={}", armed.display()),
        ];
        let variables = variables.each_ref().map(String::as_str);
        let container = image.run(&volume, &variables, &AOF);
        fs::write(&armed, fault).unwrap();
        fs::set_permissions(&armed, Permissions::from_mode(0o644)).unwrap();
        assert_says(&stop(container), &["Redis would not find the current data"]);
        assert_holds(&volume, &originals);
        assert!(!volume.join(".kvd-dump.part").exists());
        image.run(&volume, &[], &AOF).stop();
        assert_eq!(state_for_redis(&image, &volume, &AOF), "kvd");
    }
}

/// Kills a stop before each of its steps in turn. `request` runs before the last write.
fn kill_at_every_step(flags: &[&str], request: &str) {
    let (_shared, image) = (shared(), Image::new());
    let template = written_by_redis(&image, flags);
    let mut restore_points = contents(&template);
    let container = image.run(&template, &[], flags);
    assert!(!container.client().run(request).is_error());
    container.client().asks("SET state kvd", "OK");
    drop(container);
    let dump = fs::read(template.join("dump.rdb")).unwrap();
    restore_points.push(("the last dump".into(), dump));

    let mut states = Vec::new();
    for step in 1.. {
        let volume = image.copy_of(&template);
        let killer = killer(&image, &volume, step);
        let mut container = image.start(&volume, &killer.each_ref().map(String::as_str), flags);
        if !container.comes_up() {
            continue;
        }
        // It may have been killed already.
        let _ = kill_process(Pid::from_child(&container.process), Signal::TERM);
        let has_finished = container.process.wait().unwrap().success();
        states.push(state_for_redis(&image, &volume, flags));

        image.run(&volume, &[], flags).stop();
        assert_eq!(state_for_redis(&image, &volume, flags), "kvd");
        let files = contents(&volume);
        for (name, bytes) in &restore_points {
            let is_kept = files.iter().any(|(_, found)| found == bytes);
            assert!(is_kept, "{name:?} after step {step}");
        }
        if has_finished {
            break;
        }
    }
    assert!(states.len() > 10, "{states:?}");
    states.sort();
    states.dedup();
    assert_eq!(states, ["kvd", "redis"]);
}

#[test]
fn a_killed_stop_leaves_redis_its_own_dump_or_the_new_one() {
    kill_at_every_step(&[], "PING");
}

#[test]
fn a_killed_stop_leaves_redis_the_saved_dump_or_the_new_one() {
    kill_at_every_step(&[], "SAVE");
}

#[test]
fn a_killed_stop_leaves_redis_its_own_append_only_file_or_the_new_one() {
    kill_at_every_step(&AOF, "PING");
}
