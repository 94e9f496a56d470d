//! The engine calls that have not returned, for a watchdog on another thread.
//!
//! A call claims a slot, and counts there each time that it enters or leaves the engine. A count that
//! stays the same inside the engine is a call without progress. No clock is read.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::Call;

/// Further concurrent calls are not tracked.
const SLOTS: usize = 64;

/// A slot's low bits are 0 if it is free, [`OUTSIDE`], or 1 more than the kind of call. The others
/// count.
const STATE: u64 = 0xf;
const OUTSIDE: u64 = STATE;

#[derive(Debug, Default)]
#[repr(align(64))]
struct Slot(AtomicU64);

#[derive(Debug)]
pub(super) struct RunningCalls([Slot; SLOTS]);

/// One call, until this is dropped.
pub(super) struct RunningCall<'a> {
    slot: Option<&'a Slot>,
    inside: u64,
}

fn next(value: u64, state: u64) -> u64 {
    (value | STATE).wrapping_add(1) | state
}

impl RunningCalls {
    pub(super) fn new() -> Self {
        RunningCalls(std::array::from_fn(|_| Slot::default()))
    }

    /// Tries the slots from `first` on.
    #[inline]
    pub(super) fn begin(&self, call: Call, first: usize) -> RunningCall<'_> {
        let inside = call as u64 + 1;
        let claim = |value| (value & STATE == 0).then(|| next(value, inside));
        let mut slots = self.0[first..].iter();
        let slot = slots.find(|slot| slot.0.try_update(Relaxed, Relaxed, claim).is_ok());
        RunningCall { slot, inside }
    }

    pub(super) fn list(&self) -> impl Iterator<Item = (Call, u64)> {
        (0..).zip(&self.0).filter_map(|(n, slot)| {
            let value = slot.0.load(Relaxed);
            let call = Call::ALL.get(((value & STATE) as usize).checked_sub(1)?)?;
            Some((*call, value.wrapping_mul(SLOTS as u64) | n))
        })
    }
}

impl RunningCall<'_> {
    /// Runs a callback of the host, whose time is not the engine's.
    #[inline]
    pub(super) fn outside<T>(&self, callback: impl FnOnce() -> T) -> T {
        self.set(OUTSIDE);
        let result = callback();
        self.set(self.inside);
        result
    }

    #[inline]
    fn set(&self, state: u64) {
        if let Some(Slot(slot)) = self.slot {
            slot.store(next(slot.load(Relaxed), state), Relaxed);
        }
    }
}

impl Drop for RunningCall<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_keeps_its_number_only_while_it_stays_in_the_engine() {
        let calls = RunningCalls::new();
        let list = || calls.list().collect::<Vec<_>>();
        let scan = calls.begin(Call::Scan, 3);
        let before = list();
        assert!(matches!(before[..], [(Call::Scan, _)]));
        drop(calls.begin(Call::Get, 3));
        assert_eq!(list(), before);
        assert_eq!(scan.outside(list), []);
        assert!(list().len() == 1 && list() != before);
        drop(scan);
        assert_eq!(list(), []);
    }
}
