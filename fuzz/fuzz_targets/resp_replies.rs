//! Replies must decode the same however the input is split, and survive a round trip.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::resp::fuzz_replies(data));
