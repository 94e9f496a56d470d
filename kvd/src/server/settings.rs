//! The settings in effect. CONFIG SET replaces them as a whole.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use kvd_core::lock::Locked as _;

use crate::config::Values;

pub(crate) struct LiveSettings {
    values: Mutex<Arc<Values>>,
    version: AtomicU64,
}

impl LiveSettings {
    pub(crate) fn new(values: Values) -> Self {
        LiveSettings {
            values: Mutex::new(values.into()),
            version: AtomicU64::new(0),
        }
    }

    pub(super) fn get(&self) -> Arc<Values> {
        self.values.locked().clone()
    }

    /// A connection keeps its copy until this changes.
    pub(super) fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    pub(super) fn replace(&self, values: Values) {
        *self.values.locked() = values.into();
        self.version.fetch_add(1, SeqCst);
    }
}
