//! Whatever cmsgpack unpacks, it can pack.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::scripting::fuzz_msgpack(data));
