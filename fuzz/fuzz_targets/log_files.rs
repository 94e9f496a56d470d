//! A log file is read up to its first torn or corrupt record, and no further.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::raft::log::fuzz_log(data));
