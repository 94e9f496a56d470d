//! Assembles a member's parts on its [`Core`]. Each part is handed only the parts that it needs.

use std::sync::{Arc, Mutex, MutexGuard};

use kvd_core::lock::Locked as _;
use tokio::sync::watch;

use super::core::Core;
use super::core::cache_settings::CacheSettings;
use super::core::fitness::Willingness;
use super::disk::DiskGuard;
use super::eviction::{CacheSupervisor, Evictor};
use super::lease::Lease;
use super::membership::Membership;
use super::membership::announce::{Announcer, Moved};
use super::membership::feature_level::Levels;
use super::peer::client_addrs::ClientAddrs;
use super::peer::greeting::Greeter;
use super::peer::publish::Publisher;
use super::read::Barrier;
use super::report::health::Reporter;
use super::setup::NodeMetrics;
use super::shards::{Mover, ShardNode, ShardPort};
use super::shared_dir::SharedDir;
use super::time::Timekeeper;
use super::time::ticks::Ticker;
use super::upkeep::archive::Archiver;
use super::upkeep::budgets::Budgets;
use super::upkeep::compaction::Compactor;
use super::upkeep::export::Exporter;
use super::upkeep::indexes::Indexer;
use super::upkeep::turns::Turns;
use super::users::Users;
use super::write::{Origins, Proposer, ScriptRunner};
use crate::access::Access;
use crate::admission::Admission;
use crate::config::{Consistency, Values};
use crate::data_dir::{DataDir, Stage};
use crate::push::Audience;
use crate::routing::Routing;
use crate::scripting::Scripts;

/// What a node keeps while it changes clusters. The server shares most of it.
pub(super) struct Resources {
    pub(super) dir: SharedDir,
    pub(super) disk: Arc<DiskGuard>,
    pub(super) willingness: Arc<Willingness>,
    pub(super) cache_settings: Arc<CacheSettings>,
    /// Whether the read level is `lease`.
    pub(super) wants_lease: watch::Sender<bool>,
    pub(super) budgets: Arc<Mutex<Budgets>>,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) admission: Arc<Admission>,
    /// This node's subscribers and tracking clients.
    pub(super) audience: Arc<Audience>,
    pub(super) scripts: Arc<Scripts>,
    pub(super) access: Arc<Access>,
    pub(super) routing: Arc<Routing>,
    /// Announced addresses that the membership does not have yet.
    pub(super) moved: Arc<Moved>,
    pub(super) addrs: Arc<ClientAddrs>,
    /// Held while an RDB file is written.
    pub(super) exporting: tokio::sync::Mutex<()>,
}

impl Resources {
    pub(super) fn new(dir: DataDir, settings: &Values) -> Self {
        let willingness = Arc::new(Willingness::default());
        willingness.configure(settings);
        let budgets = Budgets::new(settings);
        let admission = Admission::new(budgets.memory());
        let cache_settings = Arc::new(CacheSettings::default());
        cache_settings.configure(settings, budgets.eviction);
        Resources {
            willingness,
            cache_settings,
            wants_lease: watch::Sender::new(settings.read_level == Consistency::Lease),
            disk: Arc::new(DiskGuard::new(
                dir.path(),
                dir.engine(),
                settings.min_free_bytes,
            )),
            addrs: Arc::new(ClientAddrs::new(dir.identity().node, settings)),
            dir: SharedDir::new(dir),
            budgets: Arc::new(Mutex::new(budgets)),
            metrics: Arc::default(),
            audience: Arc::new(Audience::within(admission.pushes.clone())),
            admission,
            scripts: Arc::new(
                Scripts::new(settings.script_time_limit).with_renames(settings.renames.clone()),
            ),
            access: Arc::default(),
            routing: Arc::default(),
            moved: Arc::default(),
            exporting: tokio::sync::Mutex::default(),
        }
    }

    /// Takes over the settings after CONFIG SET.
    pub(super) fn reconfigure(&self, settings: &Values) {
        let budgets = Budgets::new(settings);
        *self.budgets() = budgets;
        self.cache_settings.configure(settings, budgets.eviction);
        self.willingness.configure(settings);
        self.wants_lease
            .send_replace(settings.read_level == Consistency::Lease);
    }

    pub(super) fn budgets(&self) -> MutexGuard<'_, Budgets> {
        self.budgets.locked()
    }
}

/// A member's parts, for the code that starts them or passes requests to them. Each needs only
/// parts that stand before it.
pub(super) struct Services {
    pub(super) core: Arc<Core>,
    pub(super) time: Arc<Timekeeper>,
    pub(super) lease: Arc<Lease>,
    pub(super) barrier: Arc<Barrier>,
    pub(super) publisher: Arc<Publisher>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) users: Arc<Users>,
    pub(super) membership: Arc<Membership>,
    pub(super) levels: Arc<Levels>,
    pub(super) ticker: Arc<Ticker>,
    pub(super) indexer: Arc<Indexer>,
    pub(super) cache: Arc<CacheSupervisor>,
    pub(super) evictor: Arc<Evictor>,
    pub(super) announcer: Arc<Announcer>,
    pub(super) greeter: Arc<Greeter>,
    pub(super) turns: Arc<Turns>,
    pub(super) compactor: Arc<Compactor>,
    pub(super) exporter: Arc<Exporter>,
    /// `None` without `--archive`.
    pub(super) archiver: Option<Arc<Archiver>>,
    pub(super) reporter: Arc<Reporter>,
    pub(super) shard: Arc<ShardNode>,
    pub(super) mover: Arc<Mover>,
    pub(super) shard_port: Arc<ShardPort>,
}

impl Services {
    /// The entries up to `last_index_at_start` are replayed, not new.
    pub(super) fn new(
        core: Core,
        origins: Arc<Origins>,
        last_index_at_start: u64,
        resources: &Resources,
    ) -> Self {
        let Resources {
            dir,
            metrics,
            admission,
            audience,
            scripts,
            access,
            routing,
            moved,
            addrs,
            ..
        } = resources;
        let core = Arc::new(core);
        let time = Arc::new(Timekeeper::new(core.clone(), last_index_at_start));
        let inherited = core.log.stats().last_index;
        let wants_lease = resources.wants_lease.subscribe();
        let lease = Arc::new(Lease::new(core.clone(), dir.clone(), wants_lease));
        let barrier = Arc::new(Barrier::new(
            core.clone(),
            time.clone(),
            lease.clone(),
            inherited,
        ));
        let publisher = Arc::new(Publisher::new(
            core.clone(),
            audience.clone(),
            routing.clone(),
        ));
        let runner = ScriptRunner::new(
            core.clone(),
            scripts.clone(),
            audience.clone(),
            access.clone(),
        );
        let proposer = Arc::new(Proposer::new(
            core.clone(),
            time.clone(),
            barrier.clone(),
            publisher.clone(),
            metrics.clone(),
            runner,
            origins,
        ));
        let users = Arc::new(Users::new(core.clone(), barrier.clone(), access.clone()));
        let membership = Arc::new(Membership::new(
            core.clone(),
            barrier.clone(),
            proposer.clone(),
            users.clone(),
        ));
        let levels = Arc::new(Levels::new(
            core.clone(),
            barrier.clone(),
            proposer.clone(),
            membership.clone(),
        ));
        let ticker = Arc::new(Ticker::new(
            core.clone(),
            time.clone(),
            proposer.clone(),
            levels.clone(),
        ));
        let indexer = Arc::new(Indexer::new(core.clone(), time.clone(), proposer.clone()));
        let cache = Arc::new(CacheSupervisor::new(
            core.clone(),
            barrier.clone(),
            metrics.clients.clone(),
            last_index_at_start == 0 && dir.identity().stage == Stage::Founding,
        ));
        let evictor = Arc::new(Evictor::new(core.clone(), proposer.clone(), cache.clone()));
        let announcer = Arc::new(Announcer::new(
            core.clone(),
            proposer.clone(),
            membership.clone(),
            moved.clone(),
        ));
        let greeter = Arc::new(Greeter::new(core.clone(), barrier.clone()));
        let turns = Arc::new(Turns::new(core.clone()));
        let compactor = Arc::new(Compactor::new(core.clone(), turns.clone()));
        let exporter = Arc::new(Exporter::new(core.clone(), barrier.clone()));
        let archiver = core.settings.archive_settings.clone().map(|settings| {
            Arc::new(Archiver::new(
                core.clone(),
                barrier.clone(),
                exporter.clone(),
                routing.clone(),
                settings,
                dir.lock().log(),
            ))
        });
        let reporter = Arc::new(Reporter::new(
            core.clone(),
            barrier.clone(),
            metrics.clone(),
            admission.clone(),
            archiver.clone(),
            indexer.clone(),
            cache.clone(),
        ));
        let shard = Arc::new(ShardNode::new(
            core.clone(),
            barrier.clone(),
            proposer.clone(),
            levels.clone(),
            routing.clone(),
            access.clone(),
            addrs.clone(),
        ));
        let mover = Arc::new(Mover::new(core.clone(), routing.clone(), shard.clone()));
        let shard_port = Arc::new(ShardPort::new(
            core.clone(),
            shard.clone(),
            mover.clone(),
            metrics.clone(),
            dir.clone(),
        ));
        Services {
            core,
            time,
            lease,
            barrier,
            publisher,
            proposer,
            users,
            membership,
            levels,
            ticker,
            indexer,
            cache,
            evictor,
            announcer,
            greeter,
            turns,
            compactor,
            exporter,
            archiver,
            reporter,
            shard,
            mover,
            shard_port,
        }
    }
}
