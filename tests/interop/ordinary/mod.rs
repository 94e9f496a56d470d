//! Runs generated programs of ordinary clients on Redis and on kvd, and judges what kvd does.
//!
//! `KVD_SEED` is the first program's seed, and `KVD_PROGRAMS` their number. `KVD_RELEASES_BUILT` adds
//! the builds of releases, separated by colons, whose commits kvd's are compared with.

mod commits;
mod differences;
mod finding;
mod likeness;
mod pipeline;
mod program;
mod promises;
mod run;
mod servers;
mod shape;
mod traffic;
mod trial;
mod workers;
mod wrong_outcomes;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use kvd_tests::{built, env_number, shared};

use self::finding::FaultKind;
use self::program::Program;
use self::servers::{Build, BuildKind, start_redis};
use self::trial::{Release, Trial};

const FIRST_SEED: u64 = 0;
const PROGRAMS: u64 = 120;

#[test]
fn ordinary_programs_get_the_results_of_redis_in_few_commits() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let redis = start_redis(temp.path());
    let mut kvd = Build::new(built(), BuildKind::UnderTest);
    let folders = std::env::var_os("KVD_RELEASES_BUILT");
    let folders = folders.iter().flat_map(std::env::split_paths);
    let release = |folder: PathBuf| Release {
        build: Build::new(&folder, BuildKind::Release),
        right_programs: 0,
    };
    let mut releases: Vec<Release> = folders.map(release).collect();

    let first = env_number("KVD_SEED").unwrap_or(FIRST_SEED);
    let count = env_number("KVD_PROGRAMS").unwrap_or(PROGRAMS);
    let mut failures: BTreeMap<FaultKind, Vec<String>> = BTreeMap::new();
    for seed in first..first + count {
        let trial = Trial::new(Program::generate(seed), &redis);
        for finding in trial.findings(&mut kvd, &mut releases) {
            let described = trial.describe(&finding);
            failures.entry(finding.kind).or_default().push(described);
        }
    }

    // A node that is dropped in a panic prints its log, which would bury the report.
    kvd.discard_nodes();
    for release in &mut releases {
        release.build.discard_nodes();
    }
    let mut report = String::new();
    for (kind, programs) in &failures {
        writeln!(report, "\n== {} ({})", kind.title(), programs.len()).unwrap();
        report.extend(programs.iter().map(String::as_str));
    }
    assert!(failures.is_empty(), "of {count} programs:\n{report}");
    for release in &releases {
        let right = release.right_programs;
        let folder = release.build.folder().display();
        let summary = format!("{folder} is right in {right} of {count} programs");
        println!("{summary}");
        // A release that cannot run here must not pass for one that kvd has matched.
        assert!(count < PROGRAMS || right > count / 4, "{summary}");
    }
}
