//! Paths and types of earlier releases that kvd itself does not use, kept so that programs compile.

mod adapter;
pub(crate) mod config;
pub(crate) mod node;
pub(crate) mod server;
pub(crate) mod service;
pub(crate) mod settings;

pub use crate::raft::apply::{executor, position, replay, state_machine};
pub use crate::raft::snapshot::spool;

/// Now in [`crate::env`](mod@crate::env).
pub mod clock {
    pub use crate::env::SystemClock;
}

/// Now [`crate::env`](mod@crate::env).
pub mod doors {
    pub use crate::env::{Env as Doors, *};
}

/// The identity of each start of a node.
pub mod incarnation {
    pub use crate::data_dir::incarnation::{Incarnation, Incarnations};
}

/// Statistics of durations.
pub mod timing {
    pub use crate::metrics::timing::{Timing, percentile};
}

/// Now in [`crate::env`](mod@crate::env).
pub mod net {
    pub use crate::env::Tcp;
}

pub mod speculation;
