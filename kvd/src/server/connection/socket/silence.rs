//! Asks the kernel how long a client was silent before it closed.
//!
//! A connection cannot time that itself while a sync blocks its thread, or while the process is frozen.
//! It then finds the request and the close together.

use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::time::Duration;

/// The time from a closed client's last byte to its close, if the kernel's timers show it.
pub(super) fn before_close(socket: BorrowedFd<'_>) -> Option<Duration> {
    // Each field is an age in milliseconds. A close counts as an acknowledgement.
    let info = tcp_info(socket)?;
    if info.tcpi_last_data_sent < info.tcpi_last_data_recv {
        // The last acknowledgement may be that of a reply.
        return None;
    }
    let silence_ms = info
        .tcpi_last_data_recv
        .checked_sub(info.tcpi_last_ack_recv)?;
    Some(Duration::from_millis(silence_ms.into()))
}

#[expect(unsafe_code, reason = "rustix lacks this option")]
fn tcp_info(socket: BorrowedFd<'_>) -> Option<libc::tcp_info> {
    // SAFETY: all its fields are integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut size = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the descriptor is open, and the kernel writes at most `size` bytes.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut size,
        )
    };
    (result == 0).then_some(info)
}
