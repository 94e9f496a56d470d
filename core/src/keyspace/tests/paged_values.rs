//! Large values in pages, beside the same values in their records.

use crate::command::data::random::Random;
use crate::command::test_client::TestClient;
use crate::keyspace::encoding::{GARBAGE, OWNER, PAGE, RECORD};
use crate::keyspace::page_sizes::{
    DOCUMENT_PAGE_BYTES, EQUAL_INLINE_BYTES_MAX, INLINE_VALUE_BYTES_MAX, STRING_PAGE_BYTES,
};
use crate::keyspace::transfer::Exporter;
use crate::keyspace::{SlotRange, Sweeper, View, record};
use crate::level::{FITTED_PAGES_LEVEL, PAGED_VALUES_LEVEL, WORK_LEVEL};
use crate::rdb::export;
use crate::storage::fixtures::{Meter, Metered, entries};

const LENGTHS: [usize; 13] = [
    3,
    INLINE_VALUE_BYTES_MAX,
    INLINE_VALUE_BYTES_MAX + 1,
    STRING_PAGE_BYTES - 1,
    STRING_PAGE_BYTES,
    STRING_PAGE_BYTES + 1,
    2 * STRING_PAGE_BYTES + 9,
    EQUAL_INLINE_BYTES_MAX,
    EQUAL_INLINE_BYTES_MAX + 1,
    // The end of a first page, a page with a tail, two pages with a tail, and three pages.
    3968,
    4266,
    25_000,
    100_000,
];

/// No two of its pages are equal.
fn text(len: usize) -> String {
    "abcdefghijklmnopq".repeat(len / 17 + 1)[..len].to_owned()
}

fn has_pages(client: &mut TestClient, key: &str) -> bool {
    client.transact(|txn| txn.view().has_pages(key.as_bytes()).unwrap())
}

fn digest(client: &mut TestClient) -> [u8; 20] {
    client.transact(|txn| txn.view().digest().unwrap())
}

fn assert_no_page_is_left(client: &TestClient) {
    let mut sweeper = Sweeper::default();
    while sweeper.step(&client.store).unwrap() {}
    for (key, _) in entries(&**client.store.engine()) {
        assert!(![PAGE, OWNER, GARBAGE].contains(&key[0]), "{key:?}");
    }
}

#[test]
fn a_command_on_the_key_touches_no_page() {
    for (level, len) in [
        (PAGED_VALUES_LEVEL, 1 << 20),
        (FITTED_PAGES_LEVEL, 1 << 20),
        (FITTED_PAGES_LEVEL, 6000),
    ] {
        assert_commands_on_the_key_are_cheap(level, len);
    }
}

fn assert_commands_on_the_key_are_cheap(level: u16, len: usize) {
    let mut client = TestClient::at_level(level);
    let value = text(len);
    for fill in [
        format!("SET k {value}"),
        format!("JSON.SET k $ \"{value}\""),
    ] {
        client.run(&fill);
        for line in [
            "EXISTS k",
            "TYPE k",
            "SETNX k v",
            "EXPIRE k 50",
            "TTL k",
            "PERSIST k",
            "SCAN 0",
            "KEYS *",
            "RENAME k l",
            "DEL l",
        ] {
            let work = client.work_of(line) as usize;
            assert!(
                work + client.read_bytes + client.changed_bytes < 4000,
                "{line}"
            );
        }
    }
    client.run(&format!("SET k {value}"));
    assert!((client.work_of("STRLEN k") as usize) < INLINE_VALUE_BYTES_MAX);
    client.run("GETRANGE k 500000 500009");
    assert!(client.read_bytes < STRING_PAGE_BYTES + 1000);
}

#[test]
fn random_commands_answer_as_at_level_11_and_leak_no_page() {
    let commands = [
        "SET K V",
        "SET K V PX 20",
        "SET K V KEEPTTL GET",
        "MSET K V L V",
        "JSON.SET K $ [\"V\"]",
        "JSON.ARRAPPEND K $ 1",
        "JSON.GET K",
        "GET K",
        "GETDEL K",
        "GETRANGE K N -2",
        "BITFIELD_RO K GET u16 #N",
        "BITCOUNT K N -1",
        "APPEND K x",
        "SETRANGE K N y",
        "BITOP NOT K L",
        "COPY K L REPLACE",
        "RENAME K L",
        "MOVE K 1",
        "SWAPDB 0 1",
        "PEXPIRE K 15",
        "PERSIST K",
        "DUMP K",
        "SADD K V",
        "SUNIONSTORE K L",
        "DEL K",
    ];
    let mut clients = [WORK_LEVEL; 2].map(TestClient::at_level);
    let mut random = Random::new(1);
    let mut pick = |len: usize| random.below(len as u64) as usize;
    for step in 0..3000 {
        match step {
            60 => clients[1].level = PAGED_VALUES_LEVEL,
            1000 => clients[1].level = FITTED_PAGES_LEVEL,
            _ => {}
        }
        let template = commands[pick(commands.len())];
        let words = template.split(' ').map(|word| match word {
            "K" | "L" => format!("k{}", pick(4)),
            "N" | "#N" => word.replace('N', &LENGTHS[pick(LENGTHS.len())].to_string()),
            "V" | "[\"V\"]" => word.replace('V', &text(LENGTHS[pick(LENGTHS.len())])),
            _ => word.to_owned(),
        });
        let line = words.collect::<Vec<_>>().join(" ");
        let [old, new] = clients.each_mut().map(|client| {
            client.now_ms += 1;
            let reply = client.run(&line);
            (
                reply,
                client.events.clone(),
                (step % 20 == 0).then(|| digest(client)),
            )
        });
        assert!(old == new, "step {step}: {template}");
    }
    let [_, client] = &mut clients;
    client.run("DEL k0 k1");
    client.run("FLUSHALL");
    assert_no_page_is_left(client);
}

#[test]
fn an_old_record_changes_form_at_its_next_write_and_exports_alike() {
    let mut client = TestClient::at_level(WORK_LEVEL);
    client.fill("MSET", 20, |n| {
        format!("k{n} {}", text(LENGTHS[n % LENGTHS.len()]))
    });
    let exported = |client: &mut TestClient| {
        let mut file = Vec::new();
        client.transact(|txn| {
            export::write(&txn.view(), Default::default(), &[], &mut file).unwrap()
        });
        file
    };
    let before = exported(&mut client);
    client.level = PAGED_VALUES_LEVEL;
    client.run("GET k6");
    client.reload_from_snapshot();
    assert!(!has_pages(&mut client, "k6"));
    client.run("EXPIRE k6 100");
    assert!(has_pages(&mut client, "k6"));
    client.run("PERSIST k6");
    assert!(client.changed_bytes < 1000);
    client.reload_from_snapshot();
    assert!(exported(&mut client) == before);

    client.run("PEXPIRE k7 100");
    assert!(!has_pages(&mut client, "k7"));
    client.level = FITTED_PAGES_LEVEL;
    client.run("PERSIST k7");
    assert!(has_pages(&mut client, "k7"));
    client.reload_from_snapshot();
    assert!(exported(&mut client) == before);
}

#[test]
fn every_range_around_the_borders_of_pages_and_tail_is_read_right() {
    let mut client = TestClient::at_level(FITTED_PAGES_LEVEL);
    let value = text(25_000);
    client.run(&format!("SET k {value}"));
    let borders = [1, 16_256, 24_320, 24_999];
    let offsets = borders.map(|border| [border - 1, border]).concat();
    for &first in &offsets {
        for &last in offsets.iter().filter(|last| **last >= first) {
            client.run(&format!("SET part {}", &value[first..=last]));
            let part = client.run(&format!("GETRANGE k {first} {last}"));
            assert!(part == client.run("GET part"), "{first}..={last}");
        }
    }
}

#[test]
fn only_a_target_of_their_level_takes_fitted_pages() {
    let mut source = TestClient::at_level(FITTED_PAGES_LEVEL);
    source.run(&format!("SET k {} EX 100", text(25_000)));
    let mut exporter = Exporter::new(SlotRange::ALL);
    let chunk = source.transact(|txn| exporter.chunk(&txn.view(), 100_000).unwrap());
    let load = |target: &mut TestClient| {
        target.transact(|txn| txn.load_chunk(SlotRange::ALL, &chunk).unwrap())
    };
    assert!(!load(&mut TestClient::at_level(FITTED_PAGES_LEVEL - 1)));
    let mut target = TestClient::at_level(FITTED_PAGES_LEVEL);
    assert!(load(&mut target));
    target.reload_from_snapshot();
    assert_eq!(digest(&mut target), digest(&mut source));
}

#[test]
fn a_move_keeps_both_forms_and_an_unfinished_one_leaks_no_page() {
    let mut source = TestClient::at_level(WORK_LEVEL);
    source.run(&format!("SET old {}", text(300_000)));
    source.level = PAGED_VALUES_LEVEL;
    source.run(&format!("SET new {} EX 100", text(300_000)));
    let mut exporter = Exporter::new(SlotRange::ALL);
    let mut chunks = Vec::new();
    while !exporter.is_done() {
        chunks.push(source.transact(|txn| exporter.chunk(&txn.view(), 100_000).unwrap()));
    }
    for count in 1..=chunks.len() {
        let mut target = TestClient::at_level(PAGED_VALUES_LEVEL);
        for chunk in &chunks[..count] {
            assert!(target.transact(|txn| txn.load_chunk(SlotRange::ALL, chunk).unwrap()));
            target.reload_from_snapshot();
        }
        if count == chunks.len() {
            assert_eq!(digest(&mut target), digest(&mut source));
            assert!(has_pages(&mut target, "new") && !has_pages(&mut target, "old"));
        }
        target.run("DEL old new");
        assert_no_page_is_left(&target);
    }
}

/// Runs `read` on the client's state, and returns what it has read.
fn metered(client: &TestClient, read: impl FnOnce(&View<'_>)) -> Meter {
    let state = client.store.read().unwrap();
    let meter = Meter::default();
    read(&View::new(&Metered(&state, &meter), client.now_ms, client.now_ms).unwrap());
    meter
}

/// Short strings, values of middle size and a few paged lists, 2 MB in all.
fn mixed_values(level: u16) -> TestClient {
    let mut client = TestClient::at_level(level);
    client.fill("MSET", 600, |n| {
        format!("k{n} {}", text([9, 2000, 4266, 1300, 10_000][n % 5]))
    });
    for list in 0..3 {
        client.fill(&format!("RPUSH list{list}"), 300, |n| text(100 + n % 7));
    }
    client
}

#[test]
fn a_digest_and_a_move_make_no_scan_for_each_value_of_middle_size() {
    let client = mixed_values(FITTED_PAGES_LEVEL);
    let of_digest = metered(&client, |view| _ = view.digest().unwrap());
    assert!(of_digest.scans.get() < 20, "{:?}", of_digest.scans);
    let of_move = metered(&client, |view| {
        let mut exporter = Exporter::new(SlotRange::ALL);
        while !exporter.is_done() {
            exporter.chunk(view, 1 << 20).unwrap();
        }
    });
    assert!(of_move.scans.get() < 20, "{:?}", of_move.scans);
}

/// A transaction can log a digest, so its count is replicated behaviour.
#[test]
fn the_work_of_a_digest_with_several_stops_does_not_change() {
    let mut client = mixed_values(FITTED_PAGES_LEVEL);
    client.fill("MSET", 20_000, |n| format!("short{n} {}", text(n % 90 + 1)));
    assert_eq!(client.work_of("DEBUG DIGEST"), 1_123_752);
}

#[test]
fn a_move_of_mixed_values_is_the_same_in_chunks_of_any_size() {
    let mut source = mixed_values(FITTED_PAGES_LEVEL);
    let inline_digest = digest(&mut mixed_values(WORK_LEVEL));
    assert_eq!(digest(&mut source), inline_digest);
    let mut move_digests = Vec::new();
    for bytes in [1, 3000, 50_000, 1 << 20, 8 << 20] {
        let mut target = TestClient::at_level(FITTED_PAGES_LEVEL);
        let mut exporter = Exporter::new(SlotRange::ALL);
        while !exporter.is_done() {
            let chunk = source.transact(|txn| exporter.chunk(&txn.view(), bytes).unwrap());
            assert!(chunk.len() < bytes + 11_000, "{bytes}");
            assert!(target.transact(|txn| txn.load_chunk(SlotRange::ALL, &chunk).unwrap()));
        }
        assert_eq!(digest(&mut target), inline_digest, "{bytes}");
        move_digests.push(exporter.digest);
    }
    move_digests.dedup();
    assert_eq!(move_digests.len(), 1);
}

#[test]
fn reading_ahead_fetches_all_pages_of_a_value_that_was_once_a_single_page() {
    let mut client = TestClient::at_level(FITTED_PAGES_LEVEL);
    for (len, fetched) in [(100_000, 100_000), (700_000, STRING_PAGE_BYTES)] {
        client.run(&format!("SET k {}", text(len)));
        let meter = metered(&client, |view| view.warm_pages(b"k").unwrap());
        let bytes = meter.value_bytes.get();
        assert!((fetched..fetched + 1000).contains(&bytes), "{len}: {bytes}");
    }
}

#[test]
fn only_the_record_of_a_paged_value_names_a_page_to_prefetch() {
    let mut client = TestClient::at_level(FITTED_PAGES_LEVEL);
    client.run(&format!("MSET short v middle {}", text(4266)));
    client.fill("RPUSH list", 300, |_| text(100));
    client.reload_from_snapshot();
    let stored = entries(&**client.store.engine());
    let records = stored.iter().filter(|(key, _)| key[0] == RECORD);
    let named: Vec<_> = records
        .filter_map(|(_, record)| record::first_page_key(record))
        .collect();
    assert_eq!(named.len(), 1);
    let page = stored.iter().find(|(key, _)| key[..] == named[0][..]);
    assert!(page.unwrap().1[..] == *text(3968).as_bytes());
}

#[test]
fn a_string_replaces_a_document_of_several_pages() {
    let mut client = TestClient::at_level(PAGED_VALUES_LEVEL);
    let document = format!("[\"{}\"]", text(DOCUMENT_PAGE_BYTES));
    client.run(&format!("JSON.SET k $ {document}"));
    client.reload_from_snapshot();
    let pages = entries(&**client.store.engine())
        .into_iter()
        .filter(|(key, _)| key[0] == PAGE);
    assert_eq!(pages.count(), 2);
    let stored = client.run("JSON.GET k");
    client.run(&format!("SET k {document}"));
    assert!(client.run("GET k") == stored);
    client.run("DEL k");
    assert_no_page_is_left(&client);
}
