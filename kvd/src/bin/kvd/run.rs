//! Assembles a node from its configuration, and runs it.
//!
//! Raft and its peer connections share one thread, which saves two wake-ups per message.

use std::io::ErrorKind;
use std::sync::Arc;

use kvd::config::{NodeConfig, Values};
use kvd::daemon::{self, Launch, OpenPorts};
use kvd::data_dir::{Birth, DataDir, DataDirError, check_access, is_half_restored, last_replaced};
use kvd::env::{Env, NodeScope, Random, Resolver, SystemClock, Threads};
use kvd::exit;
use kvd::node::{Components, OpenEngine, StartError};
use kvd::raft::log::LogStore;
use kvd::raft::transport::NoAuth;
use kvd::tls::{self, Tls};
use kvd_core::storage::Calls;

use crate::allocator;
use crate::pid_file::PidFile;
use crate::ports::BoundPorts;
use crate::process::{NodeProcess, exit_on_signal_until_started};
use crate::secret::ClusterSecrets;
use crate::{Failed, logging, plugin, redis_data, takeover, thread_limit};

/// Runs a node.
pub(crate) fn run(node_config: NodeConfig) -> Result<(), Failed> {
    let config = &node_config.values;
    logging::start(
        config.log_level,
        config.log_format,
        config.logfile.as_deref(),
    )
    .map_err(Failed::no_thread)?;
    for warning in &node_config.warnings {
        tracing::warn!("{warning}");
    }
    redis_data::check(&node_config)?;
    kvd::archive::check_location(&node_config, !DataDir::exists(&config.directory))
        .map_err(|error| Failed::new(exit::USAGE, error))?;
    kvd::env::raise_descriptor_limit();
    allocator::adapt_to_budget(
        config
            .maxmemory
            .unwrap_or_else(kvd::config::default_memory_budget),
    );
    let secrets = ClusterSecrets::load(&node_config)?;
    let io_runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name("kvd-io")
        .on_thread_start(allocator::begin_pool_thread)
        .on_thread_stop(allocator::end_pool_thread)
        .enable_all()
        .build()
        .map_err(Failed::no_thread)?;
    let raft_runtime = own_thread("kvd-raft")?;
    #[cfg(feature = "failpoints")]
    allocator::counting::start_reporting();
    let served = serve(node_config, secrets, io_runtime.handle(), raft_runtime);
    // Everything is closed, so reads that are still running can be abandoned.
    io_runtime.shutdown_background();
    served
}

fn serve(
    mut node_config: NodeConfig,
    secrets: Option<ClusterSecrets>,
    io_runtime: &tokio::runtime::Handle,
    raft_runtime: tokio::runtime::Handle,
) -> Result<(), Failed> {
    let _context = io_runtime.enter();
    let tls = Tls::load(&node_config).map_err(|error| Failed::new(exit::CONFIG, error))?;
    let (resolver, start_saving_addresses) =
        Resolver::load(&DataDir::address_file(&node_config.values.directory));
    let env = Env {
        net: tls::member_net(resolver.clone(), tls.as_ref()),
        workers: Arc::new(Threads),
        clock: Arc::new(SystemClock),
        random: Random::from_os(),
    };
    if !node_config.is_set("backend")
        && let Some(backend) = DataDir::backend_of(&node_config.values.directory)
    {
        plugin::find_recorded(&backend, "--backend")?;
        node_config.set_backend(backend);
    }
    let config = &node_config.values;
    let plugin = plugin::load_for(&config.backend, &config.limits.keyspace())?;
    let description = plugin.describe();
    if let Some(warning) = node_config.plan_memory(&description.options) {
        tracing::warn!("{warning}");
    }
    let config = &node_config.values;
    let birth = Birth {
        name: config.name.clone(),
        backend: description.name.clone(),
        found: config.bootstrap,
    };
    let calls = Arc::<Calls>::default();
    let open_engine = plugin::opener(
        plugin.clone(),
        config.backend_options.clone(),
        calls.clone(),
    );
    let check_access =
        || check_access(&config.directory).map_err(|error| Failed::new(exit::IO, error));
    let may_import = redis_data::may_import(config);
    if config.redis_files {
        exit_on_signal_until_started()?;
        check_access()?;
        if !may_import {
            takeover::run(config, &birth, &open_engine)?;
        }
    }
    // A slow resolver then costs its delay once, not for each name.
    for addr in config.join_through.iter().chain([&config.raft_addr]) {
        env.net.prefetch(addr);
    }
    // Bind first, so that a second process reports the port conflict rather than the lock.
    let (mut bound, peers) = BoundPorts::bind(&resolver, &node_config)?;
    if may_import {
        bound.bind_socket(&node_config)?;
        let ports = bound.serve(&node_config, tls.as_ref());
        take_over(config, &birth, &open_engine, ports)?;
    }
    check_access()?;
    let mut dir = DataDir::open(&config.directory, &birth, &env.random).map_err(data_dir_failed)?;
    start_saving_addresses();
    kvd::env::probe_disk(config.directory.join("NODE")).map_err(Failed::no_thread)?;
    if node_config.is_set("name") {
        dir.offer_name(&config.name).map_err(data_dir_failed)?;
    }
    bound.bind_socket(&node_config)?;
    let _pid_file = config.pidfile.as_deref().and_then(PidFile::write);
    let name = dir.identity().name.clone();
    if node_config.is_set("name") && name != config.name {
        tracing::warn!(
            "--name {} is ignored: the data directory belongs to the node '{name}'",
            config.name
        );
    }
    kvd::env::spawn(plugin::watch(description.name.clone(), calls));
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        pid = std::process::id(),
        node = %format!("{:016x}", dir.identity().node),
        %name,
        backend = %format!("{} {}", description.name, description.version),
        backend_file = %plugin.path().display(),
        addr = %node_config.plain_addr().unwrap_or("off"),
        tls_addr = config.tls_addr.as_deref().map(tracing::field::display),
        sentinel_addr = config.sentinel_addr.as_deref().map(tracing::field::display),
        unixsocket = node_config.unixsocket().map(|(path, _)| tracing::field::display(path.display())),
        raft_addr = %config.raft_addr,
        directory = %config.directory.display(),
        "kvd starts"
    );
    let components = Components {
        dir,
        env: env.clone(),
        raft_runtime,
        io_runtime: io_runtime.clone(),
        watchdog_runtime: own_thread("kvd-watchdog")?,
        scope: NodeScope::new(env.random.clone(), false),
        open_engine,
        open_log: Arc::new(LogStore::open),
        auth: match &secrets {
            Some(secrets) => secrets.keyring.clone(),
            None => Arc::new(NoAuth),
        },
        fatal: Arc::new(|code, reason| {
            if thread_limit::is_refusal(reason) {
                thread_limit::exit(reason);
            }
            logging::exit_with(code, || match code {
                exit::CONFIG => {
                    tracing::error!(%reason, "kvd cannot continue, and a restart will not help")
                }
                _ => {
                    tracing::error!(%reason, "kvd cannot continue; a restart recovers from disk")
                }
            })
        }),
    };
    let mut process = NodeProcess::new(tls.clone(), secrets);
    let launch = Launch {
        components,
        ports: bound.serve(&node_config, tls.as_ref()),
        config: node_config,
        tls,
        peers,
        set_log_level: logging::set_level,
    };
    daemon::run(launch, &mut process).map_err(|error| match error {
        daemon::Error::Start(error) => start_failed(error),
        daemon::Error::Process(_) => Failed::new(exit::PANIC, error),
        daemon::Error::Users(_) => Failed::new(exit::CONFIG, error),
    })
}

/// Runs the takeover while the ports are open, and has them answer as for an import.
fn take_over(
    config: &Values,
    birth: &Birth,
    open_engine: &OpenEngine,
    ports: OpenPorts,
) -> Result<(), Failed> {
    if !DataDir::exists(&config.directory) {
        ports.begin_import();
    }
    // An existing node stays unless `use-data` is valid, and only its replacement opens an engine.
    let open_engine = open_engine.clone();
    let open_for_import: OpenEngine = Arc::new(move |folder| {
        ports.begin_import();
        open_engine(folder)
    });
    takeover::run(config, birth, &open_for_import)
}

/// A runtime on a dedicated thread, so that no other work delays it.
fn own_thread(name: &str) -> Result<tokio::runtime::Handle, Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Failed::no_thread)?;
    let handle = runtime.handle().clone();
    #[expect(
        clippy::disallowed_methods,
        reason = "the process's own thread, for a runtime"
    )]
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))
        .map_err(Failed::no_thread)?;
    Ok(handle)
}

pub(crate) fn data_dir_failed(error: DataDirError) -> Failed {
    let hint = match &error {
        DataDirError::HalfRebuilt(path) if is_half_restored(path) => {
            let old = last_replaced(path).map_or(String::new(), |folder| {
                format!(", and the old node is in {}", folder.display())
            });
            Some(format!(
                "repeat the restore with the same arguments; keep this directory, since backups \
                 may be inside{old}"
            ))
        }
        DataDirError::HalfRebuilt(_) => Some(
            "run `kvd recover --force-new-cluster` again; keep this directory, which may be the \
             only copy of the data"
                .to_owned(),
        ),
        DataDirError::HalfMigrated(_) => {
            Some("run `kvd backend migrate` again, and keep its source".to_owned())
        }
        DataDirError::Backend { found, .. } => Some(format!(
            "use --backend {found}, another directory, or `kvd backend migrate`, which copies a stopped \
             node to another engine"
        )),
        DataDirError::Io { source, .. } if source.kind() == ErrorKind::DirectoryNotEmpty => {
            Some("keep its files, which may be backups; use a new directory".to_owned())
        }
        DataDirError::Locked(_)
        | DataDirError::Io { .. }
        | DataDirError::Foreign { .. }
        | DataDirError::Absent(_) => None,
    };
    Failed::new(exit::of_data_dir(&error), error).with_hint(hint.as_deref())
}

fn start_failed(error: StartError) -> Failed {
    match error {
        StartError::DataDir(error) => data_dir_failed(error),
        error => Failed::new(exit::of_start(&error), error),
    }
}
