//! Which files of a volume go to Redis's user.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use kvd_tests::{assert_says, leave_out, shared, tls};

use super::{Image, run_redis};
use crate::dialogue::Dialogue as _;

const REDIS_USER: u32 = 999;
const OTHER_USER: u32 = 70;

fn image() -> Option<Image> {
    if !rustix::process::geteuid().is_root() {
        leave_out("the owners of the image's files", "it needs root");
        return None;
    }
    Some(Image::new())
}

fn write(volume: &Path, name: &str, text: &str) {
    let path = volume.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Makes everything in the volume this user's, and closes it to all others.
fn make_private(volume: &Path, user: u32) {
    let script = format!("chown -Rh {user}:{user} . && chmod -R go= .");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).current_dir(volume);
    assert!(shell.status().unwrap().success());
}

#[track_caller]
fn assert_owner(volume: &Path, names: &str, user: u32) {
    for name in names.split_whitespace() {
        let owner = volume.join(name).symlink_metadata().unwrap().uid();
        assert_eq!(owner, user, "{name}");
    }
}

#[test]
fn the_files_of_another_service_keep_their_owner() {
    let _shared = shared();
    let Some(image) = image() else { return };
    let (volume, aof) = (image.volume(), ["--appendonly", "yes"]);
    run_redis("redis-server", &volume, &aof, &["SET a 1", "SAVE"]);
    let others = "postgres/base/1 dump/notes notes.txt kvd-exporter/state";
    others.split(' ').for_each(|name| write(&volume, name, "x"));
    // The second start finds kvd's files with another owner, as after a copy of the volume.
    for count in ["2", "3"] {
        make_private(&volume, OTHER_USER);
        let container = image.run(&volume, &[], &aof);
        container.client().asks("INCR a", count);
        container.client().asks("SAVE", "OK");
        let status = fs::read_to_string(format!("/proc/{}/status", container.process.id()));
        let ids = ["Uid:\t999\t999\t999\t999", "Gid:\t999\t999\t999\t999"];
        let status = status.unwrap();
        assert_says(&status, &ids);
        assert_says(&status, &["CapPrm:\t0000000000000000"]);
        container.stop();
        assert_owner(&volume, others, OTHER_USER);
        assert_owner(
            &volume,
            "postgres postgres/base dump kvd-exporter",
            OTHER_USER,
        );
        assert_owner(&volume, ". NODE groups/0/log dump.rdb", REDIS_USER);
    }

    make_private(&volume, OTHER_USER);
    let save = ["kvd", "snapshot", "save", "saved.snap", "--from", "."];
    let saved = image.command(&volume, &[], &save).output().unwrap();
    assert!(saved.status.success(), "{saved:?}");
    assert_owner(&volume, "NODE saved.snap", REDIS_USER);
    assert_owner(&volume, others, OTHER_USER);
}

#[test]
fn a_folder_with_the_backups_of_another_service_keeps_its_owner() {
    let _shared = shared();
    let Some(image) = image() else { return };
    let volume = image.volume();
    write(&volume, "backups/postgres.sql", "x");
    make_private(&volume, OTHER_USER);
    let container = image.run(&volume, &[], &[]);
    assert_says(&container.log(), &["needs another backup-dir"]);
    container.stop();
    let container = image.run(&volume, &[], &["--backup-dir", "copies"]);
    container.client().asks("SAVE", "OK");
    assert_owner(&volume, "backups backups/postgres.sql", OTHER_USER);
}

#[test]
fn what_the_configuration_names_changes_its_owner_but_only_in_the_volume() {
    let _shared = shared();
    let Some(image) = image() else { return };
    let (volume, outside) = (image.volume(), image.volume());
    let certificate = tls::authority().server();
    let settings = format!(
        "include conf.d/*.conf\ndir {}/apps/redis\nunixsocket ../../run/redis.sock\n\
         logfile ../../logs/redis.log\npidfile {}/link/pid\nbackup-dir ../../copies\n\
         tls-port {}\ntls-auth-clients no\ntls-cert-file ../../live/cert.pem\n",
        volume.display(),
        volume.display(),
        kvd_tests::free_port(),
    );
    write(&volume, "etc/redis", &settings);
    let acl = format!("aclfile {}/acl/users", volume.display());
    write(&volume, "conf.d/acl.conf", &acl);
    write(&volume, "acl/users", "user default on >x ~* +@all");
    write(
        &volume,
        "keys/1.pem",
        &(certificate.cert + &certificate.key),
    );
    let others = "etc/nginx conf.d/notes keys/2.pem live/x run/x logs/x copies/x apps/web/x \
        apps/redis/notes";
    for name in others.split_whitespace() {
        write(&volume, name, "x");
    }
    run_redis(
        "redis-server",
        &volume.join("apps/redis"),
        &[],
        &["SET a 1", "SAVE"],
    );
    symlink("../keys/1.pem", volume.join("live/cert.pem")).unwrap();
    for link in ["link", "apps/redis/kvd-link"] {
        symlink(&outside, volume.join(link)).unwrap();
    }
    write(&outside, "pid", "x");
    make_private(&volume, 0);
    // With the sticky bit, as in the image.
    fs::set_permissions(&volume, Permissions::from_mode(0o1700)).unwrap();

    let container = image.run(&volume, &[], &["redis-server", "etc/redis"]);
    let mut client = container.client();
    client.asks("GET a; AUTH x; GET a; SAVE", "-NOAUTH; OK; 1; OK");
    let named = "etc/redis conf.d/acl.conf acl/users keys/1.pem logs/redis.log run/redis.sock";
    assert_owner(&volume, named, REDIS_USER);
    assert_owner(&volume, others, 0);
    assert_owner(&outside, ". pid", 0);
}

#[test]
fn root_needs_no_access_to_a_volume_that_is_redis_own() {
    let _shared = shared();
    let Some(image) = image() else { return };
    let volume = image.volume();
    write(&volume, "redis.conf", "requirepass x");
    make_private(&volume, REDIS_USER);
    let hardened = ["setpriv", "--bounding-set=-all,+setuid,+setgid"];
    let container = image.run(&volume, &hardened, &["redis.conf"]);
    container.client().asks("GET a; AUTH x", "-NOAUTH; OK");
}
