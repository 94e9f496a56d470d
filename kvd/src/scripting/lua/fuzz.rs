//! Fuzz targets for the decoders that scripts can reach.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::resp::{Protocol, Reply};

use super::{Host, Interpreter};
use crate::scripting::budget::{Aborted, Budget};
use crate::scripting::sha1_hex;

/// Replies to a command with its arguments.
struct Echo;

impl Host for Echo {
    fn allows(&self, _: &[&[u8]]) -> Option<bool> {
        Some(true)
    }

    fn call(&mut self, args: &[&[u8]], _: Protocol) -> Result<Reply, Aborted> {
        Ok(Reply::Array(args.iter().map(Reply::bulk_from).collect()))
    }
}

/// Runs a script without a keyspace, reusing the interpreter as a node does. An abort is the error.
pub(super) fn evaluate(body: &str, args: &[&[u8]], time_limit: Duration) -> Result<Reply, Reply> {
    thread_local! {
        static IDLE: Cell<Option<Interpreter>> = const { Cell::new(None) };
    }
    let mut interpreter = IDLE
        .take()
        .unwrap_or_else(|| Interpreter::new(super::Dialect::NEWEST));
    let budget = Arc::new(Budget::new("script", time_limit));
    interpreter.begin(budget.clone(), 0);
    let reply = match interpreter.compile_script(&sha1_hex(body.as_bytes()), body.as_bytes()) {
        Ok(program) => interpreter.call(&program, &[], args, &mut Echo),
        Err(reply) => reply,
    };
    IDLE.set(interpreter.end());
    budget.abort_reason().cloned().map_or(Ok(reply), Err)
}

/// The script must succeed or be aborted. `ARGV` has the input, its first line and the rest.
fn check(body: &str, data: &[u8]) {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let args = [
        data,
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    ];
    if let Ok(reply) = evaluate(body, &args, Duration::from_millis(100)) {
        assert!(!reply.is_error(), "{reply:?}");
    }
}

/// Whatever `cjson` decodes, it can encode and decode again.
pub fn fuzz_json(data: &[u8]) {
    let body = "cjson.encode_invalid_numbers(true)
        local ok, value = pcall(cjson.decode, ARGV[1])
        if ok then cjson.decode(cjson.encode(value)) end";
    check(body, data);
}

/// Whatever `cmsgpack` unpacks, it can pack.
pub fn fuzz_msgpack(data: &[u8]) {
    check(
        "local ok, value = pcall(cmsgpack.unpack, ARGV[1]) if ok then cmsgpack.pack(value) end",
        data,
    );
}

/// The first line is a `struct` format, and the rest its data.
pub fn fuzz_structs(data: &[u8]) {
    let body = "pcall(struct.size, ARGV[2])
        pcall(function() struct.pack(ARGV[2], struct.unpack(ARGV[2], ARGV[3])) end)";
    check(body, data);
}

/// The first line is a pattern. Replacing each match in the rest with itself must change nothing.
pub fn fuzz_patterns(data: &[u8]) {
    let body = "pcall(string.find, ARGV[3], ARGV[2])
        pcall(string.gsub, ARGV[3], ARGV[2], ARGV[2])
        local ok, same = pcall(string.gsub, ARGV[3], ARGV[2], '%0')
        assert(not ok or same == ARGV[3])";
    check(body, data);
}
