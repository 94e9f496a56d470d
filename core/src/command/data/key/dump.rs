//! DUMP and RESTORE, in Redis's RDB serialization format.

use crate::command::args::{error, integer, is_word, syntax_error};
use crate::command::reply::range_reply::{RangeReply, Written, streamed_read};
use crate::command::table::flag_sets::{COSTLY, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Flags, Group, Spec};
use crate::command_limit::CommandLimit;
use crate::keyspace::collection::Edit;
use crate::keyspace::{Expire, Txn, View};
use crate::level::{DATA_TYPES_LEVEL, DOCUMENTS_LEVEL};
use crate::rdb::{self, Bounds, Encoding, Input};
use crate::resp::{Reply, refusal};
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &[
    streamed_read!("dump", 2, dump)
        .keys(1, 1, 1)
        .flags(COSTLY)
        .complexity("O(N) with N bytes of value")
        .docs(
            Group::Generic,
            "2.6.0",
            "key",
            "Serializes a key's value for RESTORE in kvd or Redis",
        ),
    restore_row(
        "restore",
        "2.6.0",
        "Creates a key from a value serialized by DUMP in kvd or Redis",
    )
    .access(KeyFlags::OVERWRITE),
    restore_row(
        "restore-asking",
        "3.0.0",
        "Equals RESTORE; a Redis Cluster node sends it for MIGRATE",
    )
    .access(KeyFlags::OVERWRITE)
    .flags(Flags::ASKING)
    .level(DATA_TYPES_LEVEL),
];

const fn restore_row(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    let syntax = "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]";
    Spec::write(name, -4, restore)
        .keys(1, 1, 1)
        .flags(GROWS.with(Flags::DANGEROUS))
        .check(|args| Options::parse(args).map(drop))
        .complexity("O(N + M log M) with N bytes of value and M elements")
        .docs(Group::Generic, since, syntax, summary)
}

fn dump(call: &Call<'_>, view: &View<'_>, reply: &mut RangeReply<'_>) -> Written {
    reply.serialized(|writer| Ok(rdb::dump_to(view, call.args[1], call.room, writer)?))
}

/// The options of RESTORE.
#[derive(Debug, Default)]
struct Options {
    replace: bool,
    absolute: bool,
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Options, Reply> {
        let (mut options, mut used) = (Options::default(), None);
        let mut rest = &args[4..];
        while let [option, after @ ..] = rest {
            rest = after;
            let mut access = ["IDLETIME", "FREQ"].into_iter();
            let access = access.find(|word| is_word(option, word));
            if is_word(option, "REPLACE") {
                options.replace = true;
            } else if is_word(option, "ABSTTL") {
                options.absolute = true;
            } else if let (Some(word), [value, after @ ..]) = (access, after)
                && used.is_none_or(|used| used == word)
            {
                // Validated and ignored: kvd keeps no access statistics.
                (rest, used) = (after, Some(word));
                let value = integer(value)?;
                if word == "IDLETIME" && value < 0 {
                    return error("ERR Invalid IDLETIME value, must be >= 0");
                }
                if word == "FREQ" && !(0..=255).contains(&value) {
                    return error("ERR Invalid FREQ value, must be >= 0 and <= 255");
                }
            } else {
                return Err(syntax_error());
            }
        }
        Ok(options)
    }
}

fn restore(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let options = Options::parse(call.args)?;
    let (key, ttl, payload) = (call.args[1], call.args[2], call.args[3]);
    if !options.replace && txn.view().exists(key)? {
        return refusal("BUSYKEY Target key name already exists.");
    }
    let Ok(ttl_ms) = u64::try_from(integer(ttl)?) else {
        return refusal("ERR Invalid TTL value, must be >= 0");
    };
    // The old value goes first, so the key counts as new, as in Redis. An error brings it back.
    let replaced = txn.level() >= DATA_TYPES_LEVEL && txn.delete(key)?;
    let value = Value::decode(txn, key, payload)?;
    let now_ms = txn.replicated_ms();
    let expires_at_ms = match ttl_ms {
        0 => None,
        at if options.absolute => Some(at),
        after => Some(txn.now_ms().saturating_add(after).min(i64::MAX as u64)),
    };
    if expires_at_ms.is_none_or(|at| at > now_ms) && value.store(txn, key, expires_at_ms)? {
        txn.tell("restore", key);
    } else if replaced || txn.delete(key)? {
        txn.tell("del", key);
    }
    Ok(Reply::Ok)
}

/// The contents of a payload.
enum Value {
    String(Vec<u8>),
    Document(Vec<u8>),
    Collection(Box<Edit>),
}

impl Value {
    fn decode(txn: &mut Txn<'_>, key: &[u8], payload: &[u8]) -> Result<Self, Failure> {
        let (body, version) = rdb::unseal_at(payload, txn.level())?;
        let (&number, mut rest) = body.split_first().ok_or(rdb::Error::Malformed)?;
        let (is_string, has_types) = (number == rdb::STRING, txn.level() >= DATA_TYPES_LEVEL);
        let bounds = Bounds {
            string_bytes_max: txn.limits().value_bytes_max,
            total_bytes_max: if is_string {
                u64::MAX
            } else {
                CommandLimit::current().bytes()
            },
            buffered_items_max: CommandLimit::current().elements(),
        };
        let mut input = Input::new(&mut rest, bounds);
        input.level = txn.level();
        let note = |error: &rdb::Error| txn.exceeded_limit.set(error.exceeded_limit());
        if is_string {
            // Strings are the same in every version.
            let string = input.string().inspect_err(note)?;
            if has_types && string.len() > payload.len() {
                ResultSize::new(1, (string.len() - payload.len()) as u64)?.charge(txn)?;
            }
            return Ok(Value::String(string));
        }
        if !has_types {
            return Err(rdb::Error::Unsupported("only strings can be restored".into()).into());
        }
        if number == rdb::MODULE && txn.level() >= DOCUMENTS_LEVEL {
            let text = rdb::document::read(&mut input, txn.level()).inspect_err(note)?;
            rdb::ensure(rest.is_empty())?;
            ResultSize::new(1, text.len().saturating_sub(payload.len()) as u64)?.charge(txn)?;
            return Ok(Value::Document(text));
        }
        let encoding = Encoding::of(number, version, txn.level())?;
        let (edit, size) = rdb::load(&txn.view(), key, encoding, &mut input).inspect_err(note)?;
        // Ignoring bytes that are left over could lose elements.
        if !rest.is_empty() {
            return Err(rdb::Error::Malformed.into());
        }
        size.charge(txn)?;
        Ok(Value::Collection(Box::new(edit)))
    }

    /// Returns whether the key exists afterwards: all fields of a hash may have expired.
    fn store(
        self,
        txn: &mut Txn<'_>,
        key: &[u8],
        expires_at_ms: Option<u64>,
    ) -> Result<bool, Failure> {
        let expire = expires_at_ms.map_or(Expire::Clear, Expire::At);
        match self {
            Value::String(string) => txn.set_string(key, &string, expire).map(|()| true),
            Value::Document(text) => txn.set_document(key, &text, expire).map(|()| true),
            Value::Collection(edit) => {
                txn.save(key, *edit, &[])?;
                txn.set_expiry(key, expires_at_ms)
            }
        }
        .map_err(Failure::from)
    }
}
