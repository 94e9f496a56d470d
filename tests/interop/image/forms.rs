//! Commands, users and health checks. Each container has a network of its own, with the usual ports.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::Path;
use std::process::Command;

use kvd::exit;
use kvd_tests::{assert_says, leave_out, shared};

use super::{Container, Image, run_redis};

/// A container's address on its network. It is no loopback address.
const HOST: &str = "192.0.2.1";

const REDIS_USER: u32 = 999;

/// `None` on a machine that cannot give a process a network and a user.
fn image() -> Option<Image> {
    let mut probe = Command::new("unshare");
    probe.args(["--net", "ip", "link", "set", "lo", "up"]);
    if !probe.output().is_ok_and(|output| output.status.success()) {
        leave_out(
            "the image's network and users",
            "it needs root and iproute2",
        );
        return None;
    }
    Some(Image::new())
}

/// `prefix` has variables, or a program that starts the entry point.
fn start(image: &Image, volume: &Path, prefix: &[&str], args: &[&str]) -> Container {
    let script = format!("ip link set lo up && ip address add {HOST}/32 dev lo && exec env \"$@\"");
    let prefix = [&["unshare", "--net", "sh", "-c", &script, "sh"], prefix].concat();
    image.spawn(image.command(volume, &prefix, args), 6379)
}

/// All that a shell command prints in the container's network.
fn exec(image: &Image, container: &Container, line: &str) -> String {
    let pid = container.process.id().to_string();
    let words = ["nsenter", "--net", "--target", &pid, "sh", "-c", line];
    let output = image.exec(image.root.path(), &words).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text).trim().to_owned()
}

/// What another container of the network gets.
fn neighbour(image: &Image, container: &Container, request: &str) -> String {
    let line = format!("redis-cli --no-auth-warning -h {HOST} {request}");
    exec(image, container, &line)
}

fn server_pid(image: &Image, container: &Container) -> String {
    let info = exec(image, container, "redis-cli INFO server");
    let pid = info
        .lines()
        .find_map(|line| line.strip_prefix("process_id:"));
    pid.expect(&info).to_owned()
}

fn server_user(image: &Image, container: &Container) -> u32 {
    let process = format!("/proc/{}", server_pid(image, container));
    fs::metadata(process).unwrap().uid()
}

#[test]
fn every_form_of_command_serves_its_network_as_a_standalone_redis() {
    let _shared = shared();
    let Some(image) = image() else { return };
    let volume = image.volume();
    for name in ["redis.conf", "settings"] {
        fs::write(volume.join(name), "dir ./\nappendonly yes\n").unwrap();
    }
    let absolute = image.root.path().join("bin/redis-server");
    let forms: [&[&str]; 12] = [
        &[],
        &["--appendonly", "yes", "--save", "60", "1"],
        &["redis.conf"],
        &["settings", "--save", ""],
        &["redis-server"],
        &[
            "redis-server",
            "redis.conf",
            "--maxmemory-policy",
            "noeviction",
        ],
        &["valkey-server", "--save", "30", "1"],
        &[absolute.to_str().unwrap()],
        &["sh", "-c", "exec redis-server --appendonly yes"],
        &["sh", "-c", "exec docker-entrypoint.sh valkey-server"],
        &[
            "sh",
            "-c",
            "exec redis-server - <<END\nappendonly yes\nEND\n",
        ],
        &["kvd", "--timeout", "0"],
    ];
    for (earlier, args) in forms.into_iter().enumerate() {
        let container = start(&image, &volume, &[], args).serving();
        let ask = |request| neighbour(&image, &container, request);
        assert_eq!(ask("INCR starts"), (earlier + 1).to_string(), "{args:?}");
        assert_says(
            &ask("INFO"),
            &["redis_mode:standalone", "cluster_enabled:0"],
        );
        assert_says(&ask("-p 16379 PING"), &["Connection refused"]);
        assert_says(&ask("-p 19000 PING"), &["Connection refused"]);
        for check in ["redis-cli ping", "valkey-cli ping"] {
            assert_eq!(exec(&image, &container, check), "PONG");
        }
        assert_eq!(server_user(&image, &container), REDIS_USER, "{args:?}");
        assert_says(&container.log(), &["6379 needs no password"]);
        container.stop();
    }
}

#[test]
fn any_other_program_runs_unchanged() {
    let (_shared, image) = (shared(), Image::new());
    let volume = image.volume();
    let run = |args: &[&str]| image.command(&volume, &[], args).output().unwrap();
    let echo = run(&[
        "sh",
        "-c",
        "printf '%s|' \"$@\"; exit 3",
        "sh",
        "a b",
        "",
        "*",
    ]);
    assert_eq!(
        (echo.status.code(), &*echo.stdout),
        (Some(3), &b"a b||*|"[..])
    );
    assert!(
        run(&["redis-cli", "--version"])
            .stdout
            .starts_with(b"redis-cli 7.0.")
    );
    assert!(run(&["kvd", "version"]).stdout.starts_with(b"kvd "));
    assert_eq!(run(&["redis-sentinel-x"]).status.code(), Some(127));
    assert_eq!(fs::read_dir(&volume).unwrap().count(), 0);
}

#[test]
fn a_configured_protection_wins() {
    let _shared = shared();
    let Some(image) = image() else { return };
    let password = "exec redis-server --requirepass \"$SECRET\"";
    let cases: [(&[&str], &[&str], &str); 9] = [
        (&[], &["--requirepass", "x"], "NOAUTH"),
        (&["SECRET=x"], &["sh", "-c", password], "NOAUTH"),
        (&["VALKEY_EXTRA_FLAGS=--requirepass x"], &[], "NOAUTH"),
        (&["KVD_REQUIREPASS=x"], &[], "NOAUTH"),
        (&[], &["--aclfile", "users.acl"], "NOAUTH"),
        (&[], &["--protected-mode", "yes"], "DENIED"),
        (&[], &["protected.conf"], "DENIED"),
        (&[], &["--bind", "127.0.0.1"], "Connection refused"),
        (&[], &["local.conf"], "Connection refused"),
    ];
    for (variables, args, refusal) in cases {
        let volume = image.volume();
        fs::write(volume.join("users.acl"), "user default on >x ~* +@all\n").unwrap();
        fs::write(volume.join("protected.conf"), "protected-mode yes\n").unwrap();
        fs::write(volume.join("local.conf"), "bind 127.0.0.1 -::1\n").unwrap();
        let container = start(&image, &volume, variables, args).serving();
        assert_says(&neighbour(&image, &container, "SET a 1"), &[refusal]);
        if refusal == "NOAUTH" {
            assert_eq!(neighbour(&image, &container, "-a x SET a 1"), "OK");
        }
        assert!(!container.log().contains("needs no password"), "{args:?}");
    }
}

#[test]
fn the_server_runs_as_redis_or_as_the_given_user() {
    let _shared = shared();
    let Some(image) = image() else { return };
    let as_1000 = ["setpriv", "--reuid=1000", "--regid=1000", "--clear-groups"];
    let as_redis = ["setpriv", "--reuid=999", "--regid=999", "--clear-groups"];
    let cases: [(u32, &[&str], u32); 6] = [
        (0, &[], REDIS_USER),
        (REDIS_USER, &[], REDIS_USER),
        (REDIS_USER, &as_redis, REDIS_USER),
        (1000, &as_1000, 1000),
        (0, &["SKIP_DROP_PRIVS=1"], 0),
        (0, &["setpriv", "--bounding-set=-setuid,-setgid"], 0),
    ];
    for (owner, prefix, user) in cases {
        let (volume, outside) = (image.volume(), image.volume());
        run_redis("redis-server", &volume, &[], &["SET a 1", "SAVE"]);
        symlink(&outside, volume.join("link")).unwrap();
        for (path, mode) in [(volume.join("dump.rdb"), 0o600), (volume.clone(), 0o700)] {
            chown(&path, Some(owner), Some(owner)).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let container = start(&image, &volume, prefix, &[]).serving();
        assert_eq!(server_user(&image, &container), user, "{prefix:?}");
        assert_eq!(neighbour(&image, &container, "INCR a"), "2");
        assert_eq!(neighbour(&image, &container, "SAVE"), "OK");
        assert_eq!(fs::metadata(&outside).unwrap().uid(), 0);
    }

    let mut container = start(&image, &image.volume(), &as_1000, &[]);
    assert!(!container.comes_up());
    assert_eq!(container.process.wait().unwrap().code(), Some(exit::IO));
    assert_says(&container.log(), &["user 1000 must be able to write"]);
}
