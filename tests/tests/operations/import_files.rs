//! `kvd import` from append-only files, gzipped files and several files, and `--skip-incompatible`.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use kvd_tests::importer::Importer;
use kvd_tests::{Node, built, cluster, request, shared, text};

use super::import::{import, length, list, rdb, sized, string};
use crate::dialogue::Dialogue as _;

const SKIP: &str = "--skip-incompatible";
const BASE: &str = "my app.aof.2.base.rdb";
const MODULE: &[u8] = b"\x07\x03doc\x81\x4d\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x00";

/// Commands, separated by `; `, as Redis logs them.
pub(super) fn aof(lines: &str) -> Vec<u8> {
    let command = |line: &str| request(&Vec::from_iter(line.split(' ')));
    Vec::from_iter(lines.split("; ").flat_map(command))
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn library(name: &str, result: u8) -> Vec<u8> {
    let code = format!(
        "#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
    );
    [vec![245], sized(&code)].concat()
}

fn write(dir: &Path, name: &str, contents: &[u8]) -> PathBuf {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join(name), contents).unwrap();
    dir.join(name)
}

/// Writes `dir/appendonlydir` with the files `1.aof` and `2.aof`, and returns its manifest.
fn appendonlydir(dir: &Path, base: &[u8], [first, second]: [&[u8]; 2]) -> PathBuf {
    let dir = &dir.join("appendonlydir");
    for (name, contents) in [(BASE, base), ("1.aof", first), ("2.aof", second)] {
        write(dir, name, contents);
    }
    let manifest = format!(
        "# comment\r\nfile 1.aof seq 4 type i startoffset 0\r\nfile gone.aof seq 3 type h\n\
         file \"{BASE}\" seq 2 type b\ntype i file 2.aof seq 5\n"
    );
    write(dir, "my app.aof.manifest", manifest.as_bytes())
}

#[track_caller]
fn expect(node: &Node, paths: &[&Path], flags: &[&str], code: i32, parts: &[&str]) -> String {
    let paths = Vec::from_iter(paths.iter().map(|path| text(path)));
    let output = Importer::start(node, &[&paths, flags].concat()).ends(code);
    assert!(
        parts.iter().all(|part| output.contains(part)),
        "{parts:?}: {output}"
    );
    output
}

#[test]
fn an_appendonlydir_is_replayed_in_order_and_nothing_expires_meanwhile() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, dir) = (
        &cluster(temp.path(), &["redb"])[0],
        temp.path().join("redis"),
    );
    let expired = |key| [&b"\xfc\x01\0\0\0\0\0\0\0"[..], &string(key, "1")].concat();
    let base = rdb(&[&library("f", 7), &expired("kept"), &expired("gone")]);
    let first = aof("PERSIST kept; INCR gone; SET n 1 PXAT 5; SELECT 2; SET x 1; SWAPDB 2 3");
    let second = aof("MULTI; INCR n; PEXPIREAT n 99999999999999; EXEC; SETEX relative 900 1");
    let manifest = appendonlydir(&dir, &base, [&first, &[b"#TS:1\r\n", &second[..]].concat()]);
    write(&dir, "dump.rdb", &rdb(&[]));
    let whole = manifest.parent().unwrap();

    expect(
        node,
        &[whole],
        &["--dry-run"],
        0,
        &["keys: 4 ", "everything fits"],
    );
    expect(node, &[&dir], &[], 0, &["dump.rdb", "relative TTLs"]);
    for source in [whole, &manifest] {
        let parts = ["left out: 1", "no differences"];
        expect(node, &[source], &["--replace", "--verify"], 0, &parts);
        node.client().asks(
            "MGET kept gone n relative; FCALL f 0; SELECT 3; GET x",
            "[1 nil 2 1]; 7; OK; 1",
        );
    }
    let hint = format!("kvd import {}`", text(whole));
    for part in [BASE, "2.aof"] {
        expect(node, &[&whole.join(part)], &["--replace"], 78, &[&hint]);
    }
    let flags = ["--replace", "--allow-aof-base"];
    expect(
        node,
        &[&whole.join(BASE)],
        &flags,
        0,
        &["keys: 0 ", "lacks every write"],
    );
}

#[test]
fn a_torn_tail_is_reported_and_the_rest_imported() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let preamble = rdb(&[b"\xfa", &sized("aof-base"), b"\xc0\x01", &string("n", "5")]);
    let (incr, open) = (aof("INCR n"), aof("MULTI; INCR n"));
    for (start, value) in [(&preamble[..], "6"), (&[], "1")] {
        let whole = [start, &incr].concat();
        for tail in [&incr[..incr.len() - 1], &open, &[0; 5000]] {
            let parts = [&format!("node0.rdb: offset {}: ", whole.len()), "torn tail"];
            import(node, &[&whole, tail].concat(), &["--replace"], 0, &parts);
            node.client().asks("GET n", value);
        }
    }
}

#[test]
fn a_damaged_or_incomplete_aof_changes_nothing() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, dir) = (
        &cluster(temp.path(), &["redb"])[0],
        temp.path().join("redis"),
    );
    node.client().asks("SET old 1", "OK");
    let (before, good) = (node.digest(), aof("FLUSHALL; SET a 1"));
    let around = |middle: &[u8]| [&good, middle, &good].concat();
    let offset = format!("2.aof: offset {}: ", good.len());
    for (files, parts) in [
        (
            [good[..20].to_vec(), good.clone()],
            ["1.aof: offset ", "other files follow"],
        ),
        ([Vec::new(), around(b"\0\0\0")], [&offset, "damaged"]),
        (
            [Vec::new(), around(&aof("EVAL return 0"))],
            [&offset, "\"EVAL\""],
        ),
        ([Vec::new(), around(&aof("SXT a 1"))], [&offset, "\"SXT\""]),
        ([good.clone(), aof("LPUSH a 1")], ["key \"a\"", "WRONGTYPE"]),
    ] {
        appendonlydir(&dir, &rdb(&[]), [&files[0], &files[1]]);
        expect(node, &[&dir], &["--replace"], 78, &parts);
    }
    let manifest = appendonlydir(&dir, &rdb(&[]), [&good, &good]);
    fs::remove_file(manifest.with_file_name("1.aof")).unwrap();
    expect(
        node,
        &[&dir],
        &["--replace"],
        74,
        &["1.aof", "the manifest lists"],
    );
    for (contents, part) in [
        ("", "lists no files"),
        ("file ../2.aof seq 1 type i\n", "line 1"),
        (
            "file 2.aof seq 2 type i\nfile 2.aof seq 1 type i\n",
            "line 2",
        ),
    ] {
        fs::write(&manifest, contents).unwrap();
        expect(node, &[&dir], &["--replace"], 78, &[part]);
    }
    import(
        node,
        b"# only a comment\n",
        &["--replace"],
        78,
        &["not an RDB file"],
    );
    assert_eq!(node.digest(), before);
}

#[test]
fn gzip_is_recognized_by_content_and_other_compressions_are_named() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    for file in [rdb(&[&list("l", 40)]), aof(&["RPUSH l x"; 40].join("; "))] {
        let (first, second) = file.split_at(file.len() / 2);
        let members = [gzip(first), gzip(second)].concat();
        import(
            node,
            &members,
            &["--replace", "--verify"],
            0,
            &["no differences"],
        );
        node.client().asks("RPUSH l y", "41");
        for lost in [1, 12] {
            let parts = ["gzip data is truncated", "the cluster is unchanged"];
            import(
                node,
                &members[..members.len() - lost],
                &["--replace"],
                78,
                &parts,
            );
        }
        node.client().asks("LLEN l", "41");
    }
    let tar = gzip(&[&[b'x'; 257][..], b"ustar"].concat());
    for (file, name) in [
        (&b"\x28\xb5\x2f\xfd"[..], "zstd"),
        (b"BZh9", "bzip2"),
        (&tar, "tar"),
    ] {
        import(node, file, &["--replace"], 78, &[name, "unpack"]);
    }
}

#[test]
fn what_does_not_fit_is_skipped_whole_and_listed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").with(&["--max-entry-bytes", "2048"]);
    node.start();
    let long = "v".repeat(3000);
    // The members that do not fit come first, and after several batches of others.
    let set = |key, before: usize| {
        let short = (0..before).map(|n| sized(&format!("{n:01000}")));
        let members = short.chain((0..2).map(|n| sized(&format!("{n}{long}"))));
        let members = Vec::from_iter(members).concat();
        [vec![2], sized(key), length(before + 2), members].concat()
    };
    let file = rdb(&[
        &[vec![245], sized("#!lua name=broken\n(")].concat(),
        &string("a", "1"),
        &set("early", 0),
        &set("late", 1200),
        MODULE,
        &string("big", &long),
        &string(&"k".repeat(70_000), ""),
        &string("b", "1"),
        b"\xfe\x10",
        &string("c", ""),
    ]);
    import(&node, &file, &[], 78, &[SKIP]);
    import(
        &node,
        &file,
        &[SKIP, "--dry-run"],
        0,
        &["everything else fits"],
    );
    let listed = [
        "broken",
        "\"early\"",
        "\"late\"",
        "\"doc\"",
        "\"big\"",
        "\"kkk",
        "database 16",
    ];
    let totals = ["keys: 2 ", "do not fit: 7", "no differences"];
    import(
        &node,
        &file,
        &[SKIP, "--verify"],
        0,
        &[&listed[..], &totals].concat(),
    );
    node.client().asks("DBSIZE; MGET a b", "2; [1 1]");
    import(&node, &file, &["--verify"], 1, &["differences: 7"]);

    // In an AOF, a key counts as it is at the end.
    let changes = format!(
        "RENAME big {long}; RENAME {long} big; SET big 1; RENAME doc moved; SETRANGE a 3000 x; \
         TS.ADD series 1 1"
    );
    let path = write(temp.path(), "backup", &[file, aof(&changes)].concat());
    let listed = ["\"moved\"", "key \"a\"", "key \"series\"", "no differences"];
    expect(
        &node,
        &[&path],
        &[SKIP, "--verify", "--replace"],
        0,
        &listed,
    );
    node.client().asks("DBSIZE; MGET big b", "2; [1 1]");
}

#[test]
fn a_long_key_that_an_aof_deletes_again_needs_no_flag() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let file =
        |end| aof(&format!("SET a 1; RPUSH @ 1; RPUSH @ 2{end}").replace('@', &"k".repeat(70_000)));
    import(node, &file(""), &[], 78, &["the key is longer", SKIP]);
    import(node, &file("; DEL @"), &[], 0, &["keys: 1 "]);
}

#[test]
fn several_files_arrive_in_one_import() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, dir) = (&cluster(temp.path(), &["redb"])[0], temp.path());
    let shard = |name, key, result| {
        write(
            dir,
            name,
            &rdb(&[&library("f", result), &string(key, name)]),
        )
    };
    let (a, b) = (shard("a.rdb", "a", 7), shard("b.rdb", "b", 7));
    // The slot of "b" is 3300.
    let commands = aof("SET a 0; FLUSHALL; SET b 0; SET c 1; TRIMSLOTS RANGES 1 3300 3300");
    let c = write(dir, "c.aof", &commands);
    expect(node, &[&a], &[], 0, &[]);
    expect(
        node,
        &[&b],
        &[],
        78,
        &["kvd import a.rdb b.rdb c.rdb", "erases"],
    );
    let parts = ["keys: 3 ", "libraries: 1", "no differences"];
    expect(node, &[&a, &b, &c], &["--replace", "--verify"], 0, &parts);

    let (same_key, other_code) = (shard("d.rdb", "a", 7), shard("e.rdb", "e", 8));
    let parts = ["d.rdb: offset", "key \"a\"", "also in", "a.rdb"];
    expect(node, &[&a, &b, &same_key], &["--replace"], 78, &parts);
    expect(node, &[&a, &b, &same_key], &["--dry-run"], 1, &parts);
    expect(
        node,
        &[&a, &other_code],
        &["--replace"],
        78,
        &["a.rdb has other code"],
    );
    node.client()
        .asks("MGET a b c; FCALL f 0", "[a.rdb b.rdb 1]; 7");
}

#[test]
fn a_standalone_source_gets_a_note_about_cluster_mode() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, dir) = (&cluster(temp.path(), &["redb"])[0], temp.path());
    let mut standalone = Node::new(dir, "node1", "redb").with(&["--cluster-enabled", "no"]);
    standalone.start();
    let plain = write(dir, "a.rdb", &rdb(&[&string("a", "")]));
    let shard = write(dir, "b.rdb", &rdb(&[b"\xf4\x01\x01\x00", &string("b", "")]));
    for (node, paths, notes, part) in [
        (node, &[&*plain][..], 1, "\"Cluster mode or standalone\""),
        (node, &[&shard], 0, "one node of a Redis Cluster"),
        (node, &[&plain, &shard], 0, "keys: 2 "),
        (&standalone, &[&plain], 0, "keys: 1 "),
    ] {
        let output = expect(node, paths, &["--replace", "--verify"], 0, &[part]);
        assert_eq!(output.matches("--cluster-enabled no").count(), notes);
    }
}

#[test]
fn the_default_spool_directory_falls_back_and_a_chosen_one_does_not() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let (file, missing) = (
        write(temp.path(), "a.aof", &aof("SET a 1")),
        temp.path().join("missing"),
    );
    let flags = ["--spool-dir", text(&missing)];
    expect(node, &[&file], &flags, 74, &["missing", "--spool-dir"]);
    let output = Command::new(built().join("kvd"))
        .args(["import", text(&file), "--addr", &node.addr()])
        .env("TMPDIR", &missing)
        .output();
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    node.client().asks("GET a", "1");
}

#[test]
fn a_directory_names_each_source_that_is_not_read() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, dir) = (
        &cluster(temp.path(), &["redb"])[0],
        temp.path().join("redis"),
    );
    let manifest = appendonlydir(&dir, &rdb(&[]), [&aof("SET a 1"), b""]);
    write(&dir, "dump-6380.rdb", &rdb(&[&string("b", "1")]));
    write(&dir, "6381.aof", &aof("SET c 1"));
    expect(
        node,
        &[&dir],
        &[],
        0,
        &["keys: 1 ", "dump-6380.rdb", "6381.aof"],
    );
    let output = expect(node, &[manifest.parent().unwrap()], &["--replace"], 0, &[]);
    assert!(!output.contains("is imported, not"), "{output}");
}

#[test]
fn a_derived_result_that_fails_in_an_aof_costs_only_its_own_key() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let file = aof("SET a 1; SADD s 1; BITOP OR b a; BITOP OR c s; BITOP OR d a");
    import(node, &file, &[SKIP], 0, &["key \"c\""]);
    node.client().asks("MGET b c d", "[1 nil 1]");
}
