use std::ffi::OsString;
use std::fs;
use std::path::Path;

use crate::config::{NodeConfig, Setting, Sources, node_flags, rewrite_arguments, users_in_file};

/// Loads a command line and `NAME=value` variables as the binary does.
fn start(args: &[&str], variables: &str) -> Result<NodeConfig, String> {
    let mut sources = Sources::default();
    let args = ["kvd"].iter().chain(args).map(OsString::from).collect();
    let args = sources
        .take_redis_arguments(args, |_| false)
        .map_err(|error| error.0)?;
    let command = clap::Command::new("kvd").args(node_flags());
    let matches = command.try_get_matches_from(rewrite_arguments(args));
    sources
        .read_flags(&matches.map_err(|error| error.to_string())?)
        .unwrap();
    let variables = variables.split(' ').filter_map(|pair| pair.split_once('='));
    sources.read_environment(variables.map(|(name, value)| (name.into(), value.into())));
    NodeConfig::load(sources).map_err(|error| error.0)
}

fn load_with(
    text: impl AsRef<[u8]>,
    flags: &[&str],
    variables: &str,
) -> Result<NodeConfig, String> {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("redis.conf");
    fs::write(&path, text).unwrap();
    start(&[&[path.to_str().unwrap()], flags].concat(), variables)
}

fn load(text: impl AsRef<[u8]>) -> Result<NodeConfig, String> {
    load_with(text, &[], "")
}

fn shown(node: &NodeConfig, name: &str) -> String {
    Setting::find(name).unwrap().show(&node.values)
}

#[test]
fn lines_have_the_syntax_of_redis() {
    for (text, name, value) in [
        (r#"requirepass "a b\"\x41\t#""#, "requirepass", "a b\"A\t#"),
        (r"requirepass 'it\'s\n'", "requirepass", r"it's\n"),
        ("requirepass a#b=c", "requirepass", "a#b=c"),
        ("requirepass x\nrequirepass \"\"", "requirepass", ""),
        ("\u{feff}# it's\r\n\r\n \tPORT\t7000 \r\n", "port", "7000"),
        ("port junk\nport 7000", "port", "7000"),
        ("maxmemory 100m", "maxmemory", "100000000"),
        ("maxmemory 100MB", "maxmemory", "104857600"),
        (
            "busy-reply-threshold 1\nlua-time-limit 2",
            "busy-reply-threshold",
            "2",
        ),
        ("proto-max-bulk-len 1gb", "max-entry-bytes", "536870912"),
        ("slowlog-max-len 1000000", "slowlog-max-len", "100000"),
        (
            "bind -::1 127.0.0.1 localhost",
            "bind",
            "127.0.0.1 -::1 localhost",
        ),
        ("bind 127.0.0.1 10.0.0.1", "announce-addr", "10.0.0.1:6379"),
        ("port 60000", "raft-addr", "localhost:50000"),
        ("join a:1 b:2\njoin c:3", "join", "a:1,b:2,c:3"),
        ("logfile a.log\ndir /x", "logfile", "/x/a.log"),
        ("dir /x\nlogfile \"\"", "logfile", ""),
        ("tls-cert-file \"\"", "tls-cert-file", ""),
        ("unixsocketperm 0770", "unixsocketperm", "770"),
    ] {
        assert_eq!(shown(&load(text).unwrap(), name), value, "{text}");
    }
    assert!(load(b"# caf\xe9\nport 1").is_ok());
}

#[test]
fn a_redis_conf_brings_the_defaults_of_redis() {
    let values = |node: NodeConfig| {
        ["cluster-enabled", "bind", "tls-auth-clients", "raft-addr"].map(|name| shown(&node, name))
    };
    let redis = ["no", "0.0.0.0 -::", "yes", "localhost:17000"];
    assert_eq!(values(load("port 7000").unwrap()), redis);
    assert_eq!(
        values(start(&["redis-server", "--port", "7000"], "").unwrap()),
        redis
    );
    let kvd = ["yes", "localhost", "no", "localhost:19000"];
    assert_eq!(values(load("port = 7000").unwrap()), kvd);
    assert_eq!(values(start(&["--appendonly", "yes"], "").unwrap()), kvd);
    let narrowed = load_with("bind * -::*", &["--addr", "127.0.0.1:1"], "").unwrap();
    assert_eq!(shown(&narrowed, "bind"), "127.0.0.1");
}

#[test]
fn default_variables_yield_to_every_other_source() {
    let image = "KVD_DEFAULT_ADDR=0.0.0.0:6379 KVD_DEFAULT_DIRECTORY=/data";
    for (text, flags, addr, directory) in [
        ("hz 1", &[][..], "0.0.0.0:6379", "/data"),
        ("port 1\ndir /x", &[], "0.0.0.0:1", "/x"),
        (
            "bind 127.0.0.1",
            &["--port", "2", "/y"],
            "127.0.0.1:2",
            "/y",
        ),
    ] {
        let node = load_with(text, flags, image).unwrap();
        assert_eq!(node.values.addr, addr);
        assert_eq!(node.values.directory, Path::new(directory));
        assert_eq!(node.values.other_addrs(addr), []);
    }
}

#[test]
fn tls_replication_protects_the_members_once_they_are_remote() {
    let text = "tls-replication yes\ntls-cert-file c\ntls-ca-cert-file ca\n";
    assert_eq!(shown(&load(text).unwrap(), "tls-raft"), "off");
    let remote = load(format!("{text}raft-addr 10.0.0.1:1")).unwrap();
    assert_eq!(shown(&remote, "tls-raft"), "require");
}

#[test]
fn moot_directives_share_one_notice() {
    let text = "save 900 1\nsave \"\"\nappendonly yes\nmasterauth secret\ndaemonize yes\n\
                maxmemory 1gb\nmaxmemory-policy NoEviction\nserver_cpulist 0\nreplicaof no one";
    let warnings = load_with(text, &["--hz", "5"], "").unwrap().warnings;
    let [notice] = &warnings[..] else {
        panic!("{warnings:?}");
    };
    for part in ["appendonly", "hz", "save", "foreground", "memory budget"] {
        assert!(notice.contains(part), "{notice}");
    }
    assert!(!notice.contains("secret"));
    assert_eq!(load("port 1").unwrap().warnings, [""; 0]);
}

#[test]
fn a_refusal_has_the_line_and_the_remedy_but_no_secret() {
    for (line, remedy) in [
        ("replicaof 10.0.0.1 6379", "kvd import redis://"),
        ("SLAVEOF a 1", "`join`"),
        ("rename-command CONFG secret", "no command 'CONFG'"),
        ("rename-command CONFIG get", "another command"),
        ("rename-command CONFIG", "new name"),
        ("loadmodule /x.so", "modules"),
        ("cache-prefixes cache:*", "no pattern"),
        ("maxmemory-policy lru", "noeviction"),
        ("databases 32", "16 databases"),
        ("min-replicas-to-write 1", "three members"),
        ("tls-protocols TLSv1.3", "TLSv1.2"),
        ("tls-key-file-pass secret", "openssl"),
        ("sentinel monitor m 127.0.0.1 6379 2", "sentinel-addr"),
        ("apendonly yes", "did you mean `appendonly`?"),
        ("requirepas secret", "did you mean `requirepass`?"),
        ("requirepass \"secret", "unbalanced quotes"),
        ("requirepass top secret", "takes one value"),
        ("port", "needs a value"),
        ("port 70000", "maximum"),
        ("appendonly maybe", "yes or no"),
        ("save 60", "pairs"),
        ("unixsocketperm 999", "octal"),
        ("hash-max-ziplist-entries many", "integer"),
        ("user a on >secret +flushal", "'+flushal'"),
        ("user a on >secret db=0", "databases"),
    ] {
        let error = load(format!("# one\nhz 10\n{line}\n")).unwrap_err();
        assert!(error.contains("redis.conf line 3: "), "{error}");
        assert!(
            error.contains(remedy) && !error.contains("secret"),
            "{error}"
        );
    }
    let error = load("loadmodule a\nreplicaof a 1").unwrap_err();
    assert!(error.contains("line 1: loadmodule") && error.contains("line 2: replicaof"));
}

#[test]
fn a_flag_overrides_a_directive_that_would_be_refused() {
    let flags = [
        "--maxmemory-policy",
        "noeviction",
        "--replicaof",
        "no",
        "one",
    ];
    load_with(
        "maxmemory 1gb\nmaxmemory-policy allkeys-lru\nreplicaof a 1",
        &flags,
        "",
    )
    .unwrap();
}

#[test]
fn includes_are_read_in_place_and_in_order() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().display();
    fs::create_dir(temp.path().join("conf.d")).unwrap();
    for (name, text) in [
        ("conf.d/20.conf", "port 20".to_owned()),
        (
            "conf.d/10.conf",
            "port 10\ntimeout 10\nmaxclients 10".to_owned(),
        ),
        ("conf.d/.30.conf", "junk".to_owned()),
        ("a", format!("include {dir}/b")),
        ("b", format!("hz 1\ninclude {dir}/conf.d/../a")),
    ] {
        fs::write(temp.path().join(name), text).unwrap();
    }
    let text = format!("port 1\ndir {dir}\ninclude c*/*.conf\ninclude none/*\ntimeout 2");
    let node = load(text).unwrap();
    let values = ["port", "timeout", "maxclients"].map(|name| shown(&node, name));
    assert_eq!(values, ["20", "2", "10"]);
    let error = load(format!("include {dir}/a")).unwrap_err();
    assert!(
        error.contains("/b line 2: ") && error.contains("cycle"),
        "{error}"
    );
    assert!(
        load(format!("include {dir}/c"))
            .unwrap_err()
            .contains("No such file")
    );
}

#[test]
fn flags_take_their_words_and_leave_the_directory() {
    for flags in [
        &["--save", "60", "1", "300", "10"][..],
        &["--save", ""],
        &["--save", "60 1"],
        &["--save"],
        &["--appendonly yes", "--APPENDFSYNC=always"],
        &["--bind", "127.0.0.1", "-::1"],
        &["--requirepass", "-dash"],
        &["--oom-score-adj-values", "0", "-200", "800", "-p", "1"],
        &[
            "--client-output-buffer-limit",
            "normal",
            "0",
            "0",
            "0",
            "--hz",
            "1",
        ],
    ] {
        let node = start(&[flags, &["data"]].concat(), "").unwrap();
        assert_eq!(node.values.directory, Path::new("data"), "{flags:?}");
    }
    let node = start(
        &["--user", "a", "on", ">b", "+@all", "-flushall", "--port 1"],
        "",
    )
    .unwrap();
    assert!(node.users[0].rules().contains(&b"-flushall".to_vec()));
    assert_eq!(node.values.addr, "localhost:1");
    let error = |flags| start(flags, "").unwrap_err();
    assert!(error(&["--apendonly", "yes"]).contains("did you mean --appendonly?"));
    assert!(error(&["--replicaof", "a", "1"]).starts_with("--replicaof is refused"));
}

#[test]
fn redis_server_takes_the_short_version_flag_of_redis() {
    let args = ["redis-server", "-v"].map(OsString::from).into();
    let kept = Sources::default().take_redis_arguments(args, |_| false);
    assert_eq!(kept.unwrap(), ["redis-server", "--version"]);
}

#[test]
fn the_default_user_must_agree_with_requirepass() {
    let hash = "2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";
    let rewritten = format!("requirepass x\nuser default on sanitize-payload #{hash} ~* &* +@all");
    assert!(load(rewritten).unwrap().users.is_empty());
    assert_eq!(
        load("user default on >x ~* &* +@all").unwrap().users.len(),
        1
    );
    let open = "requirepass x\nuser default on nopass ~* &* +@all";
    assert!(load(open).unwrap_err().contains("contradicts"));
    assert!(
        load("user a on\naclfile x")
            .unwrap_err()
            .contains("contradicts")
    );
    assert!(load("user a on\nuser a off").unwrap_err().contains("twice"));
}

#[test]
fn tools_skip_no_line_that_they_do_not_understand() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("users");
    let users = |text: &str| {
        fs::write(&path, text).unwrap();
        users_in_file(&path, false).map_err(|error| error.0)
    };
    for (line, cause) in [
        ("user\u{a0}a\u{a0}on\u{a0}>secret", "U+00A0"),
        ("user a\u{a0}on\u{a0}>secret", "U+00A0"),
        ("user a on >secret\u{a0}~*", "U+00A0"),
        ("\u{200b}user a on >secret", "U+200B"),
        ("usr a on >secret", "`user`"),
        ("a on >secret", ""),
        ("user", ""),
    ] {
        for (text, place) in [
            (format!("{line}\nuser b on"), "line 1: "),
            (format!("user b on\n{line}"), "line 2: "),
            (format!("port 1\nuser b on\n{line}"), "line 3: "),
        ] {
            let error = users(&text).unwrap_err();
            assert!(error.contains(place) && error.contains(cause), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
    for text in [
        "USER a on >it's\n\u{feff}user b on",
        "loadmodule x\nsearch-timeout 1\nuser a on\nuser b on",
    ] {
        assert_eq!(users(text).unwrap().len(), 2);
    }
    fs::write(&path, "hz 1\nprot 7000").unwrap();
    let mut sources = Sources::default();
    sources.set_file(&path);
    let warning = sources.node_access().unwrap().warning;
    assert!(warning.unwrap().contains("line 2: "));
}

#[test]
fn a_node_starts_with_an_invisible_character_in_a_user_and_warns() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("users.acl");
    fs::write(&path, "user a on >p ~a\u{200c}b\nuser b on >pass\u{a0}word").unwrap();
    let config = start(&["--aclfile", path.to_str().unwrap()], "").unwrap();
    assert_eq!(config.users.len(), 2);
    let mut warnings = config.warnings.iter().filter(|text| text.contains("U+"));
    assert!(warnings.next().unwrap().contains("line 2: "));
    assert_eq!(warnings.next(), None);
}

#[test]
fn an_eviction_policy_takes_effect_only_with_an_explicit_limit() {
    for policy in [
        "volatile-lru",
        "ALLKEYS-LFU",
        "volatile-ttl",
        "allkeys-random",
    ] {
        let line = format!("maxmemory-policy {policy}\n");
        for limit in [
            "",
            "maxmemory 0",
            "maxmemory 0mb",
            "maxmemory 1gb\nmaxmemory 0",
        ] {
            let node = load(line.clone() + limit).unwrap();
            assert!(node.warnings.last().unwrap().contains("evicts nothing"));
            assert_eq!(node.values.cache_rule(), None);
        }
        start(&["--maxmemory-policy", policy], "").unwrap();
        load_with(line.clone() + "maxmemory 1gb", &["--maxmemory", "0"], "").unwrap();
        for (flags, variables) in [
            (&["--maxmemory=1gb"][..], ""),
            (&[], "KVD_MAXMEMORY=1gb"),
            (&["--maxmemory=64mb", "--max-cache-bytes=1gb"], ""),
        ] {
            let node = load_with(&line, flags, variables).unwrap();
            let rule = node.values.cache_rule().unwrap();
            assert!(rule.scope.policy.name().eq_ignore_ascii_case(policy));
            assert_eq!((rule.limit_bytes, node.warnings.len()), (1 << 30, 0));
        }
    }
}

#[test]
fn the_variable_of_the_policy_is_skipped_if_invalid_and_marked_if_it_was_ignored() {
    let invalid = start(&["--maxmemory=1gb"], "KVD_MAXMEMORY_POLICY=lru").unwrap();
    assert!(invalid.warnings[0].contains("ignoring maxmemory-policy"));
    assert_eq!(invalid.values.cache_rule(), None);
    for (flag, is_marked) in [
        ("--maxmemory=1gb", true),
        ("--max-cache-bytes=1gb", false),
        ("--maxmemory-policy=volatile-lru", false),
    ] {
        let node = start(&[flag], "KVD_MAXMEMORY_POLICY=allkeys-lru").unwrap();
        assert_eq!(node.values.has_ignored_policy_variable, is_marked);
    }
    start(&[], "KVD_CACHE_PREFIXES=").unwrap_err();
}

#[test]
fn the_flag_of_the_policy_makes_a_start_look_for_redis_files_in_the_working_directory() {
    let looks = |flags, variables| {
        let node = start(flags, variables).unwrap();
        node.values.redis_layout.in_working_directory
    };
    assert!(looks(&["--maxmemory-policy=noeviction"], ""));
    assert!(!looks(&["--maxmemory-policy=noeviction", "--dir=data"], ""));
    assert!(!looks(&[], "KVD_MAXMEMORY_POLICY=noeviction"));
}

#[test]
fn the_notice_says_what_replaces_an_effect_that_users_rely_on() {
    for (line, idle, remedy) in [
        ("dbfilename dump.rdb", "hz 1", "`kvd export FILE`"),
        ("save 60 1", "save \"\"", "`backup-interval`"),
        (
            "replica-announce-ip a",
            "replica-announce-port 0",
            "`announce-addr`",
        ),
        (
            "maxmemory-clients 5%",
            "maxmemory-clients 0",
            "`client-query-buffer-limit`",
        ),
    ] {
        assert!(load(line).unwrap().warnings[0].contains(remedy), "{line}");
        assert!(!load(idle).unwrap().warnings[0].contains(remedy), "{idle}");
    }
    let flagged = start(&["--dbfilename", "a.rdb"], "").unwrap();
    assert!(flagged.warnings[0].contains("kvd export"));
}

#[test]
fn the_classes_of_output_limits_add_up() {
    let name = "client-output-buffer-limit";
    let text = format!("{name} pubsub 2mb 1mb 180\n{name} replica 256mb 64mb 60");
    let flags = [
        "--client-output-buffer-limit",
        "normal",
        "0",
        "0",
        "0",
        "data",
    ];
    let node = load_with(&text, &flags, "").unwrap();
    assert!(shown(&node, name).ends_with("pubsub 2097152 1048576 180"));
    assert_eq!(node.values.directory, Path::new("data"));
    assert_eq!(node.warnings, [""; 0]);
    let node = load_with(&text, &["--client-output-buffer-limit", "pubsub 0 0 0"], "").unwrap();
    assert!(shown(&node, name).ends_with("pubsub 0 0 0"));
    assert!(load(format!("{name} normal 1mb 0 0")).unwrap().warnings[0].contains("normal"));
}

#[test]
fn invalid_values_that_release_0_3_0_ignored_are_warnings() {
    let limit = "client-output-buffer-limit";
    for (name, value) in [
        ("hz", "fast"),
        ("hz", "-1"),
        ("replica-priority", "high"),
        ("slave-priority", "-5"),
        (limit, "pubsub 32mb 8mb"),
        (limit, "pubsb 1 0 0"),
        (limit, "pubsub much -1 never"),
        (limit, "pubsub 1mb 0 0 master 1 1 1"),
        (limit, "-none"),
        (limit, "\"\""),
    ] {
        let valid = format!("{limit} pubsub 7 8 9");
        let flags = format!("--{name} {value} --{valid} ./data");
        let from_flags = start(&Vec::from_iter(flags.split(' ')), "").unwrap();
        assert_eq!(from_flags.values.directory, Path::new("./data"));
        let from_file = load(format!("{valid}\n{name} {value}")).unwrap();
        for (node, part) in [(from_flags, "ignoring "), (from_file, "line 2: ignoring ")] {
            assert!(node.warnings[0].contains(part), "{:?}", node.warnings);
            assert!(shown(&node, limit).ends_with("pubsub 7 8 9"), "{value}");
        }
    }
}

#[test]
fn a_malformed_rule_for_a_command_that_0_3_0_lacked_is_a_warning() {
    for rule in ["+json.get|", "+json.debug|memory|key"] {
        let node = load(format!("user a on {rule}")).unwrap();
        assert!(node.warnings[0].contains(rule), "{:?}", node.warnings);
    }
    assert!(load("user a on +config|get|a.b").is_err());
}

#[test]
fn a_file_and_a_directory_may_follow_a_whole_output_limit() {
    for [first, second] in [["data", "6379.conf"], ["absent.conf", "7000"]] {
        let flags = [
            "--client-output-buffer-limit",
            "normal 0 0 0",
            first,
            second,
        ];
        assert!(start(&flags, "").unwrap_err().contains(".conf: "));
    }
}

#[test]
fn renames_add_up_over_lines_and_flags() {
    let text = "rename-command FLUSHALL \"\"\nrename-command config Secret\nrename-command VADD ''";
    for flags in [
        &[
            "--rename-command",
            "KEYS",
            "",
            "--rename-command",
            "flushall",
            "",
        ][..],
        &["--rename-command", "KEYS", "\"\""],
        &["--rename-command", "KEYS \"\""],
        &["--rename-command KEYS \"\""],
        &["--rename-command", "KEYS", "k", "--rename-command", "k", ""],
    ] {
        let node = load_with(text, &[flags, &["data"]].concat(), "").unwrap();
        assert_eq!(shown(&node, "rename-command"), "flushall,config,keys");
        assert_eq!(node.values.directory, Path::new("data"), "{flags:?}");
        assert_eq!(node.values.renames.find(b"SECRET").unwrap().name, "config");
        assert!(node.values.renames.find(b"k").is_none() && node.warnings.is_empty());
    }
    let node = load("rename-command = [\"FLUSHDB\", \"SYNC s\"]").unwrap();
    assert_eq!(shown(&node, "rename-command"), "flushdb,sync");
    assert!(node.warnings[0].contains("sync for `kvd export`"));
}
