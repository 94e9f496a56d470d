//! Methods of [`Memtable`] that the store no longer needs.

use crate::storage::Memtable;

impl Memtable {
    /// The changes of all these memtables, of which the last is the newest.
    pub fn joined<L: AsRef<Memtable>>(layers: &[L]) -> Memtable {
        let mut joined = Memtable::new();
        for layer in layers {
            joined.absorb(layer.as_ref().clone());
        }
        joined
    }

    /// Does nothing.
    pub fn seal(&mut self) {}
}
