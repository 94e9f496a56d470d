//! Raises the number of test threads for this package only. Most of them wait in
//! `kvd_tests::schedule`, which decides how many tests really run. `--test-threads` overrides it.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=RUST_TEST_THREADS=24");
}
