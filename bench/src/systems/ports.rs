//! Finds free ports.

use std::io;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Result, bail};

/// The lowest port used. Well-known services use lower ones.
const FIRST: u16 = 10_000;

/// The start of Linux's default ephemeral port range.
const END: u16 = 32_768;

/// An unused port below the ephemeral range, so that no outgoing connection takes it.
pub(super) fn free_port() -> Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let room = END - FIRST;
    // Concurrent runs start at different offsets.
    let offset = std::process::id().wrapping_mul(7919) % u32::from(room);
    for _ in 0..room {
        let n = u32::from(NEXT.fetch_add(1, Ordering::Relaxed) % room);
        let port = FIRST + ((offset + n) % u32::from(room)) as u16;
        let taken = |host: &str| {
            // Other errors, as on a machine without IPv6, do not mean that the port is taken.
            TcpListener::bind((host, port))
                .is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
        };
        if !taken("127.0.0.1") && !taken("::1") {
            return Ok(port);
        }
    }
    bail!("no port is free")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_skipped() {
        let port = free_port().unwrap();
        assert!((FIRST..END).contains(&port));
        let _held = TcpListener::bind(("127.0.0.1", port)).unwrap();
        for _ in 0..100 {
            assert_ne!(free_port().unwrap(), port);
        }
    }
}
