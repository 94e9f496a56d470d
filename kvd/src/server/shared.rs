//! Assembles the server's parts. Each part owns its state, and is handed only the parts that it needs.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use tokio::runtime::Handle;

use super::backups::Backups;
use super::blocked::BlockedClients;
use super::clients::{ClientEntry, Clients};
use super::config::{Configurator, fit_maxclients};
use super::constant_replies::ConstantReplies;
use super::cursors::Cursors;
use super::cut_off::CutOff;
use super::departed::DepartedClients;
use super::download::Downloads;
use super::host::Host;
use super::info::{TtlSamples, resident_bytes};
use super::logins::Logins;
use super::reads::{ReadExecutor, Reader, Views};
use super::replies::ReplyStore;
use super::sentinel::Sentinel;
use super::session::{Session, Subscriptions, Tracker};
use super::settings::LiveSettings;
use super::stats::Stats;
use super::writes::Writer;
use crate::admission::Admission;
use crate::config::{LogLevel, Values};
use crate::env::Env;
use crate::routing::Routing;
use crate::scripting::{NodeInfo, Scripts};

/// All parts, for the code that passes requests to them or reports on them. Each needs only parts
/// that stand before it.
pub(crate) struct Shared {
    pub(super) host: Arc<dyn Host>,
    pub(super) env: Env,
    pub(super) admission: Arc<Admission>,
    pub(super) routing: Arc<Routing>,
    pub(super) scripts: Arc<Scripts>,
    pub(super) settings: Arc<LiveSettings>,
    pub(super) clients: Arc<Clients>,
    pub(super) logins: Arc<Logins>,
    pub(super) stats: Stats,
    pub(super) blocked: Arc<BlockedClients>,
    pub(super) departed: Arc<DepartedClients>,
    pub(super) writer: Arc<Writer>,
    pub(super) reader: Reader,
    pub(super) operations: Operations,
}

/// The parts that no read or write passes through.
pub(super) struct Operations {
    pub(super) cut_off: Arc<CutOff>,
    pub(super) sentinel: Arc<Sentinel>,
    pub(super) config: Configurator,
    pub(super) backups: Arc<Backups>,
    pub(super) downloads: Downloads,
    pub(super) ttl_samples: Arc<TtlSamples>,
    pub(super) constant_replies: ConstantReplies,
    pub(super) run_id: String,
}

impl Shared {
    pub(super) fn new(
        host: Arc<dyn Host>,
        mut values: Values,
        env: Env,
        set_log_level: fn(LogLevel),
    ) -> Self {
        let node = host.parts();
        let (routing, scripts) = (node.routing, node.scripts);
        routing.is_standalone.store(!values.cluster_enabled, SeqCst);
        let admission = node.admission;
        if let Ok(runtime) = Handle::try_current() {
            admission.set_io_threads(runtime.metrics().num_workers());
        }
        fit_maxclients(&*host, &mut values);
        let settings = Arc::new(LiveSettings::new(values));
        let clients = Arc::new(Clients::default());
        let logins = Arc::new(Logins::new(
            host.clone(),
            settings.clone(),
            node.access.clone(),
            &clients,
        ));
        let stats = Stats::new(host.clone(), env.clock.clone(), node.metrics.clone());
        let blocked = Arc::new(BlockedClients::new(
            host.clone(),
            node.access.clone(),
            settings.clone(),
            routing.clone(),
            clients.clone(),
            env.clone(),
        ));
        let departed = Arc::new(DepartedClients::new(
            host.clone(),
            settings.clone(),
            clients.clone(),
            admission.clone(),
            scripts.clone(),
            blocked.clone(),
        ));
        let writer = Arc::new(Writer::new(host.clone(), blocked.clone(), departed.clone()));
        let replies = Arc::new(ReplyStore::new(node.reply_spool, admission.clone()));
        if let Some(spool) = replies.spool.clone() {
            host.audience().topics.backlog.spool_to(spool);
        }
        let executor = ReadExecutor {
            host: host.clone(),
            scripts: scripts.clone(),
            access: node.access.clone(),
            cursors: Cursors::new(replies.spool.clone()).into(),
            replies,
        };
        let reader = Reader::new(
            host.clone(),
            env.clone(),
            node.metrics.clone(),
            logins.clone(),
            writer.clone(),
            Views::new(
                host.clone(),
                routing.clone(),
                admission.clone(),
                env.workers.clone(),
            ),
            executor.into(),
        );
        let cut_off = Arc::new(CutOff::new(
            host.clone(),
            settings.clone(),
            routing.clone(),
            clients.clone(),
        ));
        let sentinel = Sentinel::new(
            host.clone(),
            settings.clone(),
            clients.clone(),
            cut_off.clone(),
        );
        let config = Configurator::new(
            host.clone(),
            settings.clone(),
            scripts.clone(),
            node.access,
            admission.clone(),
            set_log_level,
            &env,
        );
        let backups = Backups::new(host.clone(), settings.clone(), node.metrics, env.clone());
        let digits = [(); 3].map(|()| format!("{:016x}", env.random.next()));
        let operations = Operations {
            constant_replies: ConstantReplies::default(),
            ttl_samples: Arc::default(),
            cut_off,
            sentinel: sentinel.into(),
            config,
            backups: backups.into(),
            downloads: Downloads::new(&env),
            run_id: digits.concat()[..40].to_owned(),
        };
        // The node holds the scripts, so they must not hold it in turn.
        let cut_off = Arc::downgrade(&operations.cut_off);
        let run_id = operations.run_id.clone();
        let weak_host = Arc::downgrade(&host);
        scripts.describe_node_with(move || {
            Some(NodeInfo {
                run_id: run_id.clone(),
                is_primary: cut_off.upgrade()?.appears_as_primary(),
                eviction_policy: weak_host.upgrade()?.eviction_policy(),
                used_memory: resident_bytes,
            })
        });
        Shared {
            host,
            env,
            admission,
            routing,
            scripts,
            settings,
            clients,
            logins,
            stats,
            blocked,
            departed,
            writer,
            reader,
            operations,
        }
    }

    pub(super) fn new_session(&self, entry: Arc<ClientEntry>) -> Session {
        self.logins.access.notice_pause();
        let (settings, login) = (self.settings.get(), self.logins.reset_login(&entry));
        let sentinel = self.operations.sentinel.clone();
        let subscriptions = Subscriptions::new(entry.clone(), sentinel, self.routing.clone());
        let tracker = Tracker::new(self.host.clone(), entry.clone());
        Session::new(settings, entry, login, subscriptions, tracker)
    }
}
