//! A node's environment: network, worker threads, wall clock, randomness, tasks.
//!
//! A node is built from these and holds no global state, so a test can hand it a simulated world.
//! Monotonic time is `tokio::time::Instant`, which a paused runtime controls.

mod clock;
mod descriptors;
mod disk_probe;
pub(crate) mod disk_share;
mod lane;
mod memory;
mod net;
mod polls;
mod resolver;
mod space;
mod tasks;
mod unix;
mod watch;
mod workers;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};

use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

pub use self::clock::SystemClock;
pub(crate) use self::descriptors::DescriptorBudget;
pub use self::descriptors::raise_descriptor_limit;
#[doc(hidden)]
pub use self::disk_probe::probe_disk;
pub(crate) use self::disk_probe::uncached_read_time;
#[doc(hidden)]
pub use self::disk_share::engine_pieces;
pub(crate) use self::lane::{Lane, NotingProgress, note_progress};
pub(crate) use self::memory::{MemoryLimits, available_memory};
pub use self::net::Tcp;
pub(crate) use self::net::{discard_unsent_at_close, is_local, is_own_source};
pub(crate) use self::polls::next_poll;
#[doc(hidden)]
pub use self::resolver::Resolver;
pub(crate) use self::space::{is_in_memory, usable_space};
pub(crate) use self::tasks::scoped_rng;
pub use self::tasks::{NodeScope, in_scope, spawn, spawn_on};
pub use self::unix::SocketFile;
pub(crate) use self::watch::Watched;
pub use self::workers::{Queue, READ_THREADS, Threads, Worker};

/// A boxed future, so that the traits stay object-safe.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A bidirectional connection.
pub trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin {
    /// Unused; kept for implementations written against release 0.1.0.
    #[doc(hidden)]
    fn aside(&self) -> Option<Arc<dyn Aside>> {
        None
    }

    /// Whether the connection is encrypted.
    fn is_tls(&self) -> bool {
        false
    }

    /// Whether the connection is over a unix socket.
    #[doc(hidden)]
    fn is_unix(&self) -> bool {
        false
    }

    /// Probes the peer after `idle` without traffic, if the transport can.
    ///
    /// # Errors
    ///
    /// The operating system refused the option.
    fn enable_keepalive(&self, _idle: std::time::Duration) -> io::Result<()> {
        Ok(())
    }

    /// The operating system's socket, if there is one.
    #[doc(hidden)]
    fn socket(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
        None
    }

    /// The socket's file descriptor, for CLIENT LIST.
    #[doc(hidden)]
    fn descriptor(&self) -> Option<std::os::fd::RawFd> {
        self.socket()
            .map(|socket| std::os::fd::AsRawFd::as_raw_fd(&socket))
    }

    /// Prepares a move to another runtime: the result registers the connection with the runtime
    /// that calls it. Returns the connection as the error if it cannot move.
    fn detach(self: Box<Self>) -> Result<Detached, Stream>;
}

/// A connection that is being moved from one runtime to another.
pub type Detached = Box<dyn FnOnce() -> io::Result<Stream> + Send>;

impl Io for tokio::io::DuplexStream {
    fn detach(self: Box<Self>) -> Result<Detached, Stream> {
        Err(self)
    }
}

impl<R, W> Io for tokio::io::Join<R, W>
where
    R: AsyncRead + Send + Sync + Unpin + 'static,
    W: AsyncWrite + Send + Sync + Unpin + 'static,
{
    fn detach(self: Box<Self>) -> Result<Detached, Stream> {
        Err(self)
    }
}

/// Unused; kept for implementations written against release 0.1.0.
#[doc(hidden)]
pub trait Aside: Send + Sync {
    /// Writes as many bytes as possible without blocking.
    ///
    /// # Errors
    ///
    /// `WouldBlock` if nothing can be written now; any other error means that the connection has
    /// failed.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;
}

/// A connection over any transport.
pub type Stream = Box<dyn Io>;

/// Opens and accepts connections.
pub trait Net: Send + Sync {
    /// Listens on `addr`, `host:port`; port 0 picks a free one.
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;

    /// Connects to `addr`, `host:port`, with Nagle's algorithm disabled.
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>>;

    /// Waits for the addresses of `addr`; none if it does not resolve. A command calls this before a
    /// first contact, so that a slow resolver does not use up the time for connecting.
    #[doc(hidden)]
    fn look_up<'a>(&'a self, _addr: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        Box::pin(async { Vec::new() })
    }

    /// Starts to look up `addr`, which may be needed later.
    #[doc(hidden)]
    fn prefetch(&self, _addr: &str) {}

    /// Completes an accepted peer connection, for example with a TLS handshake. The caller bounds
    /// the time.
    #[doc(hidden)]
    fn negotiate(&self, stream: Stream) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async { Ok(Incoming::Ready(stream)) })
    }
}

/// The outcome of [`Net::negotiate`].
#[doc(hidden)]
pub enum Incoming {
    Ready(Stream),
    /// A plain connection where TLS is required. It is good only for saying so.
    LacksTls(Stream),
}

/// A bound address.
pub trait Listener: Send {
    /// The next connection with its peer's address as text.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>>;

    /// The address that was bound, with its real port.
    fn local_addr(&self) -> String;
}

/// Starts the workers that may block: log writes, apply, snapshots.
pub trait Workers: Send + Sync {
    /// Calls `run` on a dedicated thread after each wake-up. Wake-ups during a call are coalesced
    /// into one more call. Returning `false` ends the worker.
    fn start(&self, name: &'static str, run: Box<dyn FnMut() -> bool + Send>) -> Arc<dyn Wake>;

    /// Runs a blocking job, such as a long read, on a thread pool.
    fn run(&self, job: Box<dyn FnOnce() + Send>);
}

/// Runs a blocking `job` and returns its result; `None` if it panicked.
pub async fn blocking<T: Send + 'static>(
    workers: &dyn Workers,
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, wait) = oneshot::channel();
    // The caller may have been cancelled.
    workers.run(Box::new(move || drop(done.send(job()))));
    wait.await.ok()
}

/// Wakes one worker.
pub trait Wake: Send + Sync {
    /// Schedules the worker to run again. Never blocks.
    fn wake(&self);
}

/// Monotonic time since an arbitrary origin, for timing engine calls.
pub fn stopwatch() -> std::time::Duration {
    static BEGAN: OnceLock<tokio::time::Instant> = OnceLock::new();
    BEGAN.get_or_init(tokio::time::Instant::now).elapsed()
}

/// The wall clock. Only a leader stamps entries with it, through a guard against jumps.
pub trait Clock: Send + Sync {
    /// Microseconds since the Unix epoch, by this machine's clock.
    fn wall_us(&self) -> u64;

    /// The same in milliseconds.
    fn wall_ms(&self) -> u64 {
        self.wall_us() / 1000
    }

    /// Monotonic time that also counts while the machine is suspended. A lease is timed by it.
    #[doc(hidden)]
    fn since_boot(&self) -> std::time::Duration {
        clock::since_boot()
    }
}

/// The environment of one node.
#[derive(Clone)]
pub struct Env {
    /// Connections.
    pub net: Arc<dyn Net>,
    /// Blocking work.
    pub workers: Arc<dyn Workers>,
    /// Wall time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub random: Random,
}

/// A node's only source of randomness.
#[derive(Clone)]
pub struct Random(Arc<Mutex<StdRng>>);

impl Random {
    /// A deterministic source with this seed.
    pub fn from_seed(seed: u64) -> Self {
        Random(Arc::new(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    /// A source seeded by the operating system.
    pub fn from_os() -> Self {
        Self::from_seed(rand::random())
    }

    /// The next number.
    pub fn next(&self) -> u64 {
        self.0
            .lock()
            .expect("the generator cannot panic")
            .next_u64()
    }
}

/// Bytes for a secret. [`Random`] is not fit for one: its seed has 64 bits, and clients see its output.
pub(crate) fn secret_bytes(len: usize) -> Vec<u8> {
    std::iter::repeat_with(rand::random).take(len).collect()
}
