//! Events, and the ranks and encodings that hashing practically never produces.

use proptest::prelude::*;

use super::*;
use crate::command::test_client::TestClient;

#[test]
fn changes_and_merges_emit_pfadd() {
    TestClient::new().assert_events(&[
        ("PFADD h a", "new:h pfadd:h"),
        ("PFADD h a", ""),
        ("PFMERGE h", "pfadd:h"),
    ]);
}

#[test]
fn a_rank_above_32_needs_the_dense_encoding() {
    let mut sketch = Sketch::empty();
    assert!(sketch.raise(0, 32) && sketch.sparse().is_some());
    assert!(sketch.raise(REGISTERS - 1, 33) && sketch.sparse().is_none());
    assert!(matches!(sketch.ranks(), [32, 0, .., 0, 33]));
}

#[test]
fn estimates_grow_with_the_ranks_and_saturate() {
    let counts: Vec<_> = (0..64).map(|rank| cardinality(&[rank; _])).collect();
    assert!(counts.is_sorted());
    assert_eq!((counts[0], counts[63]), (0, i64::MAX));
}

#[test]
fn runs_must_cover_exactly_all_registers() {
    let decodes = |body: &[u8]| sparse::Sparse::decode(body).is_some();
    assert!(decodes(b"\x7f\xfe\x80") && decodes(&b"\x40\x00".repeat(REGISTERS)));
    for body in [
        &b""[..],
        b"\x7f",
        b"\x7f\xfe",
        b"\x7f\xfe\x81",
        b"\x7f\xff\x00",
        &b"\x7f\xfe".repeat(9),
    ] {
        assert!(!decodes(body), "{body:?}");
    }
}

proptest! {
    #[test]
    fn crowded_runs_round_trip(raises in prop::collection::vec((0..20_usize, 1..4_u8), 0..60)) {
        let (mut sketch, mut model) = (Sketch::empty(), [0; REGISTERS]);
        for (index, rank) in raises {
            prop_assert_eq!(sketch.raise(index, rank), rank > model[index]);
            model[index] = model[index].max(rank);
        }
        prop_assert!(Sketch::decode(&sketch.encode()).unwrap().ranks() == model);
    }
}
