//! The tests that `cargo test --workspace` leaves out: the process tests that `main.rs` does not
//! name, and the rest of the simulation.

#![allow(
    clippy::disallowed_methods,
    reason = "tests of real processes live in real time"
)]

mod cluster;
mod commands;
mod dialogue;
mod durability;
mod eviction;
mod operations;
mod plugins;
mod preload;
mod release;
mod shards;
mod slow;

use std::process::Command;

/// Tests start in the order of their names, so this one is the first. It takes no permit, so that
/// it uses the CPU time that the others leave while they wait.
#[test]
fn a_long_simulation_passes_and_detects_the_injected_bugs() {
    let built = kvd_tests::cargo()
        .args(["test", "--locked", "--workspace", "--test", "simulation"])
        .args(["--no-run", "--message-format=json-render-diagnostics"])
        .output()
        .unwrap();
    plugins::plugin_kit::succeeds(&built);
    let artifact = serde_json::Deserializer::from_slice(&built.stdout)
        .into_iter::<serde_json::Value>()
        .map(Result::unwrap)
        .find(|it| it["target"]["name"] == "simulation")
        .expect("cargo names the program");
    let program = artifact["executable"].as_str().unwrap();
    let output = Command::new(program).arg("--long").output().unwrap();
    plugins::plugin_kit::succeeds(&output);
    println!("{}", String::from_utf8_lossy(&output.stdout));
}
