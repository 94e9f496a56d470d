//! Exactly-once writes. A client that lost a reply resends the command with the same token and
//! sequence number, and gets the stored reply of the first execution.
//!
//! Tokens and replies are system keys in the replicated state:
//!
//! ```text
//! once:t:TOKEN           idle lifetime in seconds u64 | last used ms u64 | highest u64
//! once:e:MS:TOKEN        the expiry index; one entry per token
//! once:r:TOKEN:SEQUENCE  the reply, in RESP3
//! ```
//!
//! Numbers in names are 16 hex digits, so names sort numerically. Time is replicated time.
//!
//! In a cluster with shards a token begins with a hash tag, and moves with that slot.

pub(crate) mod slots;

use std::ops::ControlFlow;

pub(crate) use self::slots::slot_of;
use crate::command::args::{error, integer, is_word};
use crate::command::table::flag_sets::GROWS;
use crate::command::weight::Weight;
use crate::command::{Answer, Call, Failure, Flags, Group, Kind, Role, Spec};
use crate::keyspace::{self, SlotUse, Txn, View};
use crate::level::{FIRST_LEVEL, HISTORY_LEVEL, SHARDS_LEVEL};
use crate::resp::{OutputBuffer, Protocol, Reply, ReplyDecoder, refusal};
use crate::{command, resp};

pub(crate) const ROWS: &[Spec] = &Group::Transactions.rows([
    Spec::write("once.token", -1, token)
        .flags(Flags::ABOUT_TOKENS)
        .check(check_token)
        .complexity("O(N) with N tokens")
        .about(
            "kvd 0.1.0",
            "[seconds]",
            "Issues a token for ONCE with an idle lifetime, one hour by default",
        ),
    Spec::write("once.tokenfor", -2, token_for)
        .routed(1)
        .level(SHARDS_LEVEL)
        .flags(Flags::ABOUT_TOKENS)
        .check(|args| check_token(&args[1..]))
        .complexity("O(N) with N tokens")
        .about(
            "kvd 0.3.0",
            "key [seconds]",
            "Issues a token for ONCE that belongs to the slot of a key",
        ),
    Spec::write("once", -4, once)
        .role(Role::Once)
        .weight(Weight::Document)
        .level_by(|args| match args.get(1) {
            Some([b'{', ..]) => SHARDS_LEVEL,
            _ => FIRST_LEVEL,
        })
        .routed(1)
        .flags(GROWS.with(Flags::ABOUT_TOKENS))
        .check(check)
        .complexity("Depends on the command")
        .about(
            "kvd 0.1.0",
            "token sequence command [arg ...]",
            "Executes a write once per sequence number; a retry returns the stored reply",
        ),
]);

/// The prefix of these system keys.
const PREFIX: &str = "once:";

/// Sequence numbers remembered per token; equal to a connection's largest batch.
const WINDOW: u64 = 1024;

/// Longest stored reply, in bytes.
pub const REPLY_BYTES_MAX: usize = 1 << 20;

/// The default and the longest idle lifetime of a token, in seconds.
const LIFE_S: u64 = 3600;

const LIFE_S_MAX: u64 = 30 * 24 * 3600;

/// The most live tokens.
const TOKENS_MAX: usize = if cfg!(test) { 100 } else { 10_000 };

/// Expiry candidates checked per new token. More than one, so expired tokens cannot pile up.
const EXPIRED_AT_ONCE: usize = 2;

/// The error for a command whose earlier execution can no longer be ruled out.
fn forgotten(why: &str, level: u16) -> Failure {
    let outcome = if level >= HISTORY_LEVEL {
        "this attempt was not executed; an earlier one may have been"
    } else {
        "whether the command was carried out before cannot be told, and it was not now"
    };
    Failure::Answer(Reply::error(format!("UNKNOWN {why}: {outcome}")))
}

struct Token {
    life_s: u64,
    used_ms: u64,
    highest: u64,
}

impl Token {
    fn read(view: &View<'_>, name: &str) -> Result<Option<Token>, Failure> {
        let Some(bytes) = view.system(&token_key(name))? else {
            return Ok(None);
        };
        let number = |at: usize| {
            let bytes = bytes
                .get(at..at + 8)
                .and_then(|bytes| bytes.try_into().ok());
            bytes.map_or(0, u64::from_le_bytes)
        };
        Ok(Some(Token {
            life_s: number(0),
            used_ms: number(8),
            highest: number(16),
        }))
    }

    fn write(&self, txn: &mut Txn<'_>, name: &str) {
        let mut bytes = Vec::with_capacity(24);
        for number in [self.life_s, self.used_ms, self.highest] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        txn.set_system(&token_key(name), Some(&bytes));
    }

    fn ends_ms(&self) -> u64 {
        self.used_ms.saturating_add(self.life_s * 1000)
    }

    /// Deletes the replies that leave the window when it advances to `highest`; `None` deletes all.
    fn forget(&self, txn: &mut Txn<'_>, name: &str, highest: Option<u64>) {
        let kept_from = self.highest.saturating_sub(WINDOW - 1);
        let end = match highest {
            Some(highest) => (self.highest + 1).min(highest.saturating_sub(WINDOW - 1)),
            None => self.highest + 1,
        };
        for sequence in kept_from..end {
            txn.set_system(&reply_key(name, sequence), None);
        }
    }
}

fn token_key(name: &str) -> String {
    format!("{PREFIX}t:{name}")
}

fn end_key(ms: u64, name: &str) -> String {
    format!("{PREFIX}e:{ms:016x}:{name}")
}

fn reply_key(name: &str, sequence: u64) -> String {
    format!("{PREFIX}r:{name}:{sequence:016x}")
}

fn life(args: &[&[u8]]) -> Result<u64, Reply> {
    let Some(seconds) = args.get(1) else {
        return Ok(LIFE_S);
    };
    match u64::try_from(integer(seconds)?) {
        Ok(seconds @ 1..=LIFE_S_MAX) => Ok(seconds),
        _ => error(format!("ERR a token lives 1 to {LIFE_S_MAX} seconds")),
    }
}

fn check_token(args: &[&[u8]]) -> Result<(), Reply> {
    life(args).map(|_| ())
}

fn token(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let life_s = life(call.args)?;
    let tag = match txn.view().ownership()? {
        Some(ownership) => slots::tag_of(slots::any_writable(&ownership, call.seed)?),
        None => String::new(),
    };
    issue(&tag, life_s, call.seed, txn)
}

fn token_for(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let tag = slots::tag_of(keyspace::slot(call.args[1]));
    issue(&tag, life(&call.args[1..])?, call.seed, txn)
}

fn issue(tag: &str, life_s: u64, seed: u64, txn: &mut Txn<'_>) -> Answer {
    remove_expired(txn, EXPIRED_AT_ONCE)?;
    let index = txn.index();
    let (mut nth, mut name) = (0_u64, String::new());
    while nth == 0 || Token::read(&txn.view(), &name)?.is_some() {
        name = format!("{tag}{index:016x}{:016x}", seed.wrapping_add(nth));
        nth += 1;
    }
    let tokens = format!("{PREFIX}t:");
    if txn.view().systems_at_most(&tokens, TOKENS_MAX)?.len() == TOKENS_MAX {
        // The first candidates may all have been renewed.
        remove_expired(txn, TOKENS_MAX)?;
        if txn.view().systems_at_most(&tokens, TOKENS_MAX)?.len() == TOKENS_MAX {
            return refusal(format!("ERR there are {TOKENS_MAX} tokens already"));
        }
    }
    let token = Token {
        life_s,
        used_ms: txn.replicated_ms(),
        highest: 0,
    };
    token.write(txn, &name);
    txn.set_system(&end_key(token.ends_ms(), &name), Some(b""));
    Ok(Reply::bulk(name))
}

/// Checks up to `max` entries of the expiry index, deleting or rescheduling their tokens.
fn remove_expired(txn: &mut Txn<'_>, max: usize) -> Result<(), Failure> {
    let prefix = format!("{PREFIX}e:");
    let first = txn.view().systems_at_most(&prefix, max)?;
    let ownership = txn.view().ownership()?;
    for (key, _) in first {
        let Some((ms, name)) = key[prefix.len()..].split_once(':') else {
            continue;
        };
        if u64::from_str_radix(ms, 16).is_ok_and(|ms| ms > txn.replicated_ms()) {
            break;
        }
        let token = Token::read(&txn.view(), name)?;
        let is_moving = (ownership.as_ref().zip(slot_of(name.as_bytes()).ok()))
            .is_some_and(|(ownership, slot)| !ownership.serves(SlotUse::Write(slot)));
        if is_moving && token.is_some() {
            continue;
        }
        txn.set_system(&key, None);
        let Some(token) = token else {
            continue;
        };
        if token.ends_ms() > txn.replicated_ms() {
            txn.set_system(&end_key(token.ends_ms(), name), Some(b""));
        } else {
            token.forget(txn, name, None);
            txn.set_system(&token_key(name), None);
        }
    }
    Ok(())
}

/// The token and the sequence number.
fn identity<'a>(token: &'a [u8], sequence: &[u8]) -> Result<(&'a str, u64), Reply> {
    let name = std::str::from_utf8(token).ok().filter(|name| {
        let digits = slots::untagged(name);
        digits.len() == 32 && digits.bytes().all(|b| b.is_ascii_hexdigit())
    });
    let Some(name) = name else {
        return error("ERR that is no token; ONCE.TOKEN issues one");
    };
    let sequence = match integer(sequence)? {
        number @ 1.. => number as u64,
        _ => return error("ERR sequence numbers begin with 1"),
    };
    Ok((name, sequence))
}

/// Checks the request, and returns the row of the wrapped command.
fn wrapped(args: &[&[u8]]) -> Result<&'static Spec, Reply> {
    identity(args[1], args[2])?;
    let inner = &args[3..];
    let spec = command::lookup(inner)?;
    if !matches!(spec.kind, Kind::Write(_)) || is_word(inner[0], "ONCE") {
        return error("ERR ONCE is for commands that write keys");
    }
    if !spec.accepts(inner.len()) {
        return Err(crate::command::args::wrong_arity(spec));
    }
    if let Some(check) = spec.check {
        check(inner)?;
    }
    Ok(spec)
}

/// The command inside an ONCE request, or else the request itself.
pub fn unwrapped<'s, 'a, 'b>(spec: &'s Spec, args: &'a [&'b [u8]]) -> (&'s Spec, &'a [&'b [u8]]) {
    if spec.is(Role::Once)
        && spec.accepts(args.len())
        && let Ok(inner) = command::lookup(&args[3..])
    {
        return (inner, &args[3..]);
    }
    (spec, args)
}

fn check(args: &[&[u8]]) -> Result<(), Reply> {
    wrapped(args).map(|_| ())
}

/// The system key that [`stored_reply`] reads.
pub(crate) fn stored_reply_key(token: &[u8], sequence: &[u8]) -> Option<String> {
    let (name, sequence) = identity(token, sequence).ok()?;
    Some(reply_key(name, sequence))
}

/// The reply of an earlier execution under a token and a sequence number.
pub(crate) fn stored_reply(
    view: &View<'_>,
    token: &[u8],
    sequence: &[u8],
) -> Result<Option<Reply>, Failure> {
    let (name, sequence) = identity(token, sequence)?;
    Ok(read_reply(view, name, sequence)?.map(|stored| stored.reply))
}

struct Stored {
    reply: Reply,
    /// It is valid RESP, which a script's big number need not be.
    is_valid: bool,
}

fn read_reply(view: &View<'_>, name: &str, sequence: u64) -> Result<Option<Stored>, Failure> {
    let Some(bytes) = view.system(&reply_key(name, sequence))? else {
        return Ok(None);
    };
    let valid = decode(ReplyDecoder::new(), &bytes);
    let is_valid = valid.is_some();
    let reply = valid
        .or_else(|| decode(ReplyDecoder::with_any_big_number(), &bytes))
        .ok_or_else(|| Reply::error("ERR internal error"))?;
    Ok(Some(Stored { reply, is_valid }))
}

/// The first execution under a token and a sequence number.
pub struct Attempt<'a> {
    name: &'a str,
    sequence: u64,
    token: Token,
}

impl<'a> Attempt<'a> {
    /// Breaks with the stored reply if the command has been executed.
    pub fn begin(
        token: &'a [u8],
        sequence: &[u8],
        txn: &mut Txn<'_>,
    ) -> Result<ControlFlow<Reply, Self>, Failure> {
        let (name, sequence) = identity(token, sequence)?;
        let now_ms = txn.replicated_ms();
        let mut token = match Token::read(&txn.view(), name)? {
            Some(token) if token.ends_ms() > now_ms => token,
            stored => {
                if stored.is_some() {
                    txn.rely_on_time();
                }
                return Err(forgotten(
                    "the token is not known or has expired",
                    txn.level(),
                ));
            }
        };
        if sequence.saturating_add(WINDOW) <= token.highest {
            return Err(forgotten(
                "the sequence number is below the window",
                txn.level(),
            ));
        }
        token.used_ms = now_ms;
        let Some(stored) = read_reply(&txn.view(), name, sequence)? else {
            return Ok(ControlFlow::Continue(Attempt {
                name,
                sequence,
                token,
            }));
        };
        // Release 0.2.0 cannot read the others and so leaves the token alone. All members must agree.
        if stored.is_valid {
            token.write(txn, name);
        }
        Ok(ControlFlow::Break(stored.reply))
    }

    /// Stores the reply, which must fit [`REPLY_BYTES_MAX`]. Without one, the command may run again.
    pub fn finish(self, reply: Option<&Reply>, txn: &mut Txn<'_>) {
        let Attempt {
            name,
            sequence,
            mut token,
        } = self;
        if let Some(reply) = reply {
            txn.set_system(&reply_key(name, sequence), Some(&encode(reply)));
        }
        if sequence > token.highest {
            token.forget(txn, name, Some(sequence));
            token.highest = sequence;
        }
        token.write(txn, name);
    }
}

/// Executes the wrapped command, or returns its stored reply.
fn once(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let spec = wrapped(call.args)?;
    let attempt = match Attempt::begin(call.args[1], call.args[2], txn)? {
        ControlFlow::Continue(attempt) => attempt,
        ControlFlow::Break(stored) => return Ok(stored),
    };
    let inner = Call {
        args: &call.args[3..],
        ..*call
    };
    let reply = command::run_write(spec, &inner, txn).map_err(Failure::Engine)?;
    if reply.bytes() > REPLY_BYTES_MAX {
        return refusal(format!(
            "ERR a reply of more than {REPLY_BYTES_MAX} bytes cannot be kept"
        ));
    }
    let is_final = !command::data::blocking::keeps_waiting(spec, inner.args, &reply);
    attempt.finish(is_final.then_some(&reply), txn);
    Ok(reply)
}

fn encode(reply: &Reply) -> Vec<u8> {
    let mut out = OutputBuffer::new();
    // RESP3 has only one null.
    let protocol = match reply {
        Reply::NullArray => Protocol::Resp2,
        _ => Protocol::Resp3,
    };
    resp::write(reply, protocol, &mut out);
    out.chunks().flatten().copied().collect()
}

fn decode(mut decoder: ReplyDecoder, bytes: &[u8]) -> Option<Reply> {
    decoder.feed(bytes);
    decoder.next().ok().flatten()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::command::test_client::TestClient;
    use crate::level::FEATURE_LEVEL;

    fn new_token(client: &mut TestClient) -> String {
        client.strings("ONCE.TOKEN 10").remove(0)
    }

    fn names(client: &mut TestClient) -> usize {
        client.transact(|txn| txn.view().systems(PREFIX).unwrap().len())
    }

    #[test]
    fn a_retried_command_executes_once() {
        let mut client = TestClient::at_level(FEATURE_LEVEL);
        let token = new_token(&mut client);
        for _ in 0..3 {
            let reply = client.run(&format!("ONCE {token} 1 INCR a"));
            assert_eq!(reply, Reply::Int(1));
        }
        // Errors are stored too, and are repeated after their cause is gone.
        client.run("SET text x");
        let refused = client.run(&format!("ONCE {token} 2 INCR text"));
        assert!(refused.is_error());
        client.run("SET text 5");
        assert_eq!(client.run(&format!("ONCE {token} 2 INCR text")), refused);
        assert_eq!(
            client.run(&format!("ONCE {token} 3 INCR text")),
            Reply::Int(6)
        );
        // Each client has its own token, and stored replies survive FLUSHALL.
        let other = new_token(&mut client);
        assert_ne!(token, other);
        assert_eq!(client.run(&format!("ONCE {other} 1 INCR a")), Reply::Int(2));
        client.run("FLUSHALL");
        assert_eq!(client.run(&format!("ONCE {token} 1 INCR a")), Reply::Int(1));
        assert_eq!(client.run("STRLEN a"), Reply::Int(0));
    }

    #[test]
    fn a_stored_reply_that_older_members_cannot_read_does_not_renew_the_token() {
        let mut client = TestClient::at_level(FEATURE_LEVEL);
        let token = new_token(&mut client);
        client.now_ms += 1;
        client.transact(|txn| {
            txn.set_system(&reply_key(&token, 1), Some(b"*1\r\n(1.5\r\n"));
            let before = txn.view().systems(PREFIX).unwrap();
            let retry = Attempt::begin(token.as_bytes(), b"1", txn).unwrap();
            let first = Reply::Array(vec![Reply::BigNumber("1.5".to_owned())]);
            assert_eq!(retry.break_value(), Some(first));
            assert_eq!(txn.view().systems(PREFIX).unwrap(), before);
        });
    }

    #[test]
    fn tokens_in_use_do_not_keep_expired_ones() {
        let mut client = TestClient::at_level(FEATURE_LEVEL);
        let used = [
            new_token(&mut client),
            new_token(&mut client),
            new_token(&mut client),
        ];
        while names(&mut client) < 2 * TOKENS_MAX {
            new_token(&mut client);
        }
        assert!(client.run("ONCE.TOKEN").is_error());
        for n in 1..4 {
            client.now_ms += 6_000;
            for token in &used {
                assert_eq!(client.run(&format!("ONCE {token} {n} SET a 1")), Reply::Ok);
            }
        }
        new_token(&mut client);
    }

    #[test]
    fn forgotten_sequences_and_unknown_tokens_are_refused() {
        let mut client = TestClient::at_level(FEATURE_LEVEL);
        let token = new_token(&mut client);
        let refused = |reply: Reply, why: &str| {
            assert_eq!(reply.error_prefix(), Some("UNKNOWN"), "{reply:?}");
            assert!(format!("{reply:?}").contains(why), "{reply:?}");
        };
        for sequence in [1, 2, 1025] {
            let reply = client.run(&format!("ONCE {token} {sequence} INCR a"));
            assert!(!reply.is_error(), "{reply:?}");
        }
        refused(
            client.run(&format!("ONCE {token} 1 INCR a")),
            "below the window",
        );
        // A new sequence number within the window: pipelined commands may arrive in any order.
        assert_eq!(client.run(&format!("ONCE {token} 3 INCR a")), Reply::Int(4));
        assert_eq!(client.run(&format!("ONCE {token} 2 INCR a")), Reply::Int(2));
        refused(
            client.run(&format!("ONCE {:032x} 1 INCR a", 5)),
            "not known",
        );
        client.now_ms += 9_999;
        assert_eq!(client.run(&format!("ONCE {token} 3 INCR a")), Reply::Int(4));
        client.now_ms += 10_000;
        refused(client.run(&format!("ONCE {token} 3 INCR a")), "expired");
        assert_eq!(client.run("STRLEN a"), Reply::Int(1));
    }

    #[test]
    fn expired_tokens_leave_nothing_behind() {
        let mut client = TestClient::at_level(FEATURE_LEVEL);
        for _ in 0..20 {
            let token = new_token(&mut client);
            for sequence in [1, 2, 3000, 2000, 5000] {
                client.run(&format!("ONCE {token} {sequence} INCR a"));
            }
            client.now_ms += 20_000;
        }
        // At most the last token, its expiry row, and one token whose expiry was checked too early.
        assert!(names(&mut client) <= 8, "{}", names(&mut client));
        for _ in 0..4 {
            client.now_ms += 20_000;
            new_token(&mut client);
        }
        assert_eq!(names(&mut client), 2);
    }
}
