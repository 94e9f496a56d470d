//! Requests must parse the same however the input is split.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::resp::fuzz_requests(data));
