//! The handshake must terminate, and must reject a peer without the secret.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kvd::raft::transport::fuzz_handshake(data));
