//! Closes an engine's views, so that no reader waits for the flusher's call in doing so.
//!
//! Readers share a view, and the last one to finish may be an I/O thread that has read only the table.
//! On an engine with one lock, closing the view would block that thread until the call returns.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use crate::lock::Locked as _;
use crate::storage::{EngineView, Result};

pub(super) struct ViewCloser<V = Box<dyn EngineView>> {
    /// Held exclusively during a call, and shared while a view closes.
    gate: RwLock<()>,
    /// Grows when a call begins and when it ends, so it is odd during one.
    phase: AtomicU64,
    deferred: Mutex<Vec<V>>,
}

/// A view that closes through its [`ViewCloser`].
pub(super) struct OpenView<V = Box<dyn EngineView>> {
    view: Option<V>,
    opened_in_phase: u64,
    closer: Arc<ViewCloser<V>>,
}

impl<V> ViewCloser<V> {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(ViewCloser {
            gate: RwLock::default(),
            phase: AtomicU64::new(0),
            deferred: Mutex::default(),
        })
    }

    pub(super) fn open(self: &Arc<Self>, open: impl FnOnce() -> Result<V>) -> Result<OpenView<V>> {
        let opened_in_phase = self.phase.load(Ordering::SeqCst);
        Ok(OpenView {
            view: Some(open()?),
            opened_in_phase,
            closer: self.clone(),
        })
    }

    /// Runs a call of the flusher. The older views that are dropped meanwhile close after it.
    pub(super) fn during<T>(&self, call: impl FnOnce() -> T) -> T {
        let gate = self.gate.write().unwrap_or_else(PoisonError::into_inner);
        self.phase.fetch_add(1, Ordering::SeqCst);
        let result = call();
        self.phase.fetch_add(1, Ordering::SeqCst);
        drop(gate);
        self.close_deferred();
        result
    }

    pub(super) fn close_deferred(&self) {
        let views = std::mem::take(&mut *self.deferred.locked());
        drop(views);
    }
}

impl<V> OpenView<V> {
    pub(super) fn get(&self) -> &V {
        self.view.as_ref().expect("it is taken only by drop")
    }

    /// A call during which a view could open does not block views. Deferring those would let them
    /// pile up.
    fn has_opened_in_running_call(&self) -> bool {
        let phase = self.closer.phase.load(Ordering::SeqCst);
        phase == self.opened_in_phase && !phase.is_multiple_of(2)
    }
}

impl<V> Drop for OpenView<V> {
    fn drop(&mut self) {
        let view = self.view.take();
        let gate = self.closer.gate.try_read();
        if gate.is_ok() || self.has_opened_in_running_call() {
            drop(view);
        } else {
            self.closer.deferred.locked().extend(view);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_view_from_before_the_running_call_closes_after_it() {
        let closer = ViewCloser::new();
        let engine = Arc::new(());
        let open = || closer.open(|| Ok(engine.clone())).unwrap();
        let open_views = || Arc::strong_count(&engine) - 1;

        drop(open());
        assert_eq!(open_views(), 0);
        let older = open();
        let from_last_call = closer.during(open);
        closer.during(|| {
            drop([older, from_last_call, open()]);
            assert_eq!(open_views(), 2);
        });
        assert_eq!(open_views(), 0);
    }
}
