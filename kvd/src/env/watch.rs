//! Reads a watch channel without holding its lock.
//!
//! A borrow is a read lock that lasts to the end of its statement. A second one on the same thread
//! deadlocks if a sender has come in between, so `clippy.toml` bans borrows elsewhere.

#![expect(clippy::disallowed_methods, reason = "the guard ends here")]

use tokio::sync::watch::{Receiver, Sender};

/// Either end of a watch channel.
pub(crate) trait Watched<T> {
    /// A copy of the current value.
    fn current(&self) -> T;
}

impl<T: Clone> Watched<T> for Receiver<T> {
    fn current(&self) -> T {
        self.borrow().clone()
    }
}

impl<T: Clone> Watched<T> for Sender<T> {
    fn current(&self) -> T {
        self.borrow().clone()
    }
}
