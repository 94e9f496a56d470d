//! Runs the command scripts directly against the command functions.

use std::sync::Arc;

use super::*;
use crate::command::test_client::TestClient;
use crate::command::{self, Action, Call, Effect, Kind, Spec, TABLE};
use crate::keyspace::{Db, Limits, Room, Txn, View};
use crate::storage::fixtures::mark;
use crate::storage::{MemoryEngine, Read, Store};
use crate::work::ENTRY_WORK;

/// The clock at the start of a script, in milliseconds since the Unix epoch.
const START_MS: u64 = 1_700_000_000_000;

/// The seed of all randomness.
const SEED: u64 = 0x1234_5678_9abc_def0;

fn begin(base: &dyn Read, index: u64, now_ms: u64) -> Txn<'_> {
    Txn::new(base, index, now_ms, SEED, Limits::default()).expect("memory is readable")
}

fn arguments(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

/// Looks up and validates a command. `Err` is the reply if there is nothing to execute.
fn prepared(args: &[&[u8]]) -> Result<&'static Spec, Reply> {
    let spec = command::lookup(args)?;
    command::validate(spec, args, &Limits::default())?;
    match command::action(spec, args) {
        None => Ok(spec),
        Some(Action::BackgroundSave) => Err(Reply::simple("background save")),
        // By default a node writes no dump.
        Some(Action::Save) => Err(command::session::unsupported::save_refusal()),
        Some(Action::SaveAndShutdown(shutdown) | Action::ShutdownWithoutSave(shutdown)) => {
            let effect = Effect::Shutdown(shutdown);
            Err(Reply::simple(format!("effect {effect:?}")))
        }
        Some(Action::Sentinel(request)) => Err(Reply::simple(format!("sentinel {request:?}"))),
        Some(Action::ConfigureSync(_) | Action::NoEvict(_) | Action::NoTouch(_)) => Err(Reply::Ok),
        Some(Action::Art) => Err(command::session::server::art(crate::level::Redis::NEWEST)),
        Some(Action::Modules) => Err(command::module_list(crate::level::FEATURE_LEVEL)),
        Some(Action::SearchSettings(pairs)) => Err(Reply::Map(pairs)),
        Some(Action::Sync) => Err(command::session::sync::refusal()),
        Some(action @ (Action::WaitAof { .. } | Action::Kill(..))) => {
            Err(Reply::simple(format!("{action:?}")))
        }
        Some(Action::Select(_)) => Ok(spec.logged_row().unwrap()),
        Some(Action::Effect(Effect::Reply(reply))) => Err(reply),
        // Cluster mode is the default.
        Some(Action::Effect(Effect::Refuse { cluster, .. })) => Err(Reply::error(cluster)),
        Some(Action::Effect(effect)) => Err(Reply::simple(format!("effect {effect:?}"))),
        Some(Action::Acl(request)) => Err(Reply::simple(format!("acl {request:?}"))),
        Some(action) => Err(Reply::simple(format!("node {action:?}"))),
    }
}

/// Runs a script with an entry and an engine write for each command.
fn run_in_entries(script: &Script) -> Script {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    let (mut index, mut now_ms, mut db) = (0, START_MS, Db::FIRST);
    script.run(&mut |step| {
        let args = match step {
            Step::Advance(duration) => {
                now_ms += duration.as_millis() as u64;
                return Reply::Ok;
            }
            Step::Command(args) => arguments(args),
        };
        let spec = match prepared(&args) {
            Ok(spec) => spec,
            Err(reply) => return reply,
        };
        let call = Call::new(&args, SEED);
        if spec.is_read() {
            let base = store.read().expect("memory is readable");
            let view = View::new(&base, now_ms, now_ms)
                .and_then(|view| view.select(db))
                .expect("memory is readable");
            return command::run_read(spec, &call, &view).expect("memory is readable");
        }
        index += 1;
        let base = store.read().expect("memory is readable");
        let mut txn = begin(&base, index, now_ms);
        txn.select(db);
        let reply = command::run_write(spec, &call, &mut txn).expect("memory is readable");
        db = txn.db();
        let changes = txn.finish();
        drop(base);
        assert!(!reply.is_error() || changes.is_empty(), "{args:?}");
        store.write(changes.layer, &mark(index)).unwrap();
        reply
    })
}

/// Runs a script with all its commands, reads too, inside one transaction.
fn run_in_one_transaction(script: &Script) -> Script {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    let base = store.read().expect("memory is readable");
    let (mut index, mut now_ms) = (1, START_MS);
    let mut txn = begin(&base, index, now_ms);
    script.run(&mut |step| {
        let args = match step {
            Step::Advance(duration) => {
                now_ms += duration.as_millis() as u64;
                index += 1;
                txn.begin_entry(index, now_ms, SEED);
                return Reply::Ok;
            }
            Step::Command(args) => arguments(args),
        };
        let spec = match prepared(&args) {
            Ok(spec) => spec,
            Err(reply) => return reply,
        };
        let call = Call::new(&args, SEED);
        command::run_write(spec, &call, &mut txn).expect("memory is readable")
    })
}

/// The room after each command, on a member that has subscribers and flushes after every command, or
/// on one that does neither.
fn rooms(script: &Script, is_eager: bool) -> Vec<Room> {
    let (mut commands, mut now_ms) = (Vec::new(), START_MS);
    script.run(&mut |step| {
        match step {
            Step::Advance(duration) => now_ms += duration.as_millis() as u64,
            Step::Command(args) => commands.push((now_ms, args.to_vec())),
        }
        Reply::Ok
    });
    let store = Store::new(Arc::new(MemoryEngine::new()));
    let (mut rooms, mut index, mut db) = (Vec::new(), 0, Db::FIRST);
    for memtable in commands.chunks(if is_eager { 1 } else { usize::MAX }) {
        let base = store.read().unwrap();
        let mut txn = begin(&base, index, memtable[0].0);
        txn.select(db);
        if is_eager {
            txn.note_events();
        }
        for (now_ms, args) in memtable {
            index += 1;
            txn.begin_entry(index, *now_ms, SEED);
            txn.limit_work();
            let args = arguments(args);
            if let Ok(spec) = prepared(&args) {
                command::run_write(spec, &Call::new(&args, SEED), &mut txn).unwrap();
            }
            rooms.push(txn.room());
        }
        db = txn.db();
        let changes = txn.finish();
        drop(base);
        store.write(changes.layer, &mark(index)).unwrap();
    }
    rooms
}

#[test]
fn members_count_the_same_work_whatever_their_memtables_and_subscribers() {
    let mut counted = 0;
    for script in scripts().iter().filter(|script| !script.live) {
        let eager = rooms(script, true);
        assert_eq!(eager, rooms(script, false), "{}", script.name);
        counted += eager.iter().filter(|room| room.any < ENTRY_WORK).count();
    }
    assert!(counted > 1000, "{counted}");
}

fn scripts() -> Vec<Script> {
    Script::load(Path::new(FOLDER))
}

#[test]
fn replies_match_the_scripts() {
    let update = std::env::var_os("KVD_UPDATE_SCRIPTS").is_some();
    for script in scripts().iter().filter(|script| !script.live) {
        let got = run_in_entries(script).to_text();
        if update {
            let path = Path::new(FOLDER).join(format!("{}.txt", script.name));
            std::fs::write(path, got).expect("a script is writable");
            continue;
        }
        assert_eq!(
            got,
            script.to_text(),
            "{}: KVD_UPDATE_SCRIPTS=1 rewrites the scripts",
            script.name
        );
    }
}

#[test]
fn replies_are_the_same_inside_one_transaction() {
    for script in scripts().iter().filter(|script| !script.live) {
        let (apart, together) = (run_in_entries(script), run_in_one_transaction(script));
        assert_eq!(apart.to_text(), together.to_text(), "{}", script.name);
    }
}

#[test]
fn every_command_has_a_script() {
    let scripts = scripts();
    let mut run: Vec<&str> = scripts
        .iter()
        .flat_map(Script::commands)
        .filter_map(|args| {
            let args = arguments(args);
            let spec = command::lookup(&args).ok()?;
            spec.accepts(args.len()).then_some(spec.name)
        })
        .collect();
    // Its reply changes with every new command, so it has a unit test instead.
    run.push("command|count");
    run.sort_unstable();
    for spec in TABLE {
        let name = format!("{}/{}", spec.family().name(), spec.name);
        assert!(
            scripts.iter().any(|script| script.name == name),
            "there is no script {name}"
        );
        let is_container = !spec.subcommands.is_empty();
        for row in std::iter::once(spec).chain(spec.subcommands) {
            assert!(
                run.binary_search(&row.name).is_ok() || (is_container && row.name == spec.name),
                "no script runs {}",
                row.name
            );
        }
    }
}

#[test]
fn replay_fails_on_an_unexpected_reply() {
    let script = Script::parse("x", "> PING\n+PONG\n> ECHO a\n\"b\"\n");
    let error = script
        .replay(&mut |step| match step {
            Step::Command(args) if args.len() == 1 => Reply::pong(),
            _ => Reply::bulk_from("a"),
        })
        .expect_err("the script wants something else");
    assert_eq!(error, "x: ECHO a\nexpected:\n\"b\"\ngot:\n\"a\"\n");
}

#[test]
fn script_text_round_trips() {
    let text =
        "!kvd-only\n# why\n\n> KEYS *\n*0\n@advance 20ms\n@sorted\n> KEYS \"a b\"\n*1\n  :1\n";
    let script = Script::parse("x", text);
    assert!(script.kvd_only && !script.offline && !script.live);
    assert_eq!(script.to_text(), text);
    let commands: Vec<_> = script.commands().map(<[Vec<u8>]>::to_vec).collect();
    assert_eq!(
        commands,
        [
            vec![b"KEYS".to_vec(), b"*".to_vec()],
            vec![b"KEYS".to_vec(), b"a b".to_vec()]
        ]
    );
}

#[test]
fn only_innermost_lists_are_sorted() {
    let list = |items: &[&str]| Reply::Array(items.iter().map(Reply::bulk_from).collect());
    let reply = Reply::Array(vec![Reply::bulk_from("9"), list(&["b", "a"])]);
    assert_eq!(
        rendered(reply, true),
        "*2\n  \"9\"\n  *2\n    \"a\"\n    \"b\"\n"
    );
}

/// A function that panics on purpose.
fn broken(_: &Call<'_>, txn: &mut Txn<'_>) -> Result<Reply, command::Failure> {
    txn.set_string(b"half", b"done", crate::keyspace::Expire::Clear)?;
    panic!("on purpose");
}

/// A command function that writes and then fails.
fn refusing(_: &Call<'_>, txn: &mut Txn<'_>) -> Result<Reply, command::Failure> {
    txn.set_string(b"half", b"done", crate::keyspace::Expire::Clear)?;
    Err(Reply::error("ERR no").into())
}

#[test]
fn a_panicking_or_failing_command_is_rolled_back() {
    let base = MemoryEngine::new();
    let mut txn = begin(&base, 1, START_MS);
    let call = Call::new(&[b"broken"], SEED);
    for (spec, text) in [
        (Spec::write("broken", 1, broken), "ERR internal error"),
        (Spec::write("refusing", 1, refusing), "ERR no"),
    ] {
        let reply = command::run_write(&spec, &call, &mut txn).expect("memory is readable");
        assert_eq!(reply, Reply::error(text));
        assert!(!txn.view().exists(b"half").expect("memory is readable"));
        assert!(!command::panic_is_contained());
    }
    assert!(txn.finish().is_empty());
}

#[test]
fn validation_checks_key_and_value_sizes() {
    let limits = Limits {
        key_bytes_max: 4,
        value_bytes_max: 8,
    };
    let check = |args: &[&[u8]]| {
        let spec = command::lookup(args).expect("the command exists");
        command::validate(spec, args, &limits)
    };
    assert_eq!(check(&[b"SET", b"four", b"12345678"]), Ok(()));
    assert_eq!(
        check(&[b"SET", b"fives", b"1"]),
        Err(Reply::error("ERR key is longer than 4 bytes"))
    );
    assert_eq!(
        check(&[b"SET", b"four", b"123456789"]),
        Err(Reply::error("ERR value is longer than 8 bytes"))
    );
    // Sizes are not checked for reads.
    assert_eq!(check(&[b"GET", b"fives"]), Ok(()));
}

#[test]
fn costly_reads_leave_the_io_thread() {
    let cheap = |args: &[&[u8]]| {
        let spec = command::lookup(args).expect("the command exists");
        spec.is_cheap(args.len())
    };
    assert!(cheap(&[b"GET", b"a"]));
    assert!(cheap(&[b"MGET", b"a", b"b"]));
    assert!(!cheap(&[b"KEYS", b"*"]));
    assert!(!cheap(&[b"SCAN", b"0"]));
    assert!(!cheap(&[b"DEBUG", b"DIGEST"]));
    assert!(!cheap(&vec![b"MGET".as_slice(); 1000]));
}

#[test]
fn a_row_declares_its_feature_level() {
    let old = Spec::write("new", 1, refusing);
    let new = old.level(3).flags(command::Flags::FAST);
    assert_eq!(command::required_level(&old, &[b"new"]), 1);
    assert_eq!(command::required_level(&new, &[b"new"]), 3);
    assert!(new.has(command::Flags::WRITE.with(command::Flags::FAST)));

    let args: [&[u8]; 5] = [b"ONCE", b"token", b"1", b"INCR", b"a"];
    let once = command::lookup(&args).expect("the command exists");
    let (wrapped, _) = command::replicated::once::unwrapped(once, &args);
    assert_eq!(wrapped.name, "incr");
    for len in 1..=args.len() {
        assert_eq!(command::required_level(once, &args[..len]), 1);
    }
}

#[test]
fn rows_are_classified_as_read_write_or_session() {
    let kind = |args: &[&[u8]]| command::lookup(args).expect("the command exists").kind;
    assert!(matches!(kind(&[b"get", b"a"]), Kind::Read(_)));
    assert!(matches!(kind(&[b"SET", b"a", b"1"]), Kind::Write(_)));
    assert!(matches!(kind(&[b"Config", b"gEt", b"*"]), Kind::Session(_)));
}

/// Arguments that commands tend to treat specially.
const WORDS: &[&str] = &[
    "",
    "a",
    "b",
    "0",
    "1",
    "-1",
    "3",
    "x",
    "NX",
    "XX",
    "GET",
    "GT",
    "LT",
    "EX",
    "PX",
    "EXAT",
    "PXAT",
    "KEEPTTL",
    "PERSIST",
    "MATCH",
    "COUNT",
    "TYPE",
    "string",
    "*",
    "[",
    "ASYNC",
    "1.5",
    "-0",
    "1e300",
    "inf",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "4102444800",
    "\0\u{ff}",
    "AUTH",
    "SETNAME",
    "ID",
    "host:1",
    "FILTERBY",
    "PATTERN",
];

proptest::proptest! {
    /// No input makes a command panic, and a refused command changes nothing.
    #[test]
    fn random_arguments_never_cause_a_panic_or_partial_write(
        calls in proptest::collection::vec(
            (0..command::all().count(), proptest::collection::vec(0..WORDS.len(), 0..7)),
            1..40,
        )
    ) {
        let base = MemoryEngine::new();
        let mut txn = begin(&base, 1, START_MS);
        for (row, words) in calls {
            let name = command::all().nth(row).unwrap().name;
            let mut args: Vec<&[u8]> = name.split('|').map(str::as_bytes).collect();
            args.extend(words.iter().map(|word| WORDS[*word].as_bytes()));
            let Ok(spec) = prepared(&args) else { continue };
            let before = txn.view().digest().expect("memory is readable");
            let call = Call::new(&args, SEED);
            let reply = command::run_write(spec, &call, &mut txn).expect("memory is readable");
            proptest::prop_assert_ne!(&reply, &Reply::error("ERR internal error"), "{:?}", args);
            if reply.is_error() || spec.is_read() {
                let after = txn.view().digest().expect("memory is readable");
                proptest::prop_assert_eq!(before, after, "{:?}", args);
            }
        }
    }
}

#[test]
fn an_oversized_reply_is_an_error_and_rolls_back_its_command() {
    let mut client = TestClient::new();
    let mut run = |line: &str, room: usize| {
        client.room = room;
        client.run(line)
    };
    let value = "v".repeat(500);
    assert_eq!(run(&format!("SET a {value}"), 1000), Reply::Ok);
    assert_eq!(run("GET a", 1000), Reply::bulk(value.clone()));
    for line in [
        "GET a",
        "GETSET a other",
        "GETDEL a",
        "MGET a a",
        "KEYS *",
        "SCAN 0",
    ] {
        assert_eq!(run(line, 50), command::too_long(), "{line}");
    }
    assert_eq!(run("MGET a a", 800), command::too_long());
    assert_eq!(run("GET a", 1000), Reply::bulk(value));
}
