//! The servers that consecutive rows share.

use anyhow::Result;

use super::{Spec, System};
use crate::setup::Setup;

/// Running systems. Dropping one stops it.
#[derive(Default)]
pub(crate) struct Pool(Vec<(Spec, System)>);

impl Pool {
    /// The system for `spec`, started if necessary.
    pub(crate) fn get(&mut self, spec: Spec, setup: &Setup) -> Result<&mut System> {
        let at = self.position(spec).unwrap_or(self.0.len());
        if at == self.0.len() {
            self.0.push((spec, System::start(spec, setup)?));
        }
        Ok(&mut self.0[at].1)
    }

    /// Stops all but the `wanted` systems, of which kvd is the first. A new kvd gets a new
    /// baseline too, so that both start with the same data.
    pub(crate) fn retain(&mut self, wanted: &[Spec]) {
        match wanted.first().and_then(|kvd| self.position(*kvd)) {
            Some(_) => self.0.retain(|(spec, _)| wanted.contains(spec)),
            None => self.clear(),
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    fn position(&self, wanted: Spec) -> Option<usize> {
        self.0.iter().position(|(spec, _)| *spec == wanted)
    }
}
