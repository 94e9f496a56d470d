//! MULTI, EXEC and WATCH. The connection holds the transaction.

use super::Answer;
use crate::command::args::owned;
use crate::command::session::effect::Effect;
use crate::command::table::flag_sets::{ALWAYS, FAST, NOSCRIPT};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Flags, Group, Role, Spec};

const TRANSACTION: Flags = ALWAYS.with(NOSCRIPT).with(Flags::ALLOW_BUSY);

pub(crate) const ROWS: &[Spec] = &Group::Transactions.rows([
    Spec::session("multi", 1, |_| Ok(Effect::Multi))
        .flags(Flags::PREPARES)
        .flags(TRANSACTION.with(FAST).with(Flags::IMMEDIATE))
        .about("1.2.0", "", "Starts a transaction"),
    Spec::session("exec", 1, |_| Ok(Effect::Exec))
        .flags(Flags::PREPARES)
        .role(Role::Exec)
        .flags(
            ALWAYS
                .with(NOSCRIPT)
                .with(Flags::SKIP_SLOWLOG)
                .with(Flags::IMMEDIATE),
        )
        .complexity("Depends on the queued commands")
        .about("1.2.0", "", "Executes the queued commands atomically"),
    Spec::session("discard", 1, |_| Ok(Effect::Discard))
        .flags(Flags::PREPARES)
        .flags(TRANSACTION.with(FAST).with(Flags::IMMEDIATE))
        .about("2.0.0", "", "Discards the queued commands"),
    Spec::session("watch", -2, watch)
        .flags(Flags::ENDS_BATCH)
        .role(Role::Watch)
        .access(KeyFlags::INSPECT)
        .keys(1, -1, 1)
        .flags(TRANSACTION.with(FAST).with(Flags::IMMEDIATE))
        .complexity("O(N) with N keys")
        .about(
            "2.2.0",
            "key [key ...]",
            "Aborts the next EXEC if one of these keys changes",
        ),
    Spec::session("unwatch", 1, |_| Ok(Effect::Unwatch))
        .flags(Flags::PREPARES)
        .flags(TRANSACTION.with(FAST))
        .about("2.2.0", "", "Stops watching all keys"),
]);

fn watch(args: &[&[u8]]) -> Answer {
    Ok(Effect::Watch {
        keys: args[1..].iter().map(|key| owned(key)).collect(),
    })
}
