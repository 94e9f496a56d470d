//! A snapshot that passes verification must be readable to its end.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::keyspace::stream::fuzz_stream(data));
