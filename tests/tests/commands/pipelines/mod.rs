//! A pipeline behaves as its commands do one by one, however the server batches it.

mod generator;
mod observed;
mod tracking;

use kvd_tests::{
    Node, assert_equal_replicas, cluster, env_number, follower, rounds, shards, shared,
};

use self::generator::Mix;
use self::observed::{Observed, Pace, Source, assert_same, observe};

/// The seeds of a test. Tests with different numbers get different ones.
fn seeds(test: u64) -> impl Iterator<Item = u64> {
    let first = env_number("KVD_SEED").unwrap_or(1) + test * 1000;
    (first..).take(rounds(1, 20))
}

/// Sends the same pipelines whole and one by one, and compares what they did. The messages of each
/// source must be equal, and those of the `ordered` sources must also interleave alike.
fn compare(node: &Node, mix: Mix, test: u64, ordered: &[Source]) {
    for seed in seeds(test) {
        let pipelines = generator::pipelines(mix, seed);
        let expected = observe(node, mix, &pipelines, Pace::OneByOne);
        let found = observe(node, mix, &pipelines, Pace::Whole);
        for source in ordered {
            let is_heard = |observed: &Observed| !observed.messages_of(&[*source]).is_empty();
            assert!(expected.iter().any(is_heard), "no message of {source:?}");
        }
        for ((pipeline, expected), found) in pipelines.iter().zip(expected).zip(found) {
            let context = format!("seed {seed}: {}", pipeline.join("; "));
            assert_same("reply", &found.replies, &expected.replies, &context);
            assert_same("data", &found.data, &expected.data, &context);
            let each = [Source::Publish, Source::Script, Source::Keyspace];
            for sources in each.chunks(1).chain([ordered]) {
                let expected = expected.messages_of(sources);
                assert_same("message", &found.messages_of(sources), &expected, &context);
            }
            found.assert_no_publish_is_overtaken(&context);
        }
    }
}

#[test]
fn a_pipeline_equals_its_commands_one_by_one() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"]);
    compare(&nodes[0], Mix::Light, 0, &[Source::Publish, Source::Script]);
}

#[test]
fn a_pipeline_that_is_cut_equals_its_commands() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory"]);
    compare(&nodes[0], Mix::Heavy, 1, &[Source::Publish, Source::Script]);
}

/// A script's message comes from the leader, so a later PUBLISH may overtake it.
#[test]
fn a_pipeline_through_a_follower_equals_its_commands() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory", "memory"]);
    for mix in [Mix::Heavy, Mix::Light] {
        compare(follower(&nodes), mix, 2, &[Source::Publish]);
    }
    assert_equal_replicas(&nodes);
}

#[test]
fn a_pipeline_on_a_shard_equals_its_commands() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = shards::even(temp.path(), 2, 1, &[]);
    let ordered = [Source::Publish, Source::Script];
    compare(&shards[0][0], Mix::Light, 3, &ordered);
}

#[test]
fn a_pipeline_at_level_11_equals_its_commands() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "memory").env("KVD_MAX_FEATURE_LEVEL", "11");
    node.start();
    for mix in [Mix::Heavy, Mix::Light] {
        compare(&node, mix, 4, &[Source::Publish, Source::Script]);
    }
    assert_eq!(node.info_number("raft_feature_level"), 11);
}

#[test]
fn a_pipeline_causes_the_keyspace_notifications_of_its_commands() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"]);
    nodes[0]
        .client()
        .run("CONFIG SET notify-keyspace-events KA");
    compare(
        &nodes[0],
        Mix::Light,
        5,
        &[Source::Publish, Source::Keyspace],
    );
}
