//! The features that a program which embeds kvd inherits from it.

/// The features of a dependency, without those that only tests and plugins enable.
fn features_of(package: &str) -> Vec<String> {
    let output = kvd_tests::cargo()
        .args(["tree", "--locked", "--package=kvd", "--edges=normal"])
        .args(["--depth=0", "--format={f}", "--invert", package])
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{output:?}");
    let features = String::from_utf8(output.stdout).unwrap();
    features.trim().split(',').map(str::to_owned).collect()
}

#[test]
fn an_embedder_without_a_subscriber_gets_log_records() {
    let features = features_of("tracing");
    assert!(features.contains(&"log".to_owned()), "{features:?}");
}

#[test]
fn an_embedder_may_enable_the_vendored_lua() {
    let features = features_of("mlua-sys");
    assert!(features.contains(&"vendored".to_owned()), "{features:?}");
}
