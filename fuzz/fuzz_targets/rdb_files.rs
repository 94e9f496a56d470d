//! Whatever an import stores from an RDB file must export as a readable file.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::command::fuzz_rdb(data));
