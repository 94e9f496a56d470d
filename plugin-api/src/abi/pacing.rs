//! The call by which a library lets the host pace its writeback; see [`EXT_PACE`].
//!
//! [`EXT_PACE`]: super::v1::EXT_PACE

#![expect(unsafe_code, reason = "a callback that crosses the FFI boundary")]

use std::sync::OnceLock;
use std::time::Duration;

use abi_stable::std_types::RSlice;

use super::v1::ValueSink;

type Callback = unsafe extern "C" fn(*mut (), RSlice<'_, u8>);

/// In a library: the host's callback.
static CALLBACK: OnceLock<Callback> = OnceLock::new();

/// In a host: the function behind that callback.
#[cfg(feature = "host")]
static PACER: OnceLock<fn(Duration)> = OnceLock::new();

pub(super) fn keep_callback(sink: &ValueSink<'_>) {
    CALLBACK.get_or_init(|| sink.call);
}

/// Reports a piece of writeback that `took` so long. The host may block.
pub(crate) fn after_piece(took: Duration) {
    if let Some(callback) = CALLBACK.get() {
        let request = (took.as_nanos() as u64).to_le_bytes();
        // SAFETY: by the terms of `EXT_PACE`, it stays valid for any thread, and needs no context.
        unsafe { callback(std::ptr::null_mut(), RSlice::from_slice(&request)) }
    }
}

/// Sets the function that engines call after each piece of their writeback, with its duration. It may
/// block, and must not panic. Only the first call counts, and only for engines that are opened later.
#[cfg(feature = "host")]
#[doc(hidden)]
pub fn pace_writeback_with(pacer: fn(Duration)) {
    PACER.get_or_init(|| pacer);
}

/// The sink for `EXT_PACE`, if the host has a pacer.
#[cfg(feature = "host")]
pub(crate) fn host_sink() -> Option<ValueSink<'static>> {
    extern "C" fn call(_context: *mut (), request: RSlice<'_, u8>) {
        if let (Some(pacer), Ok(nanos)) = (PACER.get(), request.as_slice().try_into()) {
            pacer(Duration::from_nanos(u64::from_le_bytes(nanos)));
        }
    }
    PACER.get().map(|_| ValueSink {
        context: std::ptr::null_mut(),
        call,
        _life: std::marker::PhantomData,
    })
}
