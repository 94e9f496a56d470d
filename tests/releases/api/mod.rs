//! Code written against the released crates still compiles and runs.

mod paths;
mod paths_0_2_0;
mod paths_0_4_0;
mod paths_0_5_0;
mod paths_0_6_0;
mod paths_0_7_0;
mod program;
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
