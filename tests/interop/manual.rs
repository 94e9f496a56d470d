//! The manual as the tarball, the .deb and the image hold it. The scripts need GNU's tools.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvd_tests::repository;

fn packaging(script: &str, folder: &Path) -> String {
    let script = repository().join("packaging").join(script);
    let output = Command::new(script).arg(folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_packaged_manual_has_no_dead_link() {
    let temp = tempfile::tempdir().unwrap();
    packaging("manual", temp.path());
    assert_eq!(packaging("dead-links", temp.path()), "");

    // The runbook keeps its link to this file, and the check notices when the file is missing.
    fs::remove_file(temp.path().join("deploy/kubernetes/restore.yaml")).unwrap();
    let dead = packaging("dead-links", temp.path());
    assert!(dead.contains("deploy/README.md "), "{dead}");
}
