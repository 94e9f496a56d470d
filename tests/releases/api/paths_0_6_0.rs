//! The documented paths that `kvd` 0.6.0 and its `kvd-plugin-api` add to those of 0.5.0. Their older
//! types gain nothing. Frozen: if this file stops compiling, add a re-export to the crate.

const _: [&str; 2] = {
    use kvd_plugin_api::tuning::{CONCURRENT_READS, READ_AHEAD};

    [CONCURRENT_READS, READ_AHEAD]
};
