//! A parsed query names only indexed fields of the right kind.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::command::fuzz_queries(data));
