use super::*;

fn birth(backend: &str) -> Birth {
    Birth {
        name: "node0".to_owned(),
        backend: backend.to_owned(),
        found: true,
    }
}

fn open(path: &Path, backend: &str) -> Result<DataDir, DataDirError> {
    DataDir::open(path, &birth(backend), &Random::from_seed(1))
}

#[test]
fn a_peers_latest_start_is_remembered_until_the_node_is_adopted() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("node0");
    let random = Random::from_seed(1);
    let mut dir = open(&path, "redb").unwrap();
    let mut peer = Incarnations::default();
    peer.begin(&random);
    let copy = peer.clone();
    assert_eq!(dir.note_peer(7, &peer).unwrap(), Ok(()));
    assert_eq!(dir.note_peer(8, &copy).unwrap(), Ok(()));
    peer.begin(&random);
    assert_eq!(dir.note_peer(7, &peer).unwrap(), Ok(()));
    drop(dir);
    let mut dir = open(&path, "redb").unwrap();
    assert_eq!(dir.note_peer(7, &peer).unwrap(), Ok(()));
    let seen = peer.latest().unwrap();
    let mut copy = copy;
    for _ in 0..3 {
        assert_eq!(dir.note_peer(7, &copy).unwrap(), Err(seen));
        copy.begin(&random);
    }
    assert_eq!(dir.note_peer(8, &copy).unwrap(), Ok(()));
    let addresses = Addresses {
        raft: "localhost:1".to_owned(),
        client: "localhost:2".to_owned(),
    };
    dir.adopt(9, "node0", addresses).unwrap();
    assert_eq!(dir.note_peer(7, &copy).unwrap(), Ok(()));
}

#[test]
fn identity_persists_and_starts_are_counted() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("node0");
    let first = open(&path, "redb").unwrap().identity().clone();
    let second = open(&path, "redb").unwrap().identity().clone();
    assert_eq!((first.node, first.cluster), (second.node, second.cluster));
    let numbers = [&first, &second].map(|identity| identity.incarnations.number());
    assert_eq!(numbers, [1, 2]);
    assert_eq!(first.stage, Stage::Founding);
}

#[test]
fn a_second_process_is_refused() {
    let temp = tempfile::tempdir().unwrap();
    let _first = open(temp.path(), "redb").unwrap();
    let second = open(temp.path(), "redb");
    assert!(matches!(second, Err(DataDirError::Locked(_))));
}

#[test]
fn a_backend_mismatch_error_names_both_backends() {
    let temp = tempfile::tempdir().unwrap();
    let dir = open(temp.path(), "redb").unwrap();
    fs::write(dir.engine().join("data"), b"").unwrap();
    drop(dir);
    let error = open(temp.path(), "sled").unwrap_err().to_string();
    assert!(
        error.ends_with("was written by backend 'redb', not 'sled'"),
        "{error}"
    );
}

#[test]
fn the_backend_can_change_while_the_engine_directory_is_empty() {
    let temp = tempfile::tempdir().unwrap();
    let random = Random::from_seed(1);
    let path = temp.path().join("started");
    drop(open(&path, "redb").unwrap());
    let dir = open(&path, "sled").unwrap();
    assert_eq!(dir.identity().backend, "sled");
    let path = temp.path().join("restored");
    drop(DataDir::create(&path, &birth("redb"), &random).unwrap());
    let dir = DataDir::create(&path, &birth("sled"), &random).unwrap();
    assert_eq!(dir.identity().backend, "sled");
}

#[test]
fn a_restore_discards_an_unfinished_restore_but_not_an_unfinished_recovery() {
    let temp = tempfile::tempdir().unwrap();
    let create = || DataDir::create(temp.path(), &birth("redb"), &Random::from_seed(1));
    let data = create().unwrap().engine().join("data");
    fs::write(&data, b"").unwrap();
    let mut dir = create().unwrap();
    assert!(!data.exists());
    fs::write(&data, b"").unwrap();
    dir.update(|identity| identity.stage = Stage::Founded)
        .unwrap();
    drop(dir);
    assert!(create().is_err());
    assert!(data.exists());
    let folder = set_aside(temp.path()).unwrap().unwrap();
    assert!(folder.join(ENGINE).join("data").exists());
}

#[test]
fn an_interrupted_adoption_is_finished_at_the_next_start() {
    let temp = tempfile::tempdir().unwrap();
    let mut dir = open(temp.path(), "redb").unwrap();
    fs::write(dir.log().join("chunk"), b"entries").unwrap();
    dir.update(|identity| {
        identity.stage = Stage::Joining;
        identity.cluster = 7;
        identity.wiping = true;
    })
    .unwrap();
    drop(dir);
    let dir = open(temp.path(), "redb").unwrap();
    assert!(!dir.log().join("chunk").exists());
    assert!(!dir.identity().wiping);
    assert_eq!(
        (dir.identity().cluster, dir.identity().stage),
        (7, Stage::Joining)
    );
}

#[test]
fn a_damaged_node_file_is_named() {
    let temp = tempfile::tempdir().unwrap();
    fs::write(temp.path().join("NODE"), b"{").unwrap();
    let error = open(temp.path(), "redb").unwrap_err().to_string();
    assert!(error.contains("NODE: not a kvd node file"), "{error}");
}
