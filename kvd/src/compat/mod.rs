//! Paths and types of release 0.1.0 that kvd itself does not use, kept so that programs compile.

pub(crate) mod config;
mod memtable;
mod txn;

/// Now in [`crate::env`](mod@crate::env).
pub mod clock {
    pub use crate::env::SystemClock;
}

/// Now [`crate::env`](mod@crate::env).
pub mod doors {
    pub use crate::env::{Env as Doors, *};
}

/// Now in [`crate::env`](mod@crate::env).
pub mod net {
    pub use crate::env::Tcp;
}

pub mod speculation;
