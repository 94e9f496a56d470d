//! jemalloc, which replaces the C library's `malloc` for the process and its plugins.
//!
//! Values and cache pages are allocated and freed on different threads, which fragments glibc's
//! heaps and is slower there. The workspace's `Cargo.toml` explains the page size on arm64.

#[cfg(feature = "failpoints")]
pub(crate) mod counting;

use std::ffi::CStr;
use std::ptr;
use std::sync::LazyLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use kvd_core::allowance::Heap;

#[cfg(not(feature = "failpoints"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A background thread returns free pages to the system within a second, even when the node is
/// idle. Two arenas replace four per core: few threads allocate at once, and each arena retains
/// partly used pages.
#[expect(
    unsafe_code,
    reason = "jemalloc reads its options from a symbol of this name, which nothing else has"
)]
#[unsafe(export_name = "malloc_conf")]
static OPTIONS: Options =
    Options(c"narenas:2,background_thread:true,dirty_decay_ms:1000,muzzy_decay_ms:0".as_ptr());

/// A pointer to text that lives as long as the process.
#[repr(transparent)]
struct Options(*const std::ffi::c_char);

#[expect(unsafe_code, reason = "what it points to never changes")]
unsafe impl Sync for Options {}

pub(crate) const HEAP: Heap = Heap {
    thread_bytes,
    purge,
};

/// The pages that one second frees can take more than the room that a smaller budget leaves.
const ROOMY_BUDGET_BYTES: usize = 256 << 20;
const SHORT_DECAY_MS: isize = 100;

/// Under a small budget, returns free pages sooner. That makes writes of large values slower.
#[expect(unsafe_code, reason = "jemalloc reads one `isize`")]
pub(crate) fn adapt_to_budget(bytes: usize) {
    if bytes >= ROOMY_BUDGET_BYTES {
        return;
    }
    // The first is for an arena that does not exist yet.
    for name in [
        c"arenas.dirty_decay_ms",
        c"arena.0.dirty_decay_ms",
        c"arena.1.dirty_decay_ms",
    ] {
        let (name, mut time) = (name.as_ptr(), SHORT_DECAY_MS);
        let (new, size) = ((&raw mut time).cast(), size_of::<isize>());
        unsafe { tikv_jemalloc_sys::mallctl(name, ptr::null_mut(), ptr::null_mut(), new, size) };
    }
}

#[expect(unsafe_code, reason = "this control takes no argument")]
fn purge() {
    // 4096 stands for all arenas.
    let (name, none) = (c"arena.4096.purge".as_ptr(), ptr::null_mut());
    unsafe { tikv_jemalloc_sys::mallctl(name, none, ptr::null_mut(), none, 0) };
}

#[expect(
    unsafe_code,
    reason = "jemalloc keeps a thread's counters in place while it runs"
)]
fn thread_bytes() -> i64 {
    thread_local! {
        static COUNTERS: [*const u64; 2] =
            [counter(c"thread.allocatedp"), counter(c"thread.deallocatedp")];
    }
    // Volatile, because the compiler assumes that an allocation changes no visible memory.
    COUNTERS.with(|[allocated, freed]| unsafe {
        allocated
            .read_volatile()
            .wrapping_sub(freed.read_volatile()) as i64
    })
}

/// Points to a constant if jemalloc lacks the counter.
#[expect(unsafe_code, reason = "jemalloc writes at most `size` bytes")]
fn counter(name: &CStr) -> *const u64 {
    static ABSENT: u64 = 0;
    let (mut counter, mut size) = (&raw const ABSENT, size_of::<*const u64>());
    let out = (&raw mut counter).cast();
    unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), out, &raw mut size, ptr::null_mut(), 0) };
    counter
}

/// The running threads for sockets and blocking jobs.
static POOL_THREADS: AtomicUsize = AtomicUsize::new(0);

/// Further ones only wait for a disk. A full cache for each would take half a megabyte.
static BUSY_THREADS_MAX: LazyLock<usize> =
    LazyLock::new(|| 4 * std::thread::available_parallelism().map_or(1, usize::from));
const SMALL_CACHE_BYTES_MAX: usize = 256;

#[expect(unsafe_code, reason = "jemalloc reads one `usize`")]
pub(crate) fn begin_pool_thread() {
    if POOL_THREADS.fetch_add(1, Relaxed) >= *BUSY_THREADS_MAX {
        let (name, mut bytes) = (c"thread.tcache.max".as_ptr(), SMALL_CACHE_BYTES_MAX);
        let (new, size) = ((&raw mut bytes).cast(), size_of::<usize>());
        unsafe { tikv_jemalloc_sys::mallctl(name, ptr::null_mut(), ptr::null_mut(), new, size) };
    }
}

pub(crate) fn end_pool_thread() {
    POOL_THREADS.fetch_sub(1, Relaxed);
}
