//! Each command of the table between two writes: the manual must list it if they need two entries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Shutdown;
use std::path::Path;

use kvd::raft::entry;
use kvd::raft::log::Change;
use kvd::resp::Reply;
use kvd_core::command::data::blocking::Blocking;
use kvd_core::command::golden::{FOLDER, Script, Step};
use kvd_core::command::{self, Action, Batching, Effect, Flags, Spec};
use kvd_core::keyspace::Limits;
use kvd_tests::{Node, repository, request, shared, words};
use openraft::EntryPayload;

type Arguments = Vec<Vec<u8>>;

/// Requests for the rows that no command script has.
const FURTHER_SAMPLES: &[&str] = &["ONCE.TOKENFOR a"];

/// The key of the two writes. Their value is the name of the row between them.
const MARK: &str = "around";

fn slices(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

/// For each row, the first request of the scripts that passes its checks. A row that always replies
/// with an error has one of those requests.
fn samples() -> BTreeMap<&'static str, Arguments> {
    let mut requests: Vec<Arguments> = Vec::new();
    for line in FURTHER_SAMPLES {
        requests.push(words(line).into_iter().map(Vec::from).collect());
    }
    for script in Script::load(Path::new(FOLDER)) {
        // Only the requests matter here.
        let _ = script.replay(&mut |step| {
            if let Step::Command(args) = step {
                requests.push(args.to_vec());
            }
            Reply::Ok
        });
    }
    requests.extend(command::all().map(|spec| spec.name.split('|').map(Vec::from).collect()));
    let mut valid = BTreeMap::new();
    let mut refused = BTreeMap::new();
    for request in &requests {
        let args = slices(request);
        let Ok(spec) = command::lookup(&args) else {
            continue;
        };
        if command::validate(spec, &args, &Limits::default()).is_ok() {
            let samples = match command::action(spec, &args) {
                Some(Action::Effect(Effect::Reply(Reply::Error(_)))) => &mut refused,
                _ => &mut valid,
            };
            samples.entry(spec.name).or_insert_with(|| request.clone());
        }
    }
    refused.extend(valid);
    refused
}

/// Sends the command between two writes, and waits until the node has closed the connection.
fn run_between_writes(node: &Node, spec: &Spec, args: &Arguments) {
    let write = request(&["SET", MARK, spec.name]);
    let queued = [request(&["MULTI"]), request(&["INCR", "queued"])].concat();
    let command = match spec.name {
        "multi" | "exec" => [queued, request(&["EXEC"])].concat(),
        "discard" => [queued, request(args)].concat(),
        _ => request(args),
    };
    let mut client = node.client();
    client
        .send_raw(&[&write[..], &command, &write].concat())
        .unwrap();
    // Fewer commands end the batch of a closed connection, so the first write comes before the close.
    assert_eq!(client.receive().unwrap(), Reply::Ok, "{}", spec.name);
    client.split_writer().shutdown(Shutdown::Write).unwrap();
    while client.receive().is_ok() {}
}

/// For each row, the entries that have its writes.
fn entries_by_row(node: &Node) -> BTreeMap<String, Vec<u64>> {
    let mut entries = BTreeMap::<String, Vec<u64>>::new();
    kvd::offline::scan_log(&node.dir, &mut |record| {
        if let Change::Append(id, body) = &record.change
            && let EntryPayload::Normal(proposal) = body.payload().unwrap()
        {
            for group in entry::decode(proposal.bytes).unwrap().1 {
                let mut commands = group.commands();
                let mut args = Vec::new();
                while commands.next_into(&mut args).unwrap() {
                    if let [b"SET", key, row] = args[..]
                        && key == MARK.as_bytes()
                    {
                        let row = String::from_utf8_lossy(row).into_owned();
                        entries.entry(row).or_default().push(id.index);
                    }
                }
            }
        }
    })
    .unwrap();
    entries
}

/// The names in the manual's table. A `*` stands for any text.
fn listed_in_the_manual() -> Vec<String> {
    let page = std::fs::read_to_string(repository().join("docs/internals/batches.md")).unwrap();
    let section = page
        .split("\n## ")
        .find(|section| section.starts_with("Commands that end a batch"));
    let rows = section
        .unwrap()
        .lines()
        .filter(|line| line.starts_with('|'));
    rows.flat_map(|row| row.split('`').skip(1).step_by(2))
        .map(|name| name.to_lowercase().replace(' ', "|"))
        .collect()
}

fn covers(listed: &str, row: &str) -> bool {
    match listed.split_once('*') {
        Some((start, end)) => row.starts_with(start) && row.ends_with(end),
        None => listed == row,
    }
}

#[test]
fn the_manual_lists_the_commands_that_separate_two_writes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let samples = samples();
    // These would stop the node, or reach for others. The manual names them as a category.
    let (administrative, rows): (Vec<&Spec>, Vec<&Spec>) = command::all()
        .filter(|spec| spec.subcommands.is_empty() || spec.accepts(1))
        .partition(|spec| spec.has(Flags::ADMIN));
    assert!(
        administrative
            .iter()
            .all(|spec| spec.batching() == Batching::Ends)
    );
    let lacking: Vec<&str> = rows
        .iter()
        .map(|spec| spec.name)
        .filter(|name| !samples.contains_key(name))
        .collect();
    assert!(lacking.is_empty(), "add samples for {lacking:?}");

    for spec in &rows {
        assert_eq!(node.client().run("FLUSHALL"), Reply::Ok);
        run_between_writes(&node, spec, &samples[spec.name]);
    }
    node.kill();

    let entries = entries_by_row(&node);
    let mut separating = BTreeSet::new();
    for spec in rows {
        let shares_entry = matches!(entries[spec.name][..], [first, second] if first == second);
        if Blocking::of(spec, &slices(&samples[spec.name])).is_some() {
            assert!(!shares_entry, "{}", spec.name);
        } else if !shares_entry {
            separating.insert(spec.name);
        }
    }
    let listed = listed_in_the_manual();
    let unlisted: Vec<_> = separating
        .iter()
        .filter(|row| !listed.iter().any(|name| covers(name, row)))
        .collect();
    let outdated: Vec<_> = listed
        .iter()
        .filter(|name| !separating.iter().any(|row| covers(name, row)))
        .collect();
    assert!(
        unlisted.is_empty() && outdated.is_empty(),
        "the manual lacks {unlisted:?}, and must not list {outdated:?}"
    );
}
