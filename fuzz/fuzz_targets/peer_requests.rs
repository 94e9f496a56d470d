//! A peer request or response that decodes must survive a round trip.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::node::fuzz_requests(data));
