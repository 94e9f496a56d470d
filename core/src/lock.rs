//! Locks a mutex whose holders do not panic.

use std::sync::{Mutex, MutexGuard};

pub trait Locked<T> {
    /// Panics if the mutex is poisoned.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T> Locked<T> for Mutex<T> {
    #[inline]
    #[track_caller]
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().expect("no panic while held")
    }
}
