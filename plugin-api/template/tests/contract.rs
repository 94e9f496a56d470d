//! The conformance suite and the crash test.
//!
//! If the engine claims DURABLE, add a test that calls `testkit::crash::check_power` like `check`
//! below. A kill keeps unsynced data, so only a simulated power loss reveals a missing sync.

use kvd_engine_name::Engine;

#[test]
fn keeps_the_contract() {
    kvd_plugin_api::testkit::check::<Engine>(&[]);
}

#[test]
fn recovers_after_a_kill() {
    let this = "recovers_after_a_kill";
    kvd_plugin_api::testkit::crash::check::<Engine>(this, 5, &[]);
}
