//! Whatever cjson decodes, it can encode and decode again.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::scripting::fuzz_json(data));
