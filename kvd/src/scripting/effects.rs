//! The effects of a script: recorded on the leader, and applied by every member without Lua.
//!
//! ```text
//! effect = 0 u8 | database u8 | seed u64 | arguments u32 | bytes*     a write command
//!        | 1 u8 | name bytes | value bytes                            sets a system key
//!        | 2 u8 | name bytes                                          removes one
//! bytes  = length u32 | u8*
//! ```

use std::time::Duration;

use bytes::Buf as _;
use kvd_core::command::Call;
use kvd_core::keyspace::Db;
use kvd_core::pubsub::Message;
use smallvec::SmallVec;

use crate::push::ScriptReads;

const COMMAND: u8 = 0;
const SET_SYSTEM: u8 = 1;
const REMOVE_SYSTEM: u8 = 2;

/// Room for a few short commands, so that most scripts allocate once.
const RESERVED_BYTES_MIN: usize = 256;

#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) encoded: Vec<u8>,
    /// To publish once the entry is committed. They are not logged.
    pub(crate) messages: Vec<Message>,
    message_bytes: usize,
    pub(crate) reads: ScriptReads,
    /// Something was rolled back that is not logged. That leaves traces in the transaction, such as
    /// used version numbers, so its bytes may differ from those that applying the effects gives.
    pub(crate) has_rolled_back: bool,
    /// How long its write commands took. A replay repeats those, and nothing else of the script.
    pub(crate) write_time: Duration,
}

impl Effects {
    /// Those of a script whose writes were discarded.
    pub(super) fn discarded() -> Self {
        Effects {
            has_rolled_back: true,
            ..Effects::default()
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.encoded.len() + self.message_bytes
    }

    pub(super) fn command(&mut self, db: Db, call: &Call<'_>) {
        let bytes: usize = call.args.iter().map(|arg| 4 + arg.len()).sum();
        self.encoded.reserve((14 + bytes).max(RESERVED_BYTES_MIN));
        self.encoded.extend([COMMAND, db.number()]);
        self.encoded.extend(call.seed.to_le_bytes());
        self.encoded.extend((call.args.len() as u32).to_le_bytes());
        call.args.iter().for_each(|arg| self.put(arg));
    }

    pub(super) fn system(&mut self, name: &str, value: Option<&[u8]>) {
        self.encoded
            .push(value.map_or(REMOVE_SYSTEM, |_| SET_SYSTEM));
        self.put(name.as_bytes());
        if let Some(value) = value {
            self.put(value);
        }
    }

    pub(super) fn publish(&mut self, message: Message) {
        self.message_bytes += message.bytes();
        self.messages.push(message);
    }

    fn put(&mut self, bytes: &[u8]) {
        self.encoded.extend((bytes.len() as u32).to_le_bytes());
        self.encoded.extend_from_slice(bytes);
    }
}

pub(crate) enum ScriptEffect<'a> {
    Command {
        db: Db,
        seed: u64,
        args: SmallVec<&'a [u8], 8>,
    },
    System {
        name: &'a str,
        value: Option<&'a [u8]>,
    },
}

impl<'a> ScriptEffect<'a> {
    /// Reads one effect from the front of `rest`; `None` if it is malformed.
    pub(crate) fn decode(rest: &mut &'a [u8]) -> Option<Self> {
        let bytes = |rest: &mut &'a [u8]| {
            let len = rest.try_get_u32_le().ok()?;
            rest.split_off(..len as usize)
        };
        Some(match rest.try_get_u8().ok()? {
            COMMAND => ScriptEffect::Command {
                db: Db::new(rest.try_get_u8().ok()?)?,
                seed: rest.try_get_u64_le().ok()?,
                args: (0..rest.try_get_u32_le().ok()?)
                    .map(|_| bytes(rest))
                    .collect::<Option<_>>()?,
            },
            kind @ (SET_SYSTEM | REMOVE_SYSTEM) => ScriptEffect::System {
                name: std::str::from_utf8(bytes(rest)?).ok()?,
                value: if kind == SET_SYSTEM {
                    Some(bytes(rest)?)
                } else {
                    None
                },
            },
            _ => return None,
        })
    }
}
