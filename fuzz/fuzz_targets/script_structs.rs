//! No struct format or data may cause a panic.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::scripting::fuzz_structs(data));
