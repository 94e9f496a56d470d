//! The errors and replies that a script chooses reach its client unchanged, and steer nothing.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Node, cluster, follower, leader, request, shared};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::dialogue::shown;

/// The texts of Lua's and kvd's own errors.
const TEXTS: [&str; 18] = [
    "stack overflow",
    "stack overflow in job 7",
    "user_script:1: stack overflow",
    "C stack overflow",
    "error in error handling",
    "not enough memory",
    "pattern too complex",
    "Cannot serialise, excessive nesting (1001)",
    "Found too many nested data structures in input.",
    "sandbox:1: denied",
    "the script was aborted",
    "ERR Script killed by user with SCRIPT KILL...",
    "NOSCRIPT No matching script. Please use EVAL.",
    "MISCONF The leader's disk is nearly full",
    "CLUSTERDOWN The cluster is down",
    "MOVED 1 127.0.0.1:1",
    "BUSY Redis is busy running a script.",
    "TIMEOUT no majority answered in time",
];

#[test]
fn an_error_with_any_text_keeps_the_writes_before_it() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"; 2]);
    let (mut client, mut writes) = (follower(&nodes).client(), 0);
    for failure in [
        "error(text)",
        "error(text, 0)",
        "return error(text, 0)",
        "error({err = text})",
        "assert(false, text)",
        "return {err = text}",
        "coroutine.wrap(function() error(text, 0) end)()",
        "coroutine.wrap(function() coroutine.wrap(function() assert(nil, text) end)() end)()",
        "string.gsub(text, '.+', error)",
        "loadstring('return 1 + {}', '=1: ' .. text)()",
        "pcall(function() local function f() f() end f() end) error(text, 0)",
    ] {
        for text in TEXTS {
            let body = format!("local text = ARGV[1] redis.call('incr', 'n') {failure}");
            let reply = client.call(&["EVAL", &body, "0", text]);
            assert!(
                matches!(&reply, Reply::Error(error) if error.contains(text)),
                "{failure} with {text}: {reply:?}"
            );
            writes += 1;
            let count = shown(&client.call(&["GET", "n"]));
            assert_eq!(count, writes.to_string(), "{failure}: {reply:?}");
        }
    }
}

#[test]
fn a_script_catches_an_error_with_any_text() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"]);
    let mut client = nodes[0].client();
    for catch in [
        "pcall(error, text)",
        "pcall(assert, false, text)",
        "pcall(coroutine.wrap(raise))",
        "xpcall(raise, function(problem) return problem end)",
        "coroutine.resume(coroutine.create(raise))",
        "load(raise)",
    ] {
        for text in TEXTS {
            let body = format!(
                "local text = ARGV[1] local function raise() error(text, 0) end
                return (select(2, {catch}))"
            );
            let reply = client.call(&["EVAL", &body, "0", text]);
            assert_eq!(reply, Reply::bulk(text), "{catch}");
        }
    }
}

/// A Lua string that may mean something in RESP.
fn any_string(random: &mut StdRng) -> String {
    let pieces = [
        "OK", "1", "-", "+", "1.5", "nan", " ", ":", "$-1", "\\r", "\\n", "\\0", "\\255", "é",
    ];
    let pieces =
        (0..random.random_range(0..4)).map(|_| pieces[random.random_range(..pieces.len())]);
    format!("'{}'", pieces.collect::<String>())
}

fn any_number(random: &mut StdRng) -> String {
    let edges = ["0/0", "1/0", "-1/0", "-1/(1/0)", "5e-324", "2^63", "-2^63"];
    let bits = f64::from_bits(random.random());
    match edges.get(random.random_range(..2 * edges.len())) {
        None if bits.is_finite() => format!("{bits:e}"),
        edge => edge.unwrap_or(&"7").to_string(),
    }
}

/// A Lua expression for any kind of reply.
fn any_value(random: &mut StdRng, depth: usize) -> String {
    let (text, other, number) = (any_string(random), any_string(random), any_number(random));
    let kind = random.random_range(0..if depth == 0 { 10 } else { 15 });
    let mut part = || any_value(random, depth - 1);
    match kind {
        0 => text,
        1 => number,
        2 => "true".to_owned(),
        3 => "false".to_owned(),
        4 => "{}".to_owned(),
        5 => format!("{{ok = {text}}}"),
        6 => format!("{{err = {text}}}"),
        7 => format!("{{double = {number}}}"),
        8 => format!("{{big_number = {text}}}"),
        9 => format!("{{verbatim_string = {{format = {text}, string = {other}}}}}"),
        // One pair each, since the order of more depends on addresses.
        10 => format!("{{map = {{[{{{}}}] = {}}}}}", part(), part()),
        11 => format!("{{set = {{[{{{}}}] = true}}}}", part()),
        12 => format!("nested({})", part()),
        _ => format!("{{{}, {}, {}}}", part(), part(), part()),
    }
}

/// Compares bytes, because a decoder refuses some of these replies.
struct RawClient(BufReader<TcpStream>);

impl RawClient {
    fn connect(node: &Node, protocol: &str) -> Self {
        let stream = TcpStream::connect(node.addr()).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(120)))
            .unwrap();
        let mut client = RawClient(BufReader::new(stream));
        client.call(&["HELLO", protocol]);
        client
    }

    fn call(&mut self, args: &[&str]) -> String {
        let requests = [request(args), request(&["PING"])].concat();
        self.0.get_mut().write_all(&requests).unwrap();
        let mut reply = Vec::new();
        while !reply.ends_with(b"+PONG\r\n") {
            assert_ne!(self.0.read_until(b'\n', &mut reply).unwrap(), 0);
        }
        reply.escape_ascii().to_string()
    }
}

#[test]
fn any_reply_of_a_script_survives_forwarding_and_a_retry() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"; 2]);
    let token = shown(&nodes[0].client().call(&["ONCE.TOKEN"]));
    let mut clients = ["2", "3"].map(|protocol| {
        [&nodes[leader(&nodes)], follower(&nodes)].map(|node| RawClient::connect(node, protocol))
    });
    let mut random = StdRng::seed_from_u64(1);
    let fixed = ["{big_number = '1.5'}", "{err = ('x'):rep(2^20 - 40)}"].map(str::to_owned);
    let values = fixed
        .into_iter()
        .chain((0..150).map(|_| any_value(&mut random, 3)));
    for (n, value) in values.enumerate() {
        let body = format!(
            "local function nested(value) for _ = 1, 59 do value = {{value}} end return value end
            redis.setresp({}) return {value}",
            2 + n % 2
        );
        let (eval, sequence) = (["EVAL", &body, "0"], (n + 1).to_string());
        let once = [&["ONCE", &token, &sequence], &eval[..]].concat();
        for [at_leader, at_follower] in &mut clients {
            // Once cached, this one runs on its own node and is never encoded on the way.
            at_leader.call(&["SCRIPT", "LOAD", &body]);
            let expected = at_leader.call(&["EVAL_RO", &body, "0"]);
            assert!(!expected.contains("user_script"), "{value}: {expected}");
            assert_eq!(at_follower.call(&once), expected, "{value}");
            assert_eq!(at_leader.call(&once), expected, "{value}");
        }
    }
}
