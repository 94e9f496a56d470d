//! Frames on the Raft port, after the handshake, must not cause a panic.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::raft::transport::fuzz_frames(data));
