//! Compatibility with released versions: their data still opens, and code written against their
//! crates still compiles and runs.

mod archive;
mod backup_set;
mod fixtures;
mod level_10;
mod level_4;
mod level_9;
mod paths;
mod paths_0_2_0;
mod paths_0_4_0;
mod program;
mod shards;
mod skipped_membership;
#[macro_use]
#[rustfmt::skip]
mod types;
#[rustfmt::skip]
mod types_0_2_0;
#[rustfmt::skip]
mod types_0_3_0;
#[rustfmt::skip]
mod types_0_4_0;

use kvd_tests::{free_port, shared};

#[test]
fn a_program_written_against_0_1_0_still_runs() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    program::main(&temp.path().join("node0"), free_port(), free_port()).unwrap();
}
