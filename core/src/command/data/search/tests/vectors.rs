//! Approximate nearest neighbours, compared with the exact ones.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{QueryContext, client, run_query};
use crate::command::test_client::{TestClient, words};
use crate::command::{Call, lookup};
use crate::resp::Reply;

/// Like embeddings, they lie far from the origin.
fn vector(random: &mut StdRng) -> Vec<u8> {
    (0..100)
        .flat_map(|_| random.random_range(3.0_f32..5.0).to_le_bytes())
        .collect()
}

/// The keys, and the bytes that were read.
fn nearest(
    client: &mut TestClient,
    query: &str,
    probe: &[u8],
    approximates: bool,
) -> (Vec<Reply>, usize) {
    let args = [
        &words("FT.SEARCH i")[..],
        &[query.as_bytes()],
        &words("NOCONTENT DIALECT 2 PARAMS 2 q"),
        &[probe],
    ]
    .concat();
    let context = QueryContext {
        approximates,
        ..QueryContext::plain(&|| Duration::ZERO)
    };
    match client.transact(|txn| {
        run_query(
            lookup(&args).unwrap(),
            &Call::new(&args, 0),
            &txn.view(),
            context,
        )
    }) {
        Ok(Some(Reply::Array(parts))) => (parts[1..].to_vec(), client.read_bytes),
        other => panic!("{query}: {other:?}"),
    }
}

#[test]
fn codes_find_nearly_all_neighbours_and_follow_changes() {
    let (mut client, mut random) = (client(), StdRng::seed_from_u64(1));
    let mut write = |client: &mut TestClient, n: usize| {
        let line = format!("HSET d:{n} t t{} v", n % 2);
        client.run_args(&[&words(&line)[..], &[&vector(&mut random)]].concat());
    };
    (0..1200).for_each(|n| write(&mut client, n));
    let fields = ["L2", "COSINE", "IP"]
        .map(|it| format!("v AS {it} VECTOR HNSW 6 TYPE FLOAT32 DIM 100 DISTANCE_METRIC {it}"));
    client.ok(&format!("FT.CREATE i SCHEMA t TAG v AS flat VECTOR FLAT 6 TYPE FLOAT32 DIM 100 DISTANCE_METRIC L2 {}", fields.join(" ")));
    client.settle();
    for n in 0..20 {
        write(&mut client, n);
        client.ok(&format!("DEL d:{}", 100 + n));
        client.ok(&format!("HDEL d:{} v", 200 + n));
        client.ok(&format!("PEXPIRE d:{} 1", 300 + n));
    }
    client.now_ms += 10;
    client.ok("DEBUG CHECK-INDEX i");
    for (query, is_exact) in [
        ("*=>[KNN 10 @L2 $q]", false),
        ("*=>[KNN 10 @IP $q]", false),
        ("@t:{t1}=>[KNN 10 @COSINE $q]", false),
        ("*=>[KNN 10 @flat $q]", true),
    ] {
        let mut found = 0;
        for _ in 0..8 {
            let probe = vector(&mut random);
            let [exact, approximate] =
                [false, true].map(|it| nearest(&mut client, query, &probe, it));
            // Other tests may have pushed the catalog out of its cache.
            assert_eq!(exact.1.abs_diff(approximate.1) < 1000, is_exact, "{query}");
            found += approximate
                .0
                .iter()
                .filter(|key| exact.0.contains(key))
                .count();
        }
        assert!(found >= 76, "{query}: {found} of 80");
    }
}

#[test]
fn an_outlier_placeholders_and_similar_vectors_of_one_document_spoil_no_answer() {
    let (mut client, mut random) = (client(), StdRng::seed_from_u64(2));
    client.ok("FT.CREATE i ON JSON SCHEMA $[*] AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 100 DISTANCE_METRIC L2");
    client.settle();
    for n in 0..400 {
        let factor = match n {
            0 => 10_000,
            1..10 => 0,
            _ => 1,
        };
        let numbers: Vec<u32> = (0..100)
            .map(|_| factor * random.random_range(3..6))
            .collect();
        let document = format!("{:?}", vec![numbers; 16]).replace(' ', "");
        client.ok(&format!("JSON.SET d:{n} $ {document}"));
    }
    let probe = vector(&mut random);
    let [exact, approximate] =
        [false, true].map(|it| nearest(&mut client, "*=>[KNN 10 @v $q]", &probe, it).0);
    assert_eq!((approximate.len(), approximate), (10, exact));
}

#[test]
fn neighbours_are_found_among_vectors_that_their_codes_cannot_tell_apart() {
    let mut client = client();
    let mut random = StdRng::seed_from_u64(3);
    let mut around = |centre: [f32; 64], spread: f32| {
        centre.map(|number| number + random.random_range(-spread..spread))
    };
    let packed = |numbers: [f32; 64]| numbers.map(f32::to_le_bytes).concat();
    let metrics = ["L2", "COSINE", "IP"];
    let fields = metrics.map(|metric| {
        format!("v AS {metric} VECTOR HNSW 6 TYPE FLOAT32 DIM 64 DISTANCE_METRIC {metric}")
    });
    client.ok(&format!("FT.CREATE i SCHEMA t TAG {}", fields.join(" ")));
    client.settle();
    let template = around([0.0; _], 1.0);
    for number in 0..1500 {
        let vector = if number < 300 {
            around([0.0; _], 1.0)
        } else {
            around(template, 0.01)
        };
        let line = format!("HSET d:{number} t t{} v", number % 3);
        client.run_args(&[&words(&line)[..], &[&packed(vector)]].concat());
    }
    for metric in metrics {
        for filter in ["*", "(-@t:{t1})"] {
            let query = format!("{filter}=>[KNN 10 @{metric} $q]");
            let mut found = 0;
            for spread in [0.01, 0.01, 0.3, 1.0] {
                let probe = packed(around(template, spread));
                let (exact, _) = nearest(&mut client, &query, &probe, false);
                let (approximate, _) = nearest(&mut client, &query, &probe, true);
                found += approximate.iter().filter(|key| exact.contains(key)).count();
            }
            assert!(found >= 38, "{query}: {found} of 40");
        }
        // The codes still spare a query about something else from measuring them.
        let query = format!("*=>[KNN 10 @{metric} $q]");
        let probe = packed(template.map(|number| -number));
        let (_, all_bytes) = nearest(&mut client, &query, &probe, false);
        let (_, bytes) = nearest(&mut client, &query, &probe, true);
        assert!(2 * bytes < all_bytes, "{query}: {bytes} of {all_bytes}");
    }
}
