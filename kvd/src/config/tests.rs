use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser as _;
use kvd_core::storage;

use super::policy::ENTRY_BYTES;
use super::*;

fn parse(args: &[&str]) -> Result<Config, String> {
    let args = rewrite_arguments(args.iter().map(OsString::from));
    let cli = Cli::try_parse_from(args).map_err(|error| error.to_string())?;
    Config::new(cli.run).map_err(|error| error.to_string())
}

#[test]
fn the_flags_are_well_formed() {
    use clap::CommandFactory as _;
    Cli::command().debug_assert();
}

#[test]
fn no_arguments_give_the_defaults() {
    let config = parse(&["kvd"]).unwrap();
    assert_eq!(config.addr, ADDR);
    assert_eq!(config.raft_addr, RAFT_ADDR);
    assert_eq!(
        (config.backend.as_str(), config.name.as_str()),
        ("redb", "kvd-data")
    );
    assert!(config.bootstrap && config.protected_mode && !config.insecure_raft);
    assert_eq!(config.limits.value_bytes_max, 64 << 20);
}

#[test]
fn sizing_only_the_engine_cache_shrinks_the_read_cache() {
    let mib = |args: &[&str]| parse(args).unwrap().read_cache_bytes >> 20;
    let sized = "--backend-opt=cache_size=1gb";
    assert_eq!(mib(&["kvd"]), 160);
    assert_eq!(mib(&["kvd", sized]), 48);
    assert_eq!(mib(&["kvd", sized, "--read-cache-bytes=1048576"]), 1);
}

#[test]
fn a_boolean_flag_does_not_consume_the_directory() {
    let config = parse(&["kvd", "--insecure-raft", "--no-bootstrap", "./node1"]).unwrap();
    assert!(!config.bootstrap && config.insecure_raft);
    assert_eq!(config.directory, PathBuf::from("./node1"));
    assert!(parse(&["kvd", "--no-bootstrap=false"]).unwrap().bootstrap);
}

#[test]
fn long_flags_accept_a_single_dash() {
    let config = parse(&[
        "kvd",
        "-addr",
        "localhost:6380",
        "-raft-addr",
        "localhost:19001",
        "./node1",
    ])
    .unwrap();
    assert_eq!(config.addr, "localhost:6380");
    assert_eq!(config.raft_addr, "localhost:19001");
    assert_eq!(
        (config.directory.as_path(), config.name.as_str()),
        (Path::new("./node1"), "node1")
    );
}

#[test]
fn errors_name_the_invalid_value() {
    for (args, part) in [
        (
            &["kvd", "--addr", "6379"][..],
            "addr '6379' is not HOST:PORT",
        ),
        (
            &["kvd", "--backend-opt", "cache"],
            "backend-opt 'cache' is not KEY=VALUE",
        ),
        (&["kvd", "--nope"], "unexpected argument '--nope'"),
        (&["kvd", "--maxclients", "0"], "maxclients 0"),
        (
            &["kvd", "--config", "/does/not/exist"],
            "config /does/not/exist: ",
        ),
    ] {
        let error = parse(args).unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn the_largest_entry_fits_in_a_peer_frame() {
    let largest = ConfigLimits::for_entry_bytes(*ENTRY_BYTES.end()).group_bytes_max;
    let frame = crate::raft::transport::Limits::default().frame_bytes_max;
    assert!(frame >= largest + (8 << 20));
}

#[test]
fn entry_bytes_within_returns_the_largest_size_that_fits() {
    let engine = |key, value, batch| storage::Limits {
        key_bytes_max: key,
        value_bytes_max: value,
        batch_bytes_max: batch,
    };
    const ANY: u64 = u64::MAX;
    for (limits, entry) in [
        (engine(ANY, ANY, ANY), 512 << 20),
        (engine(65_557, 1 << 20, ANY), (1 << 20) - 34),
        (engine(65_556, ANY, ANY), 65_535),
        (engine(2021, 2000, ANY), 1966),
        (engine(2021, 3000, ANY), 2000),
    ] {
        assert_eq!(entry_bytes_within(&limits), Ok(entry), "{limits:?}");
        let fits = |entry| {
            ConfigLimits::for_entry_bytes(entry)
                .keyspace()
                .fit(&limits)
                .is_ok()
        };
        assert!(fits(entry) && (!fits(entry + 1) || entry == 512 << 20));
    }
    for limits in [
        engine(511, ANY, ANY),
        engine(ANY, 1024, ANY),
        engine(ANY, ANY, 1 << 40),
    ] {
        assert!(entry_bytes_within(&limits).is_err(), "{limits:?}");
    }
}

#[test]
fn flags_override_the_config_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kvd.toml");
    std::fs::write(
        &file,
        "addr = \"localhost:7000\"\nhold = 100\nread-level = \"local\"\n\
         enable-debug-command = \"no\"\n",
    )
    .unwrap();
    let file = file.to_str().unwrap();
    let config = parse(&["kvd", "--config", file, "--hold", "200"]).unwrap();
    assert_eq!(config.addr, "localhost:7000");
    assert_eq!(config.hold, Duration::from_millis(200));
    assert_eq!(config.read_level, ReadLevel::Local);
    assert_eq!(config.enable_debug_command, DebugCommand::No);
}

#[test]
fn an_unknown_key_in_the_file_is_named_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kvd.toml");
    std::fs::write(&file, "hold = 100\nadress = \"localhost:7000\"\n").unwrap();
    let error = parse(&["kvd", "--config", file.to_str().unwrap()]).unwrap_err();
    assert!(error.contains("line 2: unknown field `adress`"), "{error}");
}

#[test]
fn loopback_addresses_are_recognized() {
    for addr in ["localhost:1", "127.0.0.1:1", "127.9.9.9:1", "[::1]:1"] {
        assert!(is_loopback(addr), "{addr}");
    }
    for addr in ["0.0.0.0:1", "10.0.0.1:1", "[::]:1", "example.org:1"] {
        assert!(!is_loopback(addr), "{addr}");
    }
}

#[test]
fn a_wildcard_client_address_uses_the_raft_host() {
    for (addr, raft, reached) in [
        ("0.0.0.0:6379", "10.0.0.1:19000", "10.0.0.1:6379"),
        ("[::]:6379", "[fd00::1]:19000", "[fd00::1]:6379"),
        ("0.0.0.0:6379", "0.0.0.0:19000", "0.0.0.0:6379"),
        ("localhost:6379", "10.0.0.1:19000", "localhost:6379"),
    ] {
        assert_eq!(reachable(addr, raft), reached);
    }
}

#[test]
fn the_first_initial_member_bootstraps_and_the_others_join() {
    let list = "b=h2:1,a=h1:1,c=h3:1";
    let of =
        |name: &str| parse(&["kvd", "--name", name, "--initial-members", list, "./node"]).unwrap();
    let (first, second) = (of("a"), of("b"));
    assert!(first.bootstrap && first.join.is_empty());
    assert_eq!(first.announce_raft_addr, "h1:1");
    assert!(!second.bootstrap);
    assert_eq!(second.join, ["h1:1", "h3:1"]);
    for wrong in ["a", "a=h", "a=h:1,a=h:2", "b=h:1"] {
        let parsed = parse(&["kvd", "--name", "a", "--initial-members", wrong]);
        assert!(parsed.unwrap_err().contains("initial-members"), "{wrong}");
    }
    // The first member restarts with an empty disk while its cluster already exists.
    let again = |more: &[&str]| {
        let args = ["kvd", "--name", "a", "--initial-members", list];
        parse(&[&args, more].concat()).unwrap()
    };
    for (more, others) in [
        (&["--no-bootstrap"][..], &["h2:1", "h3:1"][..]),
        (&["--join", "h3:1"], &["h3:1", "h2:1"]),
    ] {
        let config = again(more);
        assert!(!config.bootstrap, "{more:?}");
        assert_eq!(config.join, others);
    }
    let joining = parse(&["kvd", "--join", "h1:1,h2:1", "--join", "h3:1"]).unwrap();
    assert!(!joining.bootstrap);
    assert_eq!(joining.join, ["h1:1", "h2:1", "h3:1"]);
}

/// Loads a configuration as the binary does, from flags, `NAME=value` variables and a file.
fn load(flags: &str, variables: &str, file: impl AsRef<[u8]>) -> Result<NodeConfig, String> {
    let temp = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&temp, file).unwrap();
    let args = rewrite_arguments(flags.split_whitespace().map(OsString::from));
    let command = clap::Command::new("kvd")
        .no_binary_name(true)
        .args(node_flags());
    let mut sources = Sources::default();
    sources
        .read_flags(&command.try_get_matches_from(args).unwrap())
        .unwrap();
    let variables = variables.split(' ').filter_map(|pair| pair.split_once('='));
    sources.read_environment(variables.map(|(name, value)| (name.into(), value.into())));
    sources.set_file(temp.path());
    NodeConfig::load(sources).map_err(|error| error.0)
}

#[test]
fn every_source_accepts_the_same_spellings() {
    for (name, text, shown) in [
        ("max-log-bytes", "1gib", "1073741824"),
        ("hold", "250", "250"),
        ("hold", "1.5S", "1500"),
        ("timeout", "250ms", "1"),
        ("timeout", "9999999999", "2147483647"),
        ("max-clock-step", "2d", "172800"),
        ("tcp-keepalive", "0s", "0"),
        ("slowlog-log-slower-than", "-1", "-1"),
        ("insecure-raft", "YES", "yes"),
        ("protected-mode", "0", "no"),
        ("enable-debug-command", "false", "no"),
        ("log-level", "Warning", "warn"),
        ("join", "a:1,b:2,", "a:1,b:2"),
        ("port", "7000", "7000"),
        ("bind", "::1", "::1"),
        ("dir", "/data", "/data"),
    ] {
        let setting = Setting::find(name).unwrap();
        for node in [
            load(&format!("--{name}={text}"), "", ""),
            load("", &format!("{}={text}", setting.variable()), ""),
            load("", "", format!("{name} = \"{text}\"")),
            load(
                "",
                "",
                format!("{} = {text} # comment", name.to_uppercase()),
            ),
        ] {
            assert_eq!(setting.show(&node.unwrap().values), shown, "{name} {text}");
        }
    }
}

#[test]
fn shorthands_follow_the_precedence_of_their_source() {
    let kubernetes =
        "KVD_PORT=tcp://h:9 KVD_PORT_9_TCP_PORT=9 KVD_RAFT_SERVICE_HOST=h KVD_SERVICE_PORT=9";
    for (flags, variables, file, addr, warnings) in [
        ("--port 1", "KVD_BIND=::1", "bind = 'h'", "[::1]:1", 0),
        ("--port 1", "KVD_BIND=::1", "addr = 'h:2'", "h:1", 1),
        ("--addr h:1", "KVD_PORT=junk", "port = 3", "h:1", 0),
        ("", "KVD_ADDR=h:1 KVD_PORT=2", "", "h:1", 1),
        ("", kubernetes, "port = 3", "localhost:3", 0),
        ("", "KVD_PORT= KVD_ADR=h:1 KVD_PLUGIN_PATH=/", "", ADDR, 1),
    ] {
        let node = load(flags, variables, file).unwrap();
        assert_eq!((&*node.values.addr, node.warnings.len()), (addr, warnings));
    }
    assert!(
        load("--dir a b", "", "")
            .unwrap_err()
            .contains("contradicts")
    );
    assert!(
        load("", "KVD_JOIN=", "")
            .unwrap_err()
            .starts_with("KVD_JOIN: ")
    );
}

#[test]
fn files_load_as_editors_save_them() {
    let text = "\u{feff}hold = 1_000\r\n[backend-opt]\r\ncache_size = 1gb\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin1 = b"# caf\xe9\rhold = '1s'\rbackend_opt = ['cache_size=1gb']";
    for file in [text.as_bytes(), &utf16, latin1] {
        let config = load("", "", file).unwrap().values;
        assert_eq!(config.hold, Duration::from_secs(1));
        assert_eq!(
            config.backend_options,
            [("cache_size".into(), "1gb".into())]
        );
    }
}

#[test]
fn file_errors_name_the_cause() {
    for (file, cause) in [
        (
            "port = 1\nbind 127.0.0.1 -::1\n",
            "line 2: this looks like a redis.conf",
        ),
        ("appendonly = yes", "redis.conf"),
        ("port: 1", "YAML"),
        ("[kvd]\nport = 1", "top level"),
        ("name = “a”", "typographic quotes"),
        ("requirepass = 123#456", "in quotes"),
        (
            "log-level = 'info'\nloglevel = 'warn'",
            "line 2: log-level is set twice",
        ),
        ("hold = 1.5", "hold '1.5' is not a duration"),
        ("max-entry-bytes = '1gb'", "above the maximum of 512MiB"),
        ("max-feature-level = 0", "below the minimum of 1"),
    ] {
        let error = load("", "", file).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn one_raft_timeout_scales_the_other() {
    let timeouts = |flag: &str, time: Duration| {
        let values = load(&format!("--{flag} {}", time.as_millis()), "", "")
            .unwrap()
            .values;
        (values.heartbeat_interval, values.election_timeout)
    };
    let defaults = load("", "", "").unwrap();
    assert_eq!(*defaults.tuning(), Tuning::default());
    let defaults = defaults.values;
    let slow = (
        defaults.heartbeat_interval * 4,
        defaults.election_timeout * 4,
    );
    assert_eq!(timeouts("heartbeat-interval", slow.0), slow);
    assert_eq!(timeouts("election-timeout", slow.1), slow);
    assert_eq!(
        timeouts("heartbeat-interval", defaults.heartbeat_interval / 2).1,
        defaults.election_timeout
    );
    assert!(load("--heartbeat-interval 1s --election-timeout 1000", "", "").is_err());
}

#[test]
fn the_first_initial_member_waits_for_confirmation_unless_forced() {
    let members = "KVD_INITIAL_MEMBERS=z=h:3,m=h:2,a=h:1";
    for (flags, bootstrap, peers, join) in [
        ("--name a", false, "h:2,h:3", ""),
        ("--name m", false, "", "h:1,h:3"),
        ("--name m --force-bootstrap", true, "", ""),
        ("--name a --initial-members a=h:1", true, "", ""),
    ] {
        let node = load(flags, members, "").unwrap();
        assert_eq!(node.values.bootstrap, bootstrap, "{flags}");
        assert_eq!(node.values.bootstrap_peers.join(","), peers);
        assert_eq!(node.values.join_through.join(","), join);
    }
    assert!(load("--force-bootstrap --join h:1", "", "").is_err());
}

pub(super) fn load_pairs(settings: &str) -> Result<NodeConfig, ConfigError> {
    let mut sources = Sources::default();
    for (name, value) in settings.split(' ').filter_map(|pair| pair.split_once('=')) {
        sources.set(name, value)?;
    }
    NodeConfig::load(sources)
}
