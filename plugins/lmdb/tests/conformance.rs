//! The conformance suite, in its own process. The crash tests spawn children, and between fork and
//! exec a child holds its parent's file locks, even one that the parent has just closed.

#[test]
fn conforms_to_the_contract() {
    let options = &[("map_size", "4GiB")];
    kvd_plugin_api::testkit::check::<kvd_lmdb::LmdbBackend>(options);
}
