//! Replacing each match of a Lua pattern by itself changes nothing.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::scripting::fuzz_patterns(data));
