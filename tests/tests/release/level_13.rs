//! The logs with flush marks that releases wrote from feature level 13 on.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use kvd::exit;
use kvd_tests::{copy_folder, done, files_below, refused, repository, shared, text};
use serde_json::Value;

use super::fixtures::{ENGINES, Fixture};

fn last_chunk(dir: &Path) -> PathBuf {
    let mut files = files_below(&dir.join("groups/0/log/chunks"));
    files.retain(|file| file.extension().is_some_and(|ending| ending == "wal"));
    files.pop().unwrap()
}

/// The tests in `fixtures` replay these logs.
#[test]
fn the_killed_logs_of_0_7_0_have_marked_entries_that_their_engines_lack() {
    let _shared = shared();
    for engine in ENGINES {
        let fixture = Fixture::unpack("0.7.0", &format!("{engine}-killed"));
        let dir = fixture.path("node0");
        let format = fixture.read("node0/groups/0/log/FORMAT");
        assert!(format.contains(r#""version": 2,"#), "{format}");
        let chunk = last_chunk(dir.as_ref());
        assert!(fs::read(&chunk).unwrap().starts_with(b"kvdF"));

        let report = done(&["data", "verify", &dir]);
        let applied = report.lines().find(|line| line.starts_with("applied"));
        let (_, applied) = applied.unwrap().rsplit_once(' ').unwrap();
        let next = (applied.parse::<u64>().unwrap() + 1).to_string();
        let log = done(&["log", "inspect", &dir, "--json", "--from", &next]);
        let marked_entries = log.lines().filter(|line| {
            let record: Value = serde_json::from_str(line).unwrap();
            record["file"] == text(&chunk)
        });
        // The second copy of the data takes more entries than this.
        assert!(marked_entries.count() > 500, "{report}");
    }
}

#[test]
fn the_marks_of_format_2_tell_a_lost_sector_from_a_torn_flush() {
    // Entry 12 covers the chunk's second sector, and its flush ends here.
    const FLUSH_END: u64 = 2496;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    copy_folder(&repository().join("tests/releases/formats/2/data"), dir);
    let verify = ["log", "verify", text(dir)];
    done(&verify);

    let chunk = File::options().write(true).open(last_chunk(dir)).unwrap();
    chunk.write_all_at(&[0; 512], 512).unwrap();
    refused(&verify, exit::CONFIG, "is damaged at byte 331");
    chunk.set_len(FLUSH_END).unwrap();
    refused(&verify, exit::TORN, "unfinished record");
}
