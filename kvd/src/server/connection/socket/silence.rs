//! Asks the kernel how long a client has been silent.
//!
//! A connection cannot time that itself while a sync blocks its thread, or while the process is frozen.
//! It then finds the request and the close together.

use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::time::Duration;

use tokio::time::Instant;

/// The kernel's ages may be wrong by a tick of its clock.
const TICK_MAX: Duration = Duration::from_millis(10);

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

/// The bytes that wait in the kernel, if all of them had arrived at `moment`.
pub(super) fn unread_since(socket: BorrowedFd<'_>, moment: Instant) -> Option<usize> {
    let unread = rustix::io::ioctl_fionread(socket).ok()?;
    let silence = Duration::from_millis(tcp_info(socket)?.tcpi_last_data_recv.into());
    (silence >= moment.elapsed() + TICK_MAX).then_some(unread as usize)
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
