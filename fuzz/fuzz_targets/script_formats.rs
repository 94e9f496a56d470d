//! Logged script effects, shebangs and FUNCTION RESTORE payloads must decode without a panic.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::scripting::fuzz_formats(data));
