//! The volumes that a release's image took over from Redis.
//!
//! Unpacking gives the files new inodes and times, as a copy of the volume does. So the node must
//! recognize Redis's files by the hashes of their contents that the release recorded.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use kvd_tests::{Client, built, done, files_below, free_port, repository, shared, text, until};

use super::fixtures::Fixture;
use crate::dialogue::Dialogue as _;

const RELEASES: [&str; 1] = ["0.7.0"];

/// Redis's dump and append-only file.
const REDIS_FILES: [&str; 4] = [
    "dump.rdb",
    "appendonlydir/appendonly.aof.manifest",
    "appendonlydir/appendonly.aof.2.base.rdb",
    "appendonlydir/appendonly.aof.2.incr.aof",
];

/// The image's entry point as a plain process. Dropping it kills the server.
struct Container {
    process: Child,
    addr: String,
}

impl Container {
    /// Runs the command that the release ran, in a folder of the fixture, and waits until it serves.
    fn run(fixture: &Fixture, volume: &str) -> Self {
        let docker = repository().join("deploy/docker");
        let dockerfile = fs::read_to_string(docker.join("Dockerfile")).unwrap();
        let (_, stage) = dockerfile.split_once(" AS redis\n").unwrap();
        let variables = stage
            .lines()
            .take_while(|line| !line.starts_with("FROM "))
            .filter_map(|line| line.strip_prefix("ENV "))
            .flat_map(|line| line.split(' '))
            .map(|pair| pair.split_once('=').unwrap());
        let addr = format!("127.0.0.1:{}", free_port());
        let log = fixture.path("log");
        let process = Command::new(docker.join("docker-entrypoint.sh"))
            .args(["redis-server", "--appendonly", "yes"])
            .current_dir(fixture.path(volume))
            .env_clear()
            .envs(variables)
            .envs(fixture.clock_variables())
            .env("PATH", format!("{}:/usr/bin:/bin", text(built())))
            .env("SKIP_DROP_PRIVS", "1")
            // A new container has a new host name.
            .env("KVD_DEFAULT_NAME", "next-container")
            .env("KVD_ADDR", &addr)
            .env("KVD_RAFT_ADDR", format!("127.0.0.1:{}", free_port()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let mut container = Container { process, addr };
        until("the container serves", || {
            let status = container.process.try_wait().unwrap();
            let said = fs::read_to_string(&log).unwrap();
            assert_eq!(status, None, "{said}");
            said.contains("Ready to accept connections")
        });
        container
    }

    fn client(&self) -> Client {
        Client::connect(&self.addr).unwrap()
    }

    /// Checks the keys that each of these stages wrote.
    fn check(&self, stages: &[&str]) {
        self.client().asks("GET stages", &stages.len().to_string());
        for stage in stages {
            let mut client = self.client();
            for (requests, replies) in [
                ("GET #:string; EXPIRETIME #:string", "value; 32503680000"),
                ("LRANGE #:list 0 -1; SMEMBERS #:set", "[a b]; [member]"),
                ("ZSCORE #:zset member; HGET #:hash field", "1.5; value"),
                ("XRANGE #:stream - +", "[[1-1 [field value]]]"),
                ("SELECT 1; GET #:other", "OK; value"),
            ] {
                client.asks(&requests.replace('#', stage), replies);
            }
        }
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn redis_files_in(folder: &str) -> [Vec<u8>; 4] {
    REDIS_FILES.map(|name| fs::read(Path::new(folder).join(name)).unwrap())
}

/// `originals` is the fixture's folder with Redis's own files, and `stages` are its writes.
fn check_volume(fixture: &Fixture, originals: &str, stages: &[&str]) {
    let originals = redis_files_in(&fixture.path(originals));
    // The second start reads the record that this version's save has written.
    for starts in ["1", "2"] {
        let container = Container::run(fixture, "volume");
        container.check(stages);
        let mut client = container.client();
        client.asks("INCR starts", starts);
        client.asks("SAVE", "OK");
    }

    // Only Redis's files were moved aside: neither a dump of kvd, nor the node.
    let moved = redis_files_in(&fixture.path("volume/redis-files-1"));
    assert!(moved == originals);
    for name in ["appendonlydir", "redis-files-2", "replaced-1"] {
        let path = fixture.path(&format!("volume/{name}"));
        assert!(!fs::exists(path).unwrap(), "{name}");
    }
    let backups = files_below(fixture.path("volume/backups").as_ref());
    assert_eq!(backups.len(), 1, "{backups:?}");
    done(&["snapshot", "verify", text(&backups[0])]);

    fs::create_dir(fixture.path("restored")).unwrap();
    let dump = fixture.path("volume/dump.rdb");
    fs::copy(dump, fixture.path("restored/dump.rdb")).unwrap();
    let container = Container::run(fixture, "restored");
    container.check(stages);
    container.client().asks("GET starts", "2");
}

#[test]
fn the_image_continues_beside_the_files_that_a_release_imported() {
    let _shared = shared();
    for release in RELEASES {
        let fixture = Fixture::unpack(release, "volume-imported");
        check_volume(&fixture, "volume", &["base", "appended", "imported"]);
    }
}

#[test]
fn the_image_keeps_the_writes_after_the_save_of_a_release_and_replaces_its_dump() {
    let _shared = shared();
    for release in RELEASES {
        let fixture = Fixture::unpack(release, "volume-saved");
        let stages = ["base", "appended", "imported", "unsaved"];
        check_volume(&fixture, "volume/redis-files-1", &stages);
    }
}
