//! A program that uses the `kvd` crate as version 0.1.0 offers it. Frozen: if it stops compiling
//! or running, fix the crate.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvd::clock::SystemClock;
use kvd::command::{self, Call};
use kvd::config::{Config, ReadLevelFlag, RunFlags, YesNo};
use kvd::data_dir::{Birth, DataDir};
use kvd::doors::{self, Doors, Net as _, NodeScope, Random, Threads};
use kvd::keyspace::{self, Changes, Expire, Txn, View};
use kvd::net::Tcp;
use kvd::node::{Node, Parts, Settings};
use kvd::raft::log::LogStore;
use kvd::raft::transport::NoAuth;
use kvd::resp::{self, OutputBuffer, Parsed, Protocol, Reply, ReplyDecoder, RequestParser};
use kvd::server::{self, Server, ServerSettings};
use kvd::storage::{Mark, MemoryEngine};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::{Builder, Handle};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\n41\r\n";

pub(super) fn main(directory: &Path, port: u16, raft_port: u16) -> Result<()> {
    parse_resp();
    use_keyspace()?;
    let config = Config::new(RunFlags {
        directory: Some(directory.to_owned()),
        addr: Some(format!("127.0.0.1:{port}")),
        raft_addr: Some(format!("127.0.0.1:{raft_port}")),
        backend: Some("memory".to_owned()),
        hold: Some(30_000_u64),
        maxclients: Some(16_usize),
        max_log_bytes: Some(1_u64 << 20),
        no_bootstrap: Some(false),
        protected_mode: Some(YesNo::Yes),
        read_level: Some(ReadLevelFlag::Linearizable),
        ..RunFlags::default()
    })?;
    assert_eq!(config.hold, Duration::from_secs(30));
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run_node(config))
}

fn parse_resp() {
    let mut parser = RequestParser::new(resp::Limits::default());
    match parser.parse(SET) {
        Parsed::Command { args, consumed } => {
            assert_eq!((args.get(2), consumed), (Some(&b"41"[..]), SET.len()));
        }
        Parsed::Nothing { consumed } => panic!("{consumed} bytes were skipped"),
        Parsed::Incomplete { needed } => panic!("{needed} bytes are missing"),
        Parsed::Error(error) => panic!("{error}"),
    }
    let mut output = OutputBuffer::new();
    resp::write(&Reply::Null, Protocol::Resp3, &mut output);
    assert_eq!(output.chunks().collect::<Vec<_>>().concat(), b"_\r\n");
}

fn use_keyspace() -> Result<()> {
    let engine = MemoryEngine::new();
    let limits = keyspace::Limits {
        key_bytes_max: 100,
        value_bytes_max: 100,
    };
    let mut txn = Txn::new(&engine, 1, 1000, 7, limits)?;
    txn.set_string(b"a", b"41", Expire::At(5000))?;
    let savepoint = txn.savepoint();
    assert!(txn.delete(b"a")?);
    txn.rollback(savepoint);
    let args: [&[u8]; 2] = [b"INCR", b"a"];
    let spec = command::lookup(&args).expect("INCR is a command");
    let reply = command::run_write(spec, &Call::new(&args, 1), &mut txn)?;
    assert_eq!(reply, Reply::Int(42));

    let Changes {
        layer,
        state,
        events,
    } = txn.finish();
    assert_eq!((state.expiring, events.len()), (1, 0));
    layer.write_to(
        &engine,
        &Mark {
            index: 1,
            data: Vec::new(),
        },
    )?;
    let value = View::new(&engine, 1000, 1000)?.get_string(b"a")?;
    assert_eq!(value.as_deref(), Some(&b"42"[..]));
    assert!(!View::new(&engine, 6000, 6000)?.exists(b"a")?);
    Ok(())
}

async fn run_node(config: Config) -> Result<()> {
    let doors = Doors {
        net: Arc::new(Tcp),
        workers: Arc::new(Threads),
        clock: Arc::new(SystemClock),
        random: Random::from_os(),
    };
    let birth = Birth {
        name: config.name.clone(),
        backend: config.backend,
        found: config.bootstrap,
    };
    let parts = Parts {
        settings: Settings {
            client_addr: config.announce_addr,
            raft_addr: config.announce_raft_addr,
            name: config.name,
            hold: config.hold,
            write_timeout: Duration::from_secs(30),
            limits: config.limits,
            log_bytes_max: config.log_bytes_max,
            read_cache_bytes: config.read_cache_bytes,
            staleness_max: config.staleness_max,
            free_bytes_min: config.free_bytes_min,
            join: config.join,
        },
        dir: DataDir::open(&config.directory, &birth, &doors.random)?,
        doors: doors.clone(),
        raft_runtime: Handle::current(),
        io_runtime: Handle::current(),
        scope: NodeScope::new(doors.random.clone(), false),
        open_engine: Arc::new(|_| Ok(Arc::new(MemoryEngine::new()))),
        open_log: Arc::new(LogStore::open),
        auth: Arc::new(NoAuth),
        fatal: Arc::new(|code: i32, reason: &str| panic!("exit code {code}: {reason}")),
    };
    let node = Node::start(parts, Tcp.bind(&config.raft_addr).await?).await?;
    let settings = ServerSettings {
        clients_max: config.maxclients,
        addr: config.addr.clone(),
        read_level: config.read_level,
        follower_writes: config.follower_writes,
        debug_command: config.enable_debug_command,
        events: config.events,
        ..ServerSettings::default()
    };
    let server = Server::new(node.clone(), settings, doors);
    doors::spawn(server::serve(server.clone(), Tcp.bind(&config.addr).await?));

    let mut client = tokio::net::TcpStream::connect(&config.addr).await?;
    client
        .write_all(&[SET, b"INCR a\r\nGET a\r\nQUIT\r\n"].concat())
        .await?;
    let mut received = Vec::new();
    tokio::time::timeout(Duration::from_secs(120), client.read_to_end(&mut received)).await??;
    let mut decoder = ReplyDecoder::default();
    decoder.feed(&received);
    for expected in [Reply::Ok, Reply::Int(42), Reply::bulk("42"), Reply::Ok] {
        assert_eq!(decoder.next()?, Some(expected));
    }

    node.shutdown();
    server.stop();
    node.stop().await;
    Ok(())
}
