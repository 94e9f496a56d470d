//! The conformance suite, in its own process. The crash tests spawn children, and between fork and
//! exec a child holds its parent's file locks, even one that the parent has just closed.

#[test]
fn conforms_to_the_contract() {
    kvd_plugin_api::testkit::check::<kvd_redb::RedbBackend>(&[("cache_size", "16MiB")]);
}
