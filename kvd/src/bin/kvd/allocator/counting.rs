//! In a build for tests, counts the allocations of kvd's own code.

use std::alloc::{GlobalAlloc, Layout};
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tikv_jemallocator::Jemalloc;

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

/// Connects to the Unix socket that `FAILPOINT_ALLOCATIONS` names, and answers each byte from it
/// with the count so far. An answer allocates nothing.
#[expect(
    clippy::disallowed_methods,
    reason = "the thread belongs to the process, not to a node"
)]
pub(crate) fn start_reporting() {
    let Some(path) = std::env::var_os("FAILPOINT_ALLOCATIONS") else {
        return;
    };
    let mut socket = UnixStream::connect(path).expect("the test listens on the socket");
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            socket.read_exact(&mut [0])?;
            socket.write_all(&ALLOCATIONS.load(Relaxed).to_le_bytes())?;
        }
    });
}

#[expect(unsafe_code, reason = "each call is passed to jemalloc unchanged")]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Relaxed);
        unsafe { Jemalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Relaxed);
        unsafe { Jemalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Relaxed);
        unsafe { Jemalloc.realloc(memory, layout, size) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        unsafe { Jemalloc.dealloc(memory, layout) }
    }
}
