//! Opens an engine's view only when a read misses the table, so that a hit never calls the engine.
//!
//! A view must not be newer than the reader's snapshot of the table. Before the flusher changes the
//! engine, it therefore opens one view for all readers that have none yet.

use std::sync::{Arc, Mutex, OnceLock};

use crate::lock::Locked as _;
use crate::storage::{Engine, EngineView, Result};

/// Shared by the readers that begin between two changes of the engine.
#[derive(Default)]
pub(super) struct FallbackView(OnceLock<Result<Arc<dyn EngineView>>>);

impl FallbackView {
    /// Keeps the engine's present state. A failure goes to the readers that need it.
    pub(super) fn capture(&self, engine: &dyn Engine) {
        self.0.get_or_init(|| engine.view().map(Arc::from));
    }

    fn view(&self, engine: &dyn Engine) -> Result<Arc<dyn EngineView>> {
        if let Some(captured) = self.0.get() {
            return captured.clone();
        }
        let own = engine.view()?;
        // After a capture the engine may have changed, so `own` may be too new.
        match self.0.get() {
            Some(captured) => captured.clone(),
            None => Ok(own.into()),
        }
    }
}

/// One reader's view of the engine.
pub(super) struct LazyView {
    /// Released once the view is open, so that a long reader holds only one.
    fallback: Mutex<Option<Arc<FallbackView>>>,
    view: OnceLock<Result<Arc<dyn EngineView>>>,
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
        opened.as_deref().map_err(Clone::clone)
    }
}
