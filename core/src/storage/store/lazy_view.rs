//! Opens an engine's view only when a read misses the table, so that a hit never calls the engine.
//!
//! A view must not be newer than the reader's snapshot of the table. Before the flusher changes the
//! engine, it therefore opens one view for all readers that have none yet.

use std::sync::{Arc, Mutex, OnceLock};

use super::view_closer::{OpenView, ViewCloser};
use crate::lock::Locked as _;
use crate::storage::{Engine, EngineView, Result};

/// Shared by the readers that begin between two changes of the engine.
pub(super) struct FallbackView {
    captured: OnceLock<Result<Arc<OpenView>>>,
    closer: Arc<ViewCloser>,
}

impl FallbackView {
    pub(super) fn new(closer: &Arc<ViewCloser>) -> Arc<Self> {
        Arc::new(FallbackView {
            captured: OnceLock::new(),
            closer: closer.clone(),
        })
    }

    /// Keeps the engine's present state. A failure goes to the readers that need it.
    pub(super) fn capture(&self, engine: &dyn Engine) {
        self.captured.get_or_init(|| self.open(engine));
    }

    fn open(&self, engine: &dyn Engine) -> Result<Arc<OpenView>> {
        self.closer.open(|| engine.view()).map(Arc::new)
    }

    fn view(&self, engine: &dyn Engine) -> Result<Arc<OpenView>> {
        if let Some(captured) = self.captured.get() {
            return captured.clone();
        }
        let own = self.open(engine)?;
        // After a capture the engine may have changed, so `own` may be too new.
        match self.captured.get() {
            Some(captured) => captured.clone(),
            None => Ok(own),
        }
    }
}

/// One reader's view of the engine.
pub(super) struct LazyView {
    /// Released once the view is open, so that a long reader holds only one.
    fallback: Mutex<Option<Arc<FallbackView>>>,
    view: OnceLock<Result<Arc<OpenView>>>,
}

impl LazyView {
    pub(super) fn new(fallback: Arc<FallbackView>) -> Self {
        LazyView {
            fallback: Mutex::new(Some(fallback)),
            view: OnceLock::new(),
        }
    }

    pub(super) fn open(&self, engine: &dyn Engine) -> Result<&dyn EngineView> {
        let opened = self.view.get_or_init(|| {
            let fallback = self.fallback.locked().take();
            fallback.expect("a view is opened once").view(engine)
        });
        match opened {
            Ok(view) => Ok(&**view.get()),
            Err(error) => Err(error.clone()),
        }
    }
}
