//! Search indexes through backups, the archive, imports and exports.

use std::io::Write as _;
use std::slice;

use kvd_tests::importer::Importer;
use kvd_tests::shards::even;
use kvd_tests::{Node, PATIENCE, assert_says, cluster, done, kvd, shared, text};

use super::corpus::Corpus;
use crate::dialogue::Dialogue as _;
use crate::operations::archive::{archived, archiving, restored};
use crate::operations::import::{import, primary_with, rdb, sized};
use crate::operations::import_files::aof;

fn before_documents(root: &std::path::Path) -> Node {
    let mut node = Node::new(root, "old", "redb").env("KVD_MAX_FEATURE_LEVEL", "9");
    node.start();
    node
}

#[test]
fn indexes_come_back_with_a_restore_and_with_a_load_after_flushall() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = archiving(temp.path(), "node", &[]);
    node.start();
    let (mut corpus, mut client, addr) = (Corpus::new(2), node.client(), node.addr());
    Corpus::create_indexes(&mut client);
    corpus.write(&mut client, 200);
    client.asks(
        "SELECT 3; FT.CREATE empty SKIPINITIALSCAN SCHEMA t TAG; FT.ALIASADD alias empty",
        "OK; OK; OK",
    );
    let (index, digest) = (archived(&node).to_string(), node.digest());
    let file = temp.path().join("backup.snap");
    done(&["snapshot", "save", text(&file), "--addr", &addr]);
    client.asks("FLUSHALL; FT._LIST", "OK; []");

    let mut copy = Node::new(temp.path(), "copy", "redb");
    done(&["snapshot", "restore", text(&file), text(&copy.dir)]);
    copy.start();
    for copy in [copy, restored(temp.path(), "fjall", &["--index", &index])] {
        assert_eq!(copy.digest(), digest);
        corpus.write(&mut copy.client(), 40);
        corpus.check(&[copy]);
    }

    let archive = temp.path().join("archive");
    let load = |flags: &[&str], parts: &[&str]| {
        let load = [
            "archive",
            "load",
            text(&archive),
            "--index",
            &index,
            "--addr",
            &addr,
        ];
        assert_says(&done(&[&load[..], flags].concat()), parts);
    };
    load(&["--dry-run"], &["indexes to create: 3,"]);
    load(&["--db=0"], &["indexes created: 2,"]);
    client.asks("FT._LIST", "[]");
    corpus.check(slice::from_ref(&node));
    load(&[], &["indexes created: 1, left because they exist: 2"]);
    // As if the load had been interrupted between an index and its alias.
    client.asks("FT.ALIASDEL alias", "OK");
    let said = done(&["snapshot", "load", text(&file), "--addr", &addr]);
    assert!(
        said.contains("exist: 3") && !said.contains("warning"),
        "{said}"
    );
    client.asks(
        "HSET h t x u y; FT.SEARCH alias @t:{x} NOCONTENT",
        "2; [1 h]",
    );
    client.asks("FT.ALTER empty SCHEMA ADD u TAG", "OK");
    load(
        &[],
        &["index \"empty\" in database 3 exists with another definition"],
    );
    client.asks("FT.SEARCH alias @u:{y} NOCONTENT", "[1 h]");
}

#[test]
fn the_tools_name_the_indexes_that_they_leave_out() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    node.client()
        .asks("HSET h t x; FT.CREATE i SCHEMA t TAG", "1; OK");
    let (file, addr) = (temp.path().join("backup.snap"), node.addr());
    done(&["snapshot", "save", text(&file), "--addr", &addr]);
    let (shards, old) = (even(temp.path(), 2, 1, &[]), before_documents(temp.path()));
    for (target, reason) in [(&shards[0][0], "without shards"), (&old, "level")] {
        let output = kvd(&["snapshot", "load", text(&file), "--addr", &target.addr()]);
        let said = String::from_utf8_lossy(&output.stdout);
        assert_says(
            &said,
            &[
                "keys added: 1,",
                "index \"i\" in database 0 is left out",
                reason,
            ],
        );
        assert_eq!(output.status.code(), Some(1));
        let url = format!("redis://{addr}");
        let importer = Importer::start(target, &[&url, "--scan", "--single-node", "--dry-run"]);
        assert_says(&importer.ends(1), &["does not fit", "index \"i\"", reason]);
    }

    node.client().asks("JSON.SET d $ 1", "OK");
    let file = temp.path().join("dump.rdb");
    let said = done(&["export", text(&file), "--addr", &addr]);
    assert_says(&said, &["warning: search indexes are left out (1)"]);
    let file = std::fs::read(file).unwrap();
    import(
        &old,
        &file,
        &["--dry-run"],
        1,
        &["does not fit", "key \"d\""],
    );

    let aof = aof(
        "FT._CREATEIFNX gone PREFIX 1 gone: SCHEMA t TAG; HSET gone:1 t x; FT._DROPINDEXIFX gone DD; \
         FT._ALTERIFNX unknown SCHEMA ADD u TAG; JSON.SET j $ [1]; JSON.ARRAPPEND j $ 2; HSET new t x",
    );
    import(
        node,
        &aof,
        &["--replace"],
        0,
        &["keys: 2 ", "search indexes are left out"],
    );
    node.client()
        .asks("JSON.GET j; FT.SEARCH i @t:{x} NOCONTENT", "[1,2]; [1 new]");
}

/// The replies of a Redis with two indexes, of which kvd can have one.
fn redis_with_indexes(request: &str) -> Option<String> {
    let info = |options: &str| {
        let list = |words: &str| String::from_utf8(aof(words)).unwrap();
        format!(
            "*6\r\n+index_options\r\n{options}+index_definition\r\n*4\r\n+key_type\r\n+HASH\r\n\
             +prefixes\r\n{}+attributes\r\n*1\r\n{}",
            list("doc:"),
            list("identifier t attribute t type TAG SEPARATOR , SORTABLE")
        )
    };
    match request {
        "FT._LIST" => Some("*2\r\n+good\r\n+odd\r\n".to_owned()),
        "FT.INFO good" => Some(info("*0\r\n")),
        "FT.INFO odd" => Some(info("*1\r\n+NOFREQS\r\n")),
        _ => None,
    }
}

#[test]
fn a_live_import_creates_the_indexes_and_follows_their_changes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    node.client().asks("FT.CREATE good SCHEMA other TEXT", "OK");
    let (url, replicas) = primary_with(redis_with_indexes);
    let file = rdb(&[b"\x04", &sized("doc:1"), b"\x01", &sized("t"), &sized("x")]);
    let stream = aof(
        "FT._CREATEIFNX good PREFIX 1 doc: SCHEMA t TAG; HSET doc:2 t x n 5; \
         FT._ALTERIFNX good SCHEMA ADD n NUMERIC; FT._ALIASADDIFNX alias good; \
         _FT._CREATEIFNX json ON JSON SCHEMA $.n AS n NUMERIC; JSON.SET j $ {\"n\":1}; \
         JSON.NUMINCRBY j $.n 2; FT._CREATEIFNX gone PREFIX 1 gone: SCHEMA t TAG; HSET gone:1 t x; \
         FT._DROPINDEXIFX gone DD; FT._CREATEIFNX shapes SCHEMA g GEOSHAPE",
    );
    let run = |flags: &[&str], code| {
        let importer = Importer::start(node, &[&[&*url, "--cutover"][..], flags].concat());
        let (_, mut link) = replicas.recv_timeout(PATIENCE).unwrap();
        let header = format!("+FULLRESYNC a 0\r\n${}\r\n", file.len());
        link.write_all(&[header.as_bytes(), &file[..], &stream[..]].concat())
            .unwrap();
        importer.ends(code)
    };
    let unsupported = "index \"odd\" in database 0: the index option NOFREQS is not supported";
    assert_says(&run(&[], 78), &[unsupported, "the cluster is unchanged"]);
    assert_says(
        &run(&["--skip-incompatible"], 0),
        &[
            unsupported,
            "search indexes: 1",
            "aliases",
            "\"shapes\"",
            "GEOSHAPE",
        ],
    );
    node.client().asks(
        "FT._LIST; FT.SEARCH alias @t:{x} LIMIT 0 0; FT.SEARCH good '@n:[5 5]' NOCONTENT; \
         FT.SEARCH json '@n:[3 3]' NOCONTENT; EXISTS gone:1; DEBUG CHECK-INDEX good",
        "[good json]; [2]; [1 doc:2]; [1 j]; 0; OK",
    );
}

#[test]
fn a_scan_copies_the_indexes_of_each_database() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| {
        let mut node = Node::new(temp.path(), name, "redb").with(&["--cluster-enabled", "no"]);
        node.start();
        node
    });
    let (mut corpus, mut client) = (Corpus::new(3), source.client());
    Corpus::create_indexes(&mut client);
    corpus.write(&mut client, 200);
    client.asks(
        "SELECT 5; FT.CREATE v SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
        "OK; OK",
    );
    let url = format!("redis://{}", source.addr());
    let said = Importer::start(&target, &[&url, "--scan", "--verify"]).ends(0);
    assert_says(&said, &["search indexes: 3", "no differences"]);
    target.client().asks("SELECT 5; FT._LIST", "OK; [v]");
    corpus.check(&[target]);
}

#[test]
fn an_import_reads_cbor_and_keeps_the_emptied_documents_of_redis_7() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = &cluster(temp.path(), &["redb"])[0];
    let log = aof(
        r#"JSON.SET k $ {"a":1}; JSON.DEL k $.a; JSON.SET k $.b 2; JSON.SET e $ [1]; JSON.DEL e $[0]"#,
    );
    for (version, kept) in [("7.4.2", "1"), ("8.8.0", "0")] {
        let cbor = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05\x02\x81\x01\x00";
        let base = rdb(&[
            b"\xfa",
            &sized("redis-ver"),
            &sized(version),
            b"\xfa",
            &sized("aof-preamble"),
            &sized("1"),
            b"\x07",
            &sized("c"),
            cbor,
        ]);
        import(
            node,
            &[&b"REDIS0009"[..], &base[9..base.len() - 8], &[0; 8], &log].concat(),
            &["--replace"],
            0,
            &[],
        );
        node.client().asks(
            "JSON.GET c; JSON.GET k .b; EXISTS e",
            &format!("[1]; 2; {kept}"),
        );
    }
}
