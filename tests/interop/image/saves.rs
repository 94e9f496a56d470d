//! SAVE and BGSAVE, as backup scripts use them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{Client, assert_error, assert_says, files_below, shared, until};

use super::{Image, assert_holds, choice, contents, killer, run_redis};
use crate::dialogue::{Dialogue as _, shown};
use crate::programs::Redis;

const AOF: [&str; 2] = ["--appendonly", "yes"];

/// A new volume with only this file, as its dump.
fn restored(image: &Image, file: &Path) -> PathBuf {
    let volume = image.volume();
    fs::copy(file, volume.join("dump.rdb")).unwrap();
    volume
}

/// What a real Redis finds in the file.
fn state_in(image: &Image, file: &Path) -> String {
    let redis = Redis::start(&restored(image, file));
    shown(&Client::connect(&redis.addr).unwrap().run("GET state"))
}

#[test]
fn a_script_copies_a_dump_with_every_earlier_write() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let flags = ["--appendonly", "yes", "--dbfilename", "app.rdb"];
    run_redis(
        "redis-server",
        &volume,
        &flags,
        &["SET state redis", "SAVE"],
    );
    let (originals, dump) = (contents(&volume), volume.join("app.rdb"));
    let container = image.run(&volume, &[], &flags);
    let mut client = container.client();
    client.asks("CONFIG GET dbfilename", "[dbfilename app.rdb]");
    client.asks("CONFIG GET dir", &format!("[dir {}]", volume.display()));
    client.asks("CONFIG SET dbfilename other.rdb", "-ERR");

    client.asks("SET state saved; SAVE", "OK; OK");
    assert_eq!(state_in(&image, &dump), "saved");
    assert!(!volume.join("appendonlydir").exists());

    let before = client.run("LASTSAVE");
    until("the next second begins", || {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        Reply::Int(now.as_secs() as i64) != before
    });
    client.asks(
        "SET state background; BGSAVE",
        "OK; Background saving started",
    );
    until("LASTSAVE changes", || client.run("LASTSAVE") != before);
    assert_eq!(state_in(&image, &dump), "background");

    client.asks("SET state unsaved", "OK");
    drop(container);
    let container = image.run(&volume, &[], &flags);
    container.client().asks("GET state; SAVE", "unsaved; OK");
    assert!(!container.log().contains("KVD_USE_DATA"));
    assert_holds(&volume.join("redis-files-1"), &originals);
    assert!(!volume.join("redis-files-2").exists());
}

#[test]
fn a_dump_of_save_is_restored_into_a_new_volume_or_in_place() {
    let (_shared, image) = (shared(), Image::new());
    let (volume, dump) = (image.volume(), Path::new("dump.rdb"));
    let container = image.run(&volume, &[], &AOF);
    container.client().asks("SET state monday; SAVE", "OK; OK");
    let monday = restored(&image, &volume.join(dump)).join(dump);
    container
        .client()
        .asks("SET state tuesday; SAVE; FLUSHALL", "OK; OK; OK");
    let tuesday = restored(&image, &volume.join(dump)).join(dump);
    container.stop();

    for flags in [&AOF[..], &[]] {
        let container = image.run(&restored(&image, &monday), &[], flags);
        container.client().asks("GET state", "monday");
    }

    fs::copy(&tuesday, volume.join(dump)).unwrap();
    let said = image.refused(&volume, &[], &AOF, exit::CONFIG);
    let container = image.run(&volume, &[&choice(&said, "dump.rdb")], &AOF);
    container.client().asks("GET state; SAVE", "tuesday; OK");
    container.stop();

    fs::copy(&monday, volume.join(dump)).unwrap();
    let said = image.refused(&volume, &[], &AOF, exit::CONFIG);
    let container = image.run(&volume, &[&choice(&said, "dump.rdb")], &AOF);
    container.client().asks("GET state", "monday");
}

#[test]
fn a_save_keeps_a_dump_that_someone_has_put_there() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let container = image.run(&volume, &[], &[]);
    container.client().asks("SAVE", "OK");
    fs::write(volume.join("dump.rdb"), "not kvd's").unwrap();
    container.client().asks("SAVE", "OK");
    let kept = fs::read(volume.join("redis-files-1/dump.rdb")).unwrap();
    assert_eq!(kept, b"not kvd's");
    fs::set_permissions(volume.join("dump.rdb"), Permissions::from_mode(0o000)).unwrap();
    container.client().asks("SAVE", "OK");
    assert!(volume.join("redis-files-2/dump.rdb").exists());
}

#[test]
fn shutdown_save_stops_only_with_a_new_dump() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let mut container = image.run(&volume, &[], &[]);
    fs::create_dir_all(volume.join("dump.rdb/folder")).unwrap();
    let mut client = container.client();
    client.asks("SET state last; SHUTDOWN SAVE", "OK; -ERR");
    fs::remove_dir_all(volume.join("dump.rdb")).unwrap();
    assert!(client.try_call(&["SHUTDOWN", "SAVE"]).is_err());
    assert!(container.process.wait().unwrap().success());
    assert_eq!(state_in(&image, &volume.join("dump.rdb")), "last");
}

#[test]
fn a_save_that_fails_says_so_and_leaves_lastsave() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let container = image.run(&volume, &[], &[]);
    fs::create_dir_all(volume.join("dump.rdb/folder")).unwrap();
    let mut client = container.client();
    assert_error(client.call(&["SAVE"]), "cannot write the RDB file");
    let info = shown(&client.run("INFO persistence"));
    assert_says(&info, &["rdb_last_bgsave_status:err", "rdb_saves:0"]);
    fs::remove_dir_all(volume.join("dump.rdb")).unwrap();
    client.asks("SAVE", "OK");
}

#[test]
fn each_of_fifty_savers_finds_its_own_write_in_the_dump() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let container = image.run(&volume, &[], &[]);
    std::thread::scope(|scope| {
        for number in 0..50 {
            let (mut client, dump) = (container.client(), volume.join("dump.rdb"));
            scope.spawn(move || {
                let key = format!("<saver-{number}>");
                client.asks(&format!("SET {key} x; SAVE"), "OK; OK");
                assert!(String::from_utf8_lossy(&fs::read(dump).unwrap()).contains(&key));
            });
        }
    });
}

#[test]
fn saves_survive_a_kill_at_every_step() {
    let (_shared, image) = (shared(), Image::new());
    let template = image.volume();
    run_redis(
        "redis-server",
        &template,
        &AOF,
        &["SET state redis", "SAVE"],
    );
    let originals = contents(&template);
    let container = image.run(&template, &[], &AOF);
    container.client().asks("SET state kvd", "OK");
    // A stop would move Redis's files aside already.
    drop(container);
    let mut kills_in_saves = 0;
    for step in 1.. {
        let volume = image.copy_of(&template);
        let killer = killer(&image, &volume, step);
        let mut container = image.start(&volume, &killer.each_ref().map(String::as_str), &AOF);
        if container.comes_up() {
            // The second save replaces a dump with other contents.
            let saved = Client::connect(&container.addr()).and_then(|mut client| {
                client.try_call(&["SAVE"])?;
                client.try_call(&["INCR", "saves"])?;
                client.try_call(&["SAVE"])
            });
            if let Ok(reply) = saved {
                assert_eq!(reply, Reply::Ok);
                break;
            }
            kills_in_saves += 1;
        }
        drop(container);
        image
            .run(&volume, &[], &AOF)
            .client()
            .asks("GET state", "kvd");
        let files = files_below(&volume);
        for (name, bytes) in &originals {
            let is_kept =
                |file: &PathBuf| file.ends_with(name) && fs::read(file).unwrap() == *bytes;
            assert!(files.iter().any(is_kept), "{name:?} after step {step}");
        }
    }
    assert!(kills_in_saves > 20, "only {kills_in_saves} steps");
}
