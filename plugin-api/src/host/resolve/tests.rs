use super::*;

fn places(exe: &Path) -> Places {
    Places {
        exe_dir: Some(exe.to_owned()),
        ..Places::default()
    }
}

#[test]
fn a_test_binary_searches_the_folder_of_its_profile() {
    for (exe_dir, searched) in [
        ("/t/debug/build/mine/3bb47129434c7fe5/out", "/t/debug"),
        ("/t/debug/deps", "/t/debug"),
        ("/t/debug", "/t/debug"),
        ("/srv/build/kvd/linux/out", "/srv/build/kvd/linux/out"),
    ] {
        assert_eq!(artifact_folder(Path::new(exe_dir)), Path::new(searched));
    }
}

fn touch(path: PathBuf) -> PathBuf {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, b"").unwrap();
    std::fs::canonicalize(path).unwrap()
}

#[test]
fn file_path_resolves_to_itself() {
    let dir = tempfile::tempdir().unwrap();
    let file = touch(dir.path().join("libmine.so"));
    assert_eq!(
        resolve(file.to_str().unwrap(), &Places::default()),
        Ok(file)
    );
}

#[test]
fn a_bare_name_is_found_beside_the_executable() {
    let dir = tempfile::tempdir().unwrap();
    let file = touch(dir.path().join("libkvd_my_engine.so"));
    assert_eq!(resolve("my-engine", &places(dir.path())), Ok(file.clone()));
    assert_eq!(
        resolve("libkvd_my_engine.so", &places(dir.path())),
        Ok(file.clone())
    );
    assert_eq!(resolve("plugins/my-engine", &places(dir.path())), Ok(file));
}

#[test]
fn a_crate_is_found_where_it_was_built() {
    let dir = tempfile::tempdir().unwrap();
    let krate = dir.path().join("plugins/mine");
    std::fs::create_dir_all(&krate).unwrap();
    std::fs::write(dir.path().join("Cargo.toml"), "[workspace]\n").unwrap();
    std::fs::write(krate.join("Cargo.toml"), "[package]\nname = \"kvd-mine\"\n").unwrap();
    let spec = krate.to_str().unwrap();
    let error = resolve(spec, &Places::default()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "not built yet: no libkvd_mine.so in target/release or target/debug"
    );
    let debug = touch(dir.path().join("target/debug/libkvd_mine.so"));
    assert_eq!(resolve(spec, &Places::default()), Ok(debug.clone()));
    let release = touch(dir.path().join("target/release/libkvd_mine.so"));
    assert_eq!(resolve(spec, &Places::default()), Ok(release));
    let exe = dir.path().join("target/debug");
    assert_eq!(resolve(spec, &places(&exe)), Ok(debug));
}

#[test]
fn build_hint_works_for_a_crate_outside_the_workspace() {
    let dir = tempfile::tempdir().unwrap();
    let krate = dir.path().join("plugins/mine");
    std::fs::create_dir_all(&krate).unwrap();
    let workspace = "[workspace]\nexclude = [\"plugins/mine\"]\n";
    std::fs::write(dir.path().join("Cargo.toml"), workspace).unwrap();
    std::fs::write(krate.join("Cargo.toml"), "[package]\nname = \"kvd-mine\"\n").unwrap();
    let spec = krate.to_str().unwrap();
    let error = resolve(spec, &Places::default()).unwrap_err();
    let hint = format!("cargo build --release --manifest-path {spec}/Cargo.toml");
    assert_eq!(error.hint(), Some(hint.as_str()));
    // That command builds into the crate's own target folder.
    let built = touch(krate.join("target/release/libkvd_mine.so"));
    assert_eq!(resolve(spec, &Places::default()), Ok(built));
}

#[test]
fn unknown_name_lists_the_available_plugins() {
    let dir = tempfile::tempdir().unwrap();
    touch(dir.path().join("libkvd_redb.so"));
    let error = resolve("r-db", &places(dir.path()))
        .unwrap_err()
        .to_string();
    let first = format!(
        "not found: no plugin libkvd_r_db.so in {}, ",
        dir.path().display()
    );
    assert!(error.starts_with(&first), "{error}");
    assert!(error.ends_with(", which hold: redb"), "{error}");
}

#[test]
fn missing_path_is_reported_before_the_search_path() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("libmine.so");
    // Twice the same folder.
    let mut places = places(dir.path());
    places.plugin_path.push(dir.path().to_owned());
    let error = resolve(file.to_str().unwrap(), &places).unwrap_err();
    let folder = dir.path().display();
    let expected = format!(
        "not found: no file or folder {folder}/libmine.so, and no plugin libmine.so in {folder}, \
         {folder}/plugins, "
    );
    assert!(error.to_string().starts_with(&expected), "{error}");
    let last = "/usr/lib/kvd/plugins, which hold ";
    assert!(error.to_string().contains(last), "{error}");
    let error = resolve("plugins/nope", &places).unwrap_err().to_string();
    let here = std::env::current_dir().unwrap();
    let expected = format!(
        "not found: no file or folder {}/plugins/nope, and no plugin libkvd_nope.so in ",
        here.display()
    );
    assert!(error.starts_with(&expected), "{error}");
}

#[test]
fn plugins_are_listed_in_search_order() {
    let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let places = Places {
        plugin_path: vec![first.path().to_owned(), second.path().to_owned()],
        // The same folder again.
        exe_dir: Some(first.path().to_owned()),
        ..Places::default()
    };
    let redb = touch(first.path().join("libkvd_redb.so"));
    let other = touch(first.path().join("libother.so"));
    touch(first.path().join("libhelper.so"));
    touch(first.path().join("libkvd_plugin_api.so"));
    touch(first.path().join("libkvd_redb.rlib"));
    let hidden = touch(second.path().join("libkvd_redb.so"));
    std::fs::write(&other, b"\x7fELF KVD_PLUGIN_MANIFEST\0").unwrap();
    let found: Vec<_> = { found(&places).into_iter() }
        .filter(|found| !found.path.starts_with("/usr"))
        .map(|found| (found.name, found.path, found.hidden_by))
        .collect();
    let expected = [
        ("other".to_owned(), other, None),
        ("redb".to_owned(), redb.clone(), None),
        ("redb".to_owned(), hidden, Some(redb.clone())),
    ];
    assert_eq!(found, expected);
    assert_eq!(resolve("redb", &places), Ok(redb));
}

#[test]
fn symlink_is_listed_by_its_own_name() {
    let dir = tempfile::tempdir().unwrap();
    let file = touch(dir.path().join("libkvd_mine.so.1.2"));
    std::os::unix::fs::symlink(&file, dir.path().join("libkvd_mine.so")).unwrap();
    let places = places(dir.path());
    assert_eq!(resolve("mine", &places), Ok(file.clone()));
    let found = found(&places).into_iter().find(|found| found.path == file);
    assert_eq!(found.unwrap().name, "mine");
}

#[test]
fn a_bare_name_is_not_looked_for_in_the_current_folder() {
    // Tests run in the crate's own folder, where there is a file and a folder of this name.
    for name in ["Cargo.toml", "src"] {
        assert!(Path::new(name).exists());
        let error = resolve(name, &Places::default()).unwrap_err();
        assert!(error.to_string().starts_with("not found"), "{error}");
        let hint = format!("for the one in this folder, write ./{name}");
        assert_eq!(error.hint(), Some(&*hint));
    }
    assert!(resolve("./Cargo.toml", &Places::default()).is_ok());
}

#[test]
fn a_crate_is_found_beside_the_executable_first() {
    let dir = tempfile::tempdir().unwrap();
    let krate = dir.path().join("mine");
    std::fs::create_dir_all(&krate).unwrap();
    std::fs::write(krate.join("Cargo.toml"), "[package]\nname = \"kvd-mine\"\n").unwrap();
    touch(krate.join("target/release/libkvd_mine.so"));
    let beside = touch(dir.path().join("bin/libkvd_mine.so"));
    let exe = dir.path().join("bin");
    assert_eq!(resolve(krate.to_str().unwrap(), &places(&exe)), Ok(beside));
}

#[test]
fn folder_resolves_to_its_only_plugin() {
    let dir = tempfile::tempdir().unwrap();
    let spec = format!("{}/", dir.path().display());
    touch(dir.path().join("other.so"));
    touch(dir.path().join("libreadme.txt"));
    let error = resolve(&spec, &Places::default()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the folder holds neither a library nor a crate"
    );
    let mine = touch(dir.path().join("libmine.so"));
    assert_eq!(resolve(&spec, &Places::default()), Ok(mine.clone()));
    touch(dir.path().join("libhelper.so"));
    let error = resolve(&spec, &Places::default()).unwrap_err();
    assert!(
        error.to_string().starts_with("more than one library"),
        "{error}"
    );
    std::fs::write(&mine, b"\x7fELF KVD_PLUGIN_MANIFEST\0").unwrap();
    assert_eq!(resolve(&spec, &Places::default()), Ok(mine.clone()));
    std::fs::copy(&mine, dir.path().join("libthird.so")).unwrap();
    let error = resolve(&spec, &Places::default()).unwrap_err().to_string();
    assert!(
        error.contains("libmine.so") && error.contains("libthird.so"),
        "{error}"
    );
    assert!(!error.contains("libhelper.so"), "{error}");
}

#[test]
fn crate_names_are_parsed_from_common_toml_forms() {
    let names = |text: &str| {
        let (package, library) = names_in(text)?;
        Some(format!("{package} {library}"))
    };
    for (text, expected) in [
        ("[package]\nname = \"a-b\"\n", Some("a-b a_b")),
        (
            "[package] # mine\nname = \"a-b\" # not \"c\"\n",
            Some("a-b a_b"),
        ),
        ("[ package ]\n\tname='a#b'#c\n", Some("a#b a#b")),
        (
            "[package]\nname = \"a\"\n[lib]\nname = \"l\" # x\n",
            Some("a l"),
        ),
        (
            "[lib]\nname = \"l\"\n[package]\nname = \"a\"\n",
            Some("a l"),
        ),
        ("package.name = \"a\"\nlib . name = \"l\"\n", Some("a l")),
        ("[package]\n# name = \"b\"\nname = \"a\"\n", Some("a a")),
        (
            "[package]\nname = \"a\"\n[[bin]]\nname = \"b\"\n",
            Some("a a"),
        ),
        (
            "[package]\nname = \"a\"\n[package.metadata.x]\nname = \"b\"\n",
            Some("a a"),
        ),
        (
            "[package]\nname = \"a\"\ndescription = \"\"\"\nname = \"b\"\n\"\"\"\nedition = \"2024\"\n",
            Some("a a"),
        ),
        ("[package]\nversion = \"1\"\n", None),
        ("[workspace]\n", None),
    ] {
        assert_eq!(names(text).as_deref(), expected, "{text}");
    }
}
