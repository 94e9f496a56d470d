//! Commands that set, read and remove the expiry of a key.

use crate::command::args::expiry_condition::ExpiryCondition;
use crate::command::args::{integer, invalid_expire};
use crate::command::table::flag_sets::FAST;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Group, Spec};
use crate::keyspace::{Txn, View};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &[
    Spec::write("expire", -3, expire)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(check_expire)
        .docs(
            Group::Generic,
            "1.0.0",
            "key seconds [NX | XX | GT | LT]",
            "Sets a key's time to live in seconds",
        ),
    Spec::write("pexpire", -3, pexpire)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(check_pexpire)
        .docs(
            Group::Generic,
            "2.6.0",
            "key milliseconds [NX | XX | GT | LT]",
            "Sets a key's time to live in milliseconds",
        ),
    Spec::write("expireat", -3, expireat)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(check_expireat)
        .docs(
            Group::Generic,
            "1.2.0",
            "key unix-time-seconds [NX | XX | GT | LT]",
            "Sets a key's expiry as a Unix time in seconds",
        ),
    Spec::write("pexpireat", -3, pexpireat)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(check_pexpireat)
        .docs(
            Group::Generic,
            "2.6.0",
            "key unix-time-milliseconds [NX | XX | GT | LT]",
            "Sets a key's expiry as a Unix time in milliseconds",
        ),
    Spec::read("ttl", 2, ttl).keys(1, 1, 1).flags(FAST).docs(
        Group::Generic,
        "1.0.0",
        "key",
        "Returns a key's time to live in seconds: -1 without expiry, -2 if missing",
    ),
    Spec::read("pttl", 2, pttl).keys(1, 1, 1).flags(FAST).docs(
        Group::Generic,
        "2.6.0",
        "key",
        "Returns a key's time to live in milliseconds: -1 without expiry, -2 if missing",
    ),
    Spec::read("expiretime", 2, expiretime)
        .keys(1, 1, 1)
        .flags(FAST)
        .docs(
            Group::Generic,
            "7.0.0",
            "key",
            "Returns a key's expiry as a Unix time in seconds",
        ),
    Spec::read("pexpiretime", 2, pexpiretime)
        .keys(1, 1, 1)
        .flags(FAST)
        .docs(
            Group::Generic,
            "7.0.0",
            "key",
            "Returns a key's expiry as a Unix time in milliseconds",
        ),
    Spec::write("persist", 2, persist)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .docs(Group::Generic, "2.2.0", "key", "Removes a key's expiry"),
];

type Answer = Result<Reply, Failure>;

/// The arguments of EXPIRE and its variants.
#[derive(Debug)]
struct ExpireRequest {
    /// As given, in milliseconds.
    ms: i64,
    condition: ExpiryCondition,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ExpireForm {
    command: &'static str,
    seconds: bool,
    relative: bool,
}

const EXPIRE: ExpireForm = ExpireForm {
    command: "expire",
    seconds: true,
    relative: true,
};

const PEXPIRE: ExpireForm = ExpireForm {
    command: "pexpire",
    seconds: false,
    relative: true,
};

const EXPIREAT: ExpireForm = ExpireForm {
    command: "expireat",
    seconds: true,
    relative: false,
};

const PEXPIREAT: ExpireForm = ExpireForm {
    command: "pexpireat",
    seconds: false,
    relative: false,
};

impl ExpireForm {
    fn parse(self, args: &[&[u8]]) -> Result<ExpireRequest, Reply> {
        let condition = ExpiryCondition::parse(&args[3..])?;
        let value = integer(args[2])?;
        let ms = if self.seconds {
            value
                .checked_mul(1000)
                .ok_or_else(|| invalid_expire(self.command))?
        } else {
            value
        };
        Ok(ExpireRequest { ms, condition })
    }

    fn check(self, args: &[&[u8]]) -> Result<(), Reply> {
        self.parse(args).map(|_| ())
    }

    fn run(self, call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
        let request = self.parse(call.args)?;
        let key = call.args[1];
        let now_ms = txn.view().now_ms() as i64;
        let at_ms = if self.relative {
            request
                .ms
                .checked_add(now_ms)
                .ok_or_else(|| invalid_expire(self.command))?
        } else {
            request.ms
        };
        let Some(meta) = txn.view().meta(key)? else {
            return Ok(Reply::Int(0));
        };
        if !request.condition.allows(meta.expires_at_ms, at_ms) {
            return Ok(Reply::Int(0));
        }
        if at_ms <= txn.replicated_ms() as i64 {
            txn.delete(key)?;
            txn.tell("del", key);
        } else {
            txn.set_expiry(key, Some(at_ms as u64))?;
            txn.tell("expire", key);
        }
        Ok(Reply::Int(1))
    }
}

fn check_expire(args: &[&[u8]]) -> Result<(), Reply> {
    EXPIRE.check(args)
}

fn check_pexpire(args: &[&[u8]]) -> Result<(), Reply> {
    PEXPIRE.check(args)
}

fn check_expireat(args: &[&[u8]]) -> Result<(), Reply> {
    EXPIREAT.check(args)
}

fn check_pexpireat(args: &[&[u8]]) -> Result<(), Reply> {
    PEXPIREAT.check(args)
}

fn expire(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    EXPIRE.run(call, txn)
}

fn pexpire(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    PEXPIRE.run(call, txn)
}

fn expireat(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    EXPIREAT.run(call, txn)
}

fn pexpireat(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    PEXPIREAT.run(call, txn)
}

/// Removes a key's expiry. Returns whether it had one.
pub(crate) fn clear(txn: &mut Txn<'_>, key: &[u8]) -> Result<bool, Failure> {
    let meta = txn.view().meta(key)?;
    let has_expiry = meta.is_some_and(|meta| meta.expires_at_ms.is_some());
    if has_expiry {
        txn.set_expiry(key, None)?;
        txn.tell("persist", key);
    }
    Ok(has_expiry)
}

fn persist(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    Ok(Reply::Int(i64::from(clear(txn, call.args[1])?)))
}

/// The replies of TTL for a missing key and for a key without expiry.
pub(crate) const TTL_ABSENT: i64 = -2;

pub(crate) const TTL_NONE: i64 = -1;

fn with_expiry(call: &Call<'_>, view: &View<'_>, show: impl FnOnce(i64) -> i64) -> Answer {
    Ok(Reply::Int(match view.meta(call.args[1])? {
        None => TTL_ABSENT,
        Some(meta) => meta
            .expires_at_ms
            .map_or(TTL_NONE, |ms| show(i64::try_from(ms).unwrap_or(i64::MAX))),
    }))
}

/// Rounds milliseconds to the nearest second, as Redis does.
pub(crate) fn rounded_seconds(ms: i64) -> i64 {
    ms.saturating_add(500) / 1000
}

pub(crate) fn remaining_ms(at_ms: i64, view: &View<'_>) -> i64 {
    at_ms.saturating_sub(view.now_ms() as i64).max(0)
}

fn ttl(call: &Call<'_>, view: &View<'_>) -> Answer {
    with_expiry(call, view, |at_ms| {
        rounded_seconds(remaining_ms(at_ms, view))
    })
}

fn pttl(call: &Call<'_>, view: &View<'_>) -> Answer {
    with_expiry(call, view, |at_ms| remaining_ms(at_ms, view))
}

fn expiretime(call: &Call<'_>, view: &View<'_>) -> Answer {
    with_expiry(call, view, rounded_seconds)
}

fn pexpiretime(call: &Call<'_>, view: &View<'_>) -> Answer {
    with_expiry(call, view, |at_ms| at_ms)
}
