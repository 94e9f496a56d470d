//! The documented paths that `kvd` 0.7.0 and its `kvd-plugin-api` add to those of 0.6.0. Their older
//! types gain nothing. Frozen: if this file stops compiling, add a re-export to the crate.

use std::fs::File;
use std::io;
use std::ops::Range;

const _: fn(&File, Range<u64>) -> io::Result<()> = kvd_plugin_api::write_out_yielding;
