//! MULTI, EXEC and WATCH. The connection holds the transaction.

use crate::command::args::owned;
use crate::command::effect::Effect;
use crate::command::flag_sets::{ALWAYS, FAST, NOSCRIPT};
use crate::command::{Flags, Group, Spec};
use crate::resp::Reply;

const TRANSACTION: Flags = ALWAYS.with(NOSCRIPT).with(Flags::ALLOW_BUSY);

pub(crate) const ROWS: &[Spec] = &[
    Spec::session("multi", 1, multi)
        .flags(TRANSACTION.with(FAST))
        .docs(
            Group::Transactions,
            "1.2.0",
            "",
            "Begins a transaction: commands are queued from here on",
        ),
    Spec::session("exec", 1, exec)
        .flags(ALWAYS.with(NOSCRIPT).with(Flags::SKIP_SLOWLOG))
        .complexity("That of the queued commands")
        .docs(
            Group::Transactions,
            "1.2.0",
            "",
            "Runs the queued commands as one",
        ),
    Spec::session("discard", 1, discard)
        .flags(TRANSACTION.with(FAST))
        .docs(
            Group::Transactions,
            "2.0.0",
            "",
            "Forgets the queued commands",
        ),
    Spec::session("watch", -2, watch)
        .keys(1, -1, 1)
        .flags(TRANSACTION.with(FAST))
        .complexity("O(N) with N keys")
        .docs(
            Group::Transactions,
            "2.2.0",
            "key [key ...]",
            "Lets the next EXEC do nothing if one of these keys has changed by then",
        ),
    Spec::session("unwatch", 1, unwatch)
        .flags(TRANSACTION.with(FAST))
        .docs(Group::Transactions, "2.2.0", "", "Forgets the watched keys"),
];

type Answer = Result<Effect, Reply>;

fn multi(_: &[&[u8]]) -> Answer {
    Ok(Effect::Multi)
}

fn exec(_: &[&[u8]]) -> Answer {
    Ok(Effect::Exec)
}

fn discard(_: &[&[u8]]) -> Answer {
    Ok(Effect::Discard)
}

fn watch(args: &[&[u8]]) -> Answer {
    Ok(Effect::Watch {
        keys: args[1..].iter().map(|key| owned(key)).collect(),
    })
}

fn unwatch(_: &[&[u8]]) -> Answer {
    Ok(Effect::Unwatch)
}
