//! Any path is refused or evaluated within its limits, on any document.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::command::fuzz_json_paths(data));
