//! A log entry that decodes must encode to the same bytes.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::raft::entry::fuzz_entries(data));
