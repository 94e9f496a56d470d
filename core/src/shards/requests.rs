//! The encoding of the SHARD commands, which a follower passes on to its leader.

use crate::command::session::shard::{Addition, MoveRequest, Replacement, Request, Writes};
use crate::wire::{Appended, Wire};
use crate::{wire_enum, wire_struct};

wire_enum!(Request {
    1 => Status,
    2 => Sync,
    3 => Add(addition),
    4 => Move(request),
    5 => Measure(range),
    6 => Remove(name),
    7 => Replace(replacement),
    8 => Claim(range),
    9 => Reserve(token, time_ms),
    10 => Pause(token, time_ms),
});
wire_struct!(Addition {
    raft_addr,
    name,
    is_check
});
wire_enum!(Writes { 1 => Keep, 2 => Discard });

impl Wire for MoveRequest {
    fn put(&self, out: &mut Vec<u8>) {
        self.range.put(out);
        self.to.put(out);
        self.bytes_max.put(out);
        self.is_forced.put(out);
        self.token.put(out);
        self.is_check.put(out);
        Appended(self.may_drop_login.then_some(true)).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Some(MoveRequest {
            range: Wire::take(input)?,
            to: Wire::take(input)?,
            bytes_max: Wire::take(input)?,
            is_forced: Wire::take(input)?,
            token: Wire::take(input)?,
            is_check: Wire::take(input)?,
            may_drop_login: Appended::take(input)?.0.unwrap_or(false),
        })
    }
}

impl Wire for Replacement {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        self.contacts.put(out);
        self.gone.put(out);
        self.is_check.put(out);
        Appended(self.writes).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Some(Replacement {
            name: Wire::take(input)?,
            contacts: Wire::take(input)?,
            gone: Wire::take(input)?,
            is_check: Wire::take(input)?,
            writes: Appended::take(input)?.0,
        })
    }
}
