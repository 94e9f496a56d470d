//! The engine's properties for reports, which must not wait for one of its writes.

use std::sync::Mutex;

use kvd_core::lock::Locked as _;
use kvd_core::storage::Engine;

/// The names and values that were read last.
#[derive(Default)]
pub(super) struct LastProperties(Mutex<Vec<(String, String)>>);

impl LastProperties {
    pub(super) fn refresh(&self, engine: &dyn Engine) {
        let with_value = |name: String| engine.property(&name).map(|value| (name, value));
        let properties = engine
            .properties()
            .into_iter()
            .filter_map(with_value)
            .collect();
        *self.0.locked() = properties;
    }

    pub(super) fn get(&self) -> Vec<(String, String)> {
        self.0.locked().clone()
    }
}
