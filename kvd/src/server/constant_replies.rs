//! Keeps long replies that never change in their encoded form. Some clients send COMMAND on each new
//! connection, and building its reply takes thousands of allocations.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::{Buf as _, Bytes};
use kvd_core::command::Spec;
use kvd_core::lock::Locked as _;
use kvd_core::resp::{self, OutputBuffer, Protocol, Reply};

/// By the name of the command and the version of the protocol.
#[derive(Default)]
pub(super) struct ConstantReplies(Mutex<BTreeMap<(&'static str, i64), Bytes>>);

impl ConstantReplies {
    pub(super) fn encoded(
        &self,
        spec: &Spec,
        protocol: Protocol,
        build: impl FnOnce() -> Reply,
    ) -> Bytes {
        let encode = || {
            let mut out = OutputBuffer::new();
            resp::write(&build(), protocol, &mut out);
            out.copy_to_bytes(out.len())
        };
        let mut replies = self.0.locked();
        replies
            .entry((spec.name, protocol.version()))
            .or_insert_with(encode)
            .clone()
    }
}
