//! Differential tests of the data types: seeded command sequences get the same replies from kvd and
//! a reference server, in RESP2 and RESP3.

use std::fs;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, env_number, repetitions, repository, shared};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::grammar::{Comparison, Grammar};
use crate::programs::Redis;

#[test]
fn data_types_reply_as_in_redis_7_4() {
    compare_with("redis-server-7", &[], "redis", &[]);
}

#[test]
fn data_types_reply_as_in_redis_7_0_at_feature_level_6() {
    compare_with("redis-server", &[], "redis", &["--max-feature-level=6"]);
}

#[test]
fn newer_commands_reply_as_in_valkey_9() {
    compare_with("valkey-server", &[], "valkey", &[]);
}

#[test]
fn commands_of_redis_8_reply_as_in_redis_8() {
    // With ACKED, Redis may stop trimming at the end of a node and leave acknowledged entries.
    let one_node = [
        "--stream-node-max-entries",
        "0",
        "--stream-node-max-bytes",
        "0",
    ];
    compare_with("redis-server-8", &one_node, "redis-8", &[]);
}

fn compare_with(program: &str, program_flags: &[&str], folder: &str, kvd_flags: &[&str]) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let reference = Redis::start_with(program, temp.path(), program_flags);
    let mut node = Node::new(temp.path(), "node", "redb").with(kvd_flags);
    node.start();
    let (mut grammars, mut failures) = (0, Vec::new());
    for file in fs::read_dir(repository().join("tests/interop/sequences").join(folder)).unwrap() {
        let path = file.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let seed = env_number("KVD_SEED").unwrap_or(1);
        let (grammar, mut random) = (Grammar::parse(&text), StdRng::seed_from_u64(seed));
        for (protocol, database) in [("2", "0"), ("3", "9")] {
            let mut clients = [node.client(), Client::connect(&reference.addr).unwrap()];
            for client in &mut clients {
                for command in [
                    ["HELLO", protocol],
                    ["FLUSHALL", "SYNC"],
                    ["SELECT", database],
                ] {
                    assert!(!client.call(&command).is_error());
                }
            }
            if let Err(difference) = run(&grammar, &mut random, &mut clients) {
                failures.push(format!(
                    "{}, RESP{protocol}, KVD_SEED={seed}: {difference}",
                    path.display()
                ));
            }
        }
        grammars += 1;
    }
    assert!(
        grammars > 0 && failures.is_empty(),
        "{}",
        failures.join("\n")
    );
}

/// Sends pipelines of random length, so that reads run both alone and in the log.
fn run(
    grammar: &Grammar<'_>,
    random: &mut StdRng,
    clients: &mut [Client; 2],
) -> Result<(), String> {
    let mut sent = 0;
    while sent < repetitions("KVD_REQUESTS", 1500, 30_000) {
        let pipeline: Vec<_> = (0..random.random_range(1..16))
            .map(|_| grammar.command(random))
            .collect();
        let bytes: Vec<u8> = pipeline
            .iter()
            .flat_map(|(_, args)| kvd_tests::request(args))
            .collect();
        clients
            .iter_mut()
            .for_each(|client| client.send_raw(&bytes).unwrap());
        for (comparison, args) in pipeline {
            let [ours, theirs] = clients
                .each_mut()
                .map(|client| canonical(&client.receive().unwrap(), comparison));
            if ours != theirs {
                return Err(format!(
                    "command {sent}: {:.400}\n  kvd: {ours:.600}\n  expected: {theirs:.600}",
                    args.join(" ")
                ));
            }
            sent += 1;
        }
    }
    Ok(())
}

/// A text that is equal for equivalent replies.
fn canonical(reply: &Reply, comparison: Comparison) -> String {
    let (kind, parts): (_, Vec<&Reply>) = match (reply, comparison) {
        (Reply::Array(parts), _) => ('*', parts.iter().collect()),
        (Reply::Set(parts), _) => ('~', parts.iter().collect()),
        (Reply::Map(pairs), _) => (
            '%',
            pairs.iter().flat_map(|(key, value)| [key, value]).collect(),
        ),
        // kvd keeps the text of Redis 7.0.
        (Reply::Error(text), _) if text.starts_with("ERR Unbalanced") => return "-ERR".to_owned(),
        (Reply::Error(text), _) => return format!("-{text}"),
        (_, Comparison::Shape) => return format!("{:?}", std::mem::discriminant(reply)),
        (Reply::Bulk(text), _) => return shortest(text),
        _ => return format!("{reply:?}"),
    };
    let (inner, sorted_by) = match comparison {
        Comparison::Exact | Comparison::Shape => (comparison, usize::MAX),
        Comparison::Unordered => (Comparison::Exact, 1),
        Comparison::Pairs => (Comparison::Exact, 2),
    };
    let parts: Vec<String> = parts
        .into_iter()
        .map(|part| canonical(part, inner))
        .collect();
    let mut groups: Vec<String> = parts
        .chunks(sorted_by)
        .map(|group| group.join(" "))
        .collect();
    groups.sort();
    format!("{kind}[{}]", groups.join(" "))
}

/// Redis 7.0 prints doubles with 17 digits. Later versions usually print as few as identify them, but
/// 4e23 becomes 399999999999999970000000.
fn shortest(text: &[u8]) -> String {
    let text = text.escape_ascii().to_string();
    let is_padded = text.len() > 20 && text.trim_matches(['-', '0']).len() <= 17;
    match text.parse() {
        Ok(double) if text.contains('e') || text.contains('.') && text.len() > 15 || is_padded => {
            format!("'{}'", kvd::resp::number::format_double(double))
        }
        _ => format!("'{text}'"),
    }
}
