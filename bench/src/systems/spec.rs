//! Describes the servers that a row needs.

use anyhow::Result;

use crate::certificates::{self, CA, CERTIFICATE, KEY};
use crate::delays::Delays;
use crate::setup::Setup;
use crate::work::{SHORT_VALUE_BYTES, VALUE_BYTES};

/// The smallest cache that the engines accept.
const ENGINE_CACHE_BYTES_MIN: u64 = 1 << 20;

/// A system and its initial data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spec {
    pub kind: Kind,
    /// kvd's engine, if it is not the run's.
    pub engine: Option<&'static str>,
    /// The size of the initial keys' values; `None` for an empty server.
    pub value_bytes: Option<u32>,
    /// Whether it has the large data set.
    pub many_keys: bool,
    /// Whether it runs the kvd of `--baseline`.
    pub is_baseline_build: bool,
    pub delays: Option<Delays>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// kvd on this many nodes.
    Kvd(u8, Profile),
    /// Redis or Valkey with `appendfsync always`.
    Peer,
    /// A primary and two replicas of the peer, all with `appendfsync always`.
    ReplicatedPeer,
    /// One Redis or Valkey with `appendfsync always`, for comparison with distant members.
    Control,
    /// etcd on three nodes.
    Etcd,
}

impl Kind {
    pub(crate) fn is_peer(self) -> bool {
        matches!(self, Kind::Peer | Kind::ReplicatedPeer)
    }
}

/// kvd's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    Default,
    /// An engine cache of this many bytes.
    EngineCache(u64),
    /// The read cache and the engine's together hold a tenth of the keys and values.
    SmallCaches,
    /// `--maxmemory`, in MiB.
    Budget(u64),
    /// `--max-log-bytes`.
    LogLimit(u64),
    /// A TLS listener beside the plain one; for a single node.
    Tls,
    /// An archive in a directory on the same disk.
    Archive,
    /// A directory for BGSAVE on the same disk.
    Backups,
    /// `--read-level lease`.
    Lease,
    /// `--maxmemory-policy allkeys-lru`.
    Cache(CacheLimits),
}

/// The settings of a cache, beside its policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CacheLimits {
    /// `--max-cache-bytes`.
    pub limit_bytes: u64,
    /// `--cache-prefixes`.
    pub prefix: Option<&'static str>,
    /// `--maxmemory`.
    pub budget_mib: Option<u64>,
}

impl CacheLimits {
    pub(crate) fn of(limit_bytes: u64) -> Self {
        CacheLimits {
            limit_bytes,
            prefix: None,
            budget_mib: None,
        }
    }

    fn flags(self) -> Vec<String> {
        let mut flags = vec![
            "--maxmemory-policy=allkeys-lru".to_owned(),
            format!("--max-cache-bytes={}", self.limit_bytes),
        ];
        flags.extend(self.prefix.map(|text| format!("--cache-prefixes={text}")));
        flags.extend(self.budget_mib.map(|mib| format!("--maxmemory={mib}mb")));
        flags
    }
}

impl Spec {
    pub(crate) const KVD: Spec = Spec::kvd(1, Profile::Default);
    pub(crate) const KVD_MANY: Spec = Spec {
        many_keys: true,
        ..Spec::KVD
    };
    pub(crate) const KVD3: Spec = Spec::kvd(3, Profile::Default);
    pub(crate) const PEER: Spec = Spec::new(Kind::Peer);
    pub(crate) const PEER_MANY: Spec = Spec {
        many_keys: true,
        ..Spec::PEER
    };
    pub(crate) const ETCD3: Spec = Spec::new(Kind::Etcd);

    pub(crate) const fn new(kind: Kind) -> Self {
        Spec {
            kind,
            engine: None,
            value_bytes: Some(VALUE_BYTES),
            many_keys: false,
            is_baseline_build: false,
            delays: None,
        }
    }

    pub(crate) const fn kvd(nodes: u8, profile: Profile) -> Self {
        Spec::new(Kind::Kvd(nodes, profile))
    }

    pub(crate) const fn on(mut self, engine: &'static str) -> Self {
        self.engine = Some(engine);
        self
    }

    pub(crate) const fn short_values(mut self) -> Self {
        self.value_bytes = Some(SHORT_VALUE_BYTES);
        self
    }

    pub(crate) const fn empty(mut self) -> Self {
        self.value_bytes = None;
        self
    }

    pub(crate) const fn delayed(mut self, delays: Delays) -> Self {
        self.delays = Some(delays);
        self
    }

    pub(crate) const fn of_baseline_build(mut self) -> Self {
        self.is_baseline_build = true;
        self
    }

    /// The number of keys that it is loaded with, and that its clients use.
    pub(crate) fn keys(&self, setup: &Setup) -> u64 {
        match self.many_keys {
            true => setup.sizes.many,
            false => setup.sizes.keys,
        }
    }

    pub(super) fn name(&self, setup: &Setup) -> String {
        let engine = self.engine.unwrap_or(&setup.engine);
        let program = setup.peer.rsplit('/').next().unwrap_or_default();
        let peer = program.trim_end_matches("-server");
        let kvd = match self.is_baseline_build {
            true => "baseline kvd",
            false => "kvd",
        };
        match self.kind {
            Kind::Kvd(1, Profile::Archive) => format!("{kvd}, {engine}, archiving"),
            Kind::Kvd(1, Profile::Cache(_)) => format!("{kvd}, {engine}, evicting"),
            Kind::Kvd(1, _) => format!("{kvd}, {engine}"),
            Kind::Kvd(nodes, Profile::Lease) => format!("{kvd}, {engine}, {nodes} nodes, lease"),
            Kind::Kvd(nodes, _) => format!("{kvd}, {engine}, {nodes} nodes"),
            Kind::ReplicatedPeer => format!("{peer}, always, 2 replicas"),
            Kind::Peer => format!("{peer}, always"),
            Kind::Control => "control".to_owned(),
            Kind::Etcd => "etcd, 3 nodes".to_owned(),
        }
    }
}

impl Profile {
    /// kvd's flags. Creates the files that they name.
    pub(super) fn flags(self, engine: &str, tls_port: u16, setup: &Setup) -> Result<Vec<String>> {
        let engine_cache = |bytes: u64| match engine {
            "redb" | "fjall" => vec![format!("--backend-opt=cache_size={bytes}")],
            "sled" => vec![format!("--backend-opt=cache_capacity={bytes}")],
            _ => Vec::new(),
        };
        let mut flags = match self {
            Profile::Default => Vec::new(),
            Profile::EngineCache(bytes) => engine_cache(bytes),
            Profile::SmallCaches => {
                let pair_bytes = crate::resp::key(0).len() as u64 + u64::from(VALUE_BYTES);
                let each = setup.sizes.keys * pair_bytes / 20;
                let mut flags = engine_cache(each.max(ENGINE_CACHE_BYTES_MIN));
                flags.push(format!("--read-cache-bytes={each}"));
                flags
            }
            Profile::Budget(mib) => vec![format!("--maxmemory={mib}mb")],
            Profile::Archive => vec![
                format!("--archive={}/archive", setup.dir.display()),
                // So that a turn contains its own cost, and leaves none for the next.
                "--archive-max-lag=1s".to_owned(),
            ],
            Profile::Backups => vec![format!("--backup-dir={}/backups", setup.dir.display())],
            Profile::LogLimit(bytes) => vec![format!("--max-log-bytes={bytes}")],
            Profile::Lease => vec!["--read-level=lease".to_owned()],
            Profile::Cache(limits) => limits.flags(),
            Profile::Tls => {
                certificates::create(&setup.dir)?;
                let dir = setup.dir.display();
                vec![
                    format!("--tls-addr=127.0.0.1:{tls_port}"),
                    format!("--tls-cert-file={dir}/{CERTIFICATE}"),
                    format!("--tls-key-file={dir}/{KEY}"),
                    format!("--tls-ca-cert-file={dir}/{CA}"),
                ]
            }
        };
        // An idle node would compact during the other system's turn, and slow that system down.
        if !matches!(self, Profile::Budget(_)) {
            flags.push("--auto-compact=no".to_owned());
        }
        Ok(flags)
    }
}
