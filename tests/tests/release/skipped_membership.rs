//! Directories in which an offline tool of release 0.4.0 skipped the first membership.

use kvd_tests::{Node, assert_equal_replicas, shared};

use super::fixtures::Fixture;
use crate::dialogue::Dialogue as _;

#[test]
fn a_start_restores_the_membership_that_an_offline_tool_skipped() {
    let _shared = shared();
    let fixture = Fixture::unpack("0.4.0", "skipped-membership");
    // Only the first still has entry 0 in its log.
    for name in ["saved", "compacted"] {
        let root = fixture.path(name);
        let mut nodes = ["node0", "node1"].map(|name| Node::new(root.as_ref(), name, "redb"));
        nodes[0].start();
        nodes[0].client().asks("INCR n", "6");
        nodes[0].kill();
        kvd_tests::join(&mut nodes);
        nodes[1].client().asks("INCR n", "7");
        assert_equal_replicas(&nodes);
    }
}
