//! The documented paths that `kvd` 0.4.0 and its `kvd-plugin-api` add to those of 0.3.0. Frozen: if
//! this file stops compiling, add a re-export to the crate.

#![expect(unused_imports, reason = "the imports only have to resolve")]

const _: () = {
    use kvd_plugin_api::space::DELTA_CHANGES_MIN;
};
