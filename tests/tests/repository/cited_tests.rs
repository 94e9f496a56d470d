//! The tests that the manual cites exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use kvd_tests::{files_below, repository};

/// The names of all functions that are tests.
fn tests() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for folder in ["core/src", "kvd/src", "plugin-api", "plugins", "tests"] {
        for file in files_below(&repository().join(folder)) {
            gather(&file, &mut found);
        }
    }
    found
}

fn gather(path: &Path, found: &mut BTreeSet<String>) {
    if path.extension().is_none_or(|extension| extension != "rs") {
        return;
    }
    let text = fs::read_to_string(path).unwrap();
    let mut is_test = false;
    for line in text.lines().map(str::trim_start) {
        if line.starts_with("#[test]") || line.starts_with("#[tokio::test") {
            is_test = true;
        } else if let Some((_, rest)) = line.split_once("fn ")
            && !line.starts_with("//")
        {
            let name = rest.split(['(', '<']).next().unwrap_or_default();
            if std::mem::take(&mut is_test) {
                found.insert(name.to_owned());
            }
        }
    }
}

/// The names in a constant list of the simulation, as `simulation:NAME`.
fn simulated(file: &str, constant: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(repository().join("tests/simulation").join(file)).unwrap();
    let all = text.split_once(&format!("const {constant}")).unwrap().1;
    let all = all.split_once("];").unwrap().0;
    let names = all.split('"').skip(1).step_by(2);
    names.map(|name| format!("simulation:{name}")).collect()
}

/// Asserts that each cell of a column `test` or `tests` names existing tests, in backquotes.
/// Returns the number of these cells.
fn check_citations(page: &str) -> usize {
    let page = fs::read_to_string(repository().join(page)).unwrap();
    let mut known = tests();
    known.extend(simulated("bugs.rs", "ALL"));
    known.extend(simulated("run.rs", "OPTIONS"));
    let mut count = 0;
    for table in page.replace("\\|", "").split("\n\n") {
        let mut rows = table.lines().filter(|line| line.starts_with('|'));
        let heads: Vec<_> = rows.next().unwrap_or_default().split('|').collect();
        let is_tests = |head: &&str| matches!(head.trim(), "test" | "tests");
        let Some(column) = heads.iter().position(is_tests) else {
            continue;
        };
        for row in rows.skip(1) {
            count += 1;
            let cells: Vec<_> = row.split('|').collect();
            assert_eq!(cells.len(), heads.len(), "the columns differ: {row}");
            assert!(cells[column].contains('`'), "no test is named: {row}");
            for name in cells[column].split('`').skip(1).step_by(2) {
                assert!(known.contains(name), "there is no test '{name}': {row}");
            }
        }
    }
    count
}

#[test]
fn every_hazard_names_existing_tests() {
    assert!(check_citations("docs/internals/hazards.md") > 50);
}

#[test]
fn every_guarantee_names_existing_tests() {
    assert!(check_citations("docs/internals/promises.md") > 10);
}
