//! The slot that a request belongs to, in a cluster with shards.

use crate::command::data::sort;
use crate::command::replicated::once;
use crate::command::table::behaviour::Channels;
use crate::command::{Keys, Role, Spec, unwrapped};
use crate::keyspace::{SlotUse, slot};
use crate::resp::{Reply, refusal};

/// Redis's error for keys in several slots.
pub fn cross_slot() -> Reply {
    Reply::error("CROSSSLOT Keys in request don't hash to the same slot")
}

/// The error for a request that a move has held for too long, or that cannot wait for it.
pub fn try_again() -> Reply {
    Reply::error("TRYAGAIN the slot is being moved to another shard")
}

/// The error of a script that has used a key which its shard does not serve.
pub fn foreign_key_in_script() -> Reply {
    Reply::error(
        "ERR Script attempted to access a non local key in a cluster node; nothing was written",
    )
}

/// Whether a script was undone because of who owns a key. ONCE does not store such a reply.
pub fn is_about_ownership(reply: &Reply) -> bool {
    reply.is_error() && [try_again(), foreign_key_in_script()].contains(reply)
}

/// The only reply of a command batch that was not executed because of one of its slots. It never
/// reaches a client: the connection holds or redirects the requests. No command or script can give it.
pub fn misplaced() -> Reply {
    Reply::Push(Vec::new())
}

pub fn is_misplaced(reply: &Reply) -> bool {
    matches!(reply, Reply::Push(items) if items.is_empty())
}

/// What a request needs of its shard, or why no shard can execute it.
pub fn slot_use(spec: &Spec, args: &[&[u8]]) -> Result<SlotUse, Reply> {
    if !spec.accepts(args.len()) || spec.is(Role::Unsubscribe) {
        return Ok(SlotUse::None);
    }
    if spec.is(Role::Flush) {
        return Ok(SlotUse::Flush);
    }
    if spec.is(Role::Once) {
        return once_use(spec, args);
    }
    let names = match (spec.keys, spec.behaviour().channels) {
        (Keys::Routed(at), Channels::All) => &args[at..],
        (Keys::Routed(at), _) => args.get(at..=at).unwrap_or_default(),
        _ => &[],
    };
    let mut slots = spec.keys_of(args).chain(names.iter().copied()).map(slot);
    let Some(first) = slots.next() else {
        return Ok(SlotUse::None);
    };
    if slots.any(|other| other != first) {
        return Err(cross_slot());
    }
    if spec.is(Role::Sort)
        && let Some(option) = sort::option_beyond(spec, args, first)
    {
        return refusal(format!(
            "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern \
             may be in different slots."
        ));
    }
    Ok(match spec.is_write() {
        true => SlotUse::Write(first),
        false => SlotUse::Read(first),
    })
}

fn once_use(spec: &Spec, args: &[&[u8]]) -> Result<SlotUse, Reply> {
    let own = SlotUse::Write(once::slot_of(args[1])?);
    let (inner, inner_args) = unwrapped(spec, args);
    if inner.is(Role::Once) {
        return Ok(own);
    }
    match slot_use(inner, inner_args)? {
        SlotUse::None | SlotUse::Read(_) => Ok(own),
        wanted if wanted == own => Ok(own),
        _ => refusal(
            "CROSSSLOT Keys in request don't hash to the slot of the token; see ONCE.TOKENFOR",
        ),
    }
}

/// What a transaction needs: all its requests must be in one slot.
pub fn combined(a: SlotUse, b: SlotUse) -> Result<SlotUse, Reply> {
    use SlotUse::{Flush, None, Read, Write};
    match (a, b) {
        (None | Flush, None) => Ok(a),
        (None | Flush, other) | (other, None | Flush) => Ok(other),
        (Read(a), Read(b)) if a == b => Ok(Read(a)),
        (Read(a) | Write(a), Read(b) | Write(b)) if a == b => Ok(Write(a)),
        _ => Err(cross_slot()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::lookup;

    fn use_of(request: &str) -> Result<SlotUse, String> {
        let args: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
        slot_use(lookup(&args).unwrap(), &args).map_err(|reply| format!("{reply:?}"))
    }

    #[test]
    fn a_request_belongs_to_the_slot_of_its_keys_channels_or_token() {
        let (read, write) = (SlotUse::Read(slot(b"a")), SlotUse::Write(slot(b"a")));
        let token = format!("{{a}}{:032x}", 1);
        for (request, wanted) in [
            ("GET a", read),
            ("MSET {a}1 x {a}2 y", write),
            ("EVAL x 2 a {a}b other", write),
            ("EVAL x 0 a", SlotUse::None),
            ("XREAD STREAMS a {a}b 0 0", read),
            ("SORT a BY {a}:* GET # GET {a}*->f", write),
            ("SORT_RO a BY nosort", read),
            ("SSUBSCRIBE a {a}b", read),
            ("SPUBLISH a b", read),
            ("SUNSUBSCRIBE a b", SlotUse::None),
            ("PUBLISH a b", SlotUse::None),
            ("WATCH a", read),
            ("FLUSHDB", SlotUse::Flush),
            ("ONCE.TOKENFOR a", write),
            (&format!("ONCE {token} 1 INCR a"), write),
        ] {
            assert_eq!(use_of(request), Ok(wanted), "{request}");
        }
        for (request, error) in [
            ("MGET a b", "CROSSSLOT"),
            ("SORT a STORE b", "CROSSSLOT"),
            ("SSUBSCRIBE a b", "CROSSSLOT"),
            ("SORT a BY w*", "BY option"),
            ("SORT a GET {b}*", "GET option"),
            ("SORT a GET {*}a", "GET option"),
            (&format!("ONCE {token} 1 INCR b"), "CROSSSLOT"),
            (&format!("ONCE {token} 1 FLUSHALL"), "CROSSSLOT"),
            (&format!("ONCE {:032x} 1 INCR a", 1), "UNKNOWN"),
        ] {
            assert!(use_of(request).unwrap_err().contains(error), "{request}");
        }
    }
}
