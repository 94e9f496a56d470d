//! CONFIG GET, SET and RESETSTAT, over the settings table and Redis's fixed parameters.

mod tls;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use kvd_core::command::session::effect::Config;
use kvd_core::keyspace::DATABASES;
use kvd_core::lock::Locked as _;
use kvd_core::resp::{Reply, glob, refusal};

use self::tls::TlsChanges;
use super::host::Host;
use super::settings::LiveSettings;
use crate::access::Access;
use crate::admission::Admission;
use crate::config::{
    CONFIRM_EVICTION, InertParameters, LogLevel, NO_EVICTION, Setting, Values, parse_bool,
};
use crate::env::{DescriptorBudget, Env};
use crate::metrics::Metrics;
use crate::node::CacheChange;
use crate::scripting::Scripts;
use crate::tls::{Credentials, Tls};

/// The setting that the engine applies, one `name=value` at a time. It may be repeated.
const BACKEND_OPTION: &str = "backend-opt";

/// The parameters that eviction depends on.
const EVICTION_PARAMETERS: [&str; 5] = [
    "maxmemory",
    "maxmemory-policy",
    "max-cache-bytes",
    "cache-prefixes",
    CONFIRM_EVICTION,
];

/// A CONFIG SET that has been checked against the present settings.
struct ConfigChange {
    values: Values,
    backend_options: Vec<String>,
    remarks: Vec<String>,
    /// The first TLS setting that it names.
    tls_name: Option<&'static str>,
    /// The parameters of eviction that it names.
    eviction_names: Vec<&'static str>,
    confirms_eviction: bool,
}

/// Changes the settings, and passes them on to the parts that do not read them themselves.
pub(crate) struct Configurator {
    host: Arc<dyn Host>,
    settings: Arc<LiveSettings>,
    scripts: Arc<Scripts>,
    access: Arc<Access>,
    admission: Arc<Admission>,
    set_log_level: fn(LogLevel),
    pub(super) tls: OnceLock<Arc<Tls>>,
    tls_changes: TlsChanges,
    changing: Mutex<()>,
    /// Held from the guard of eviction until the change, so that two changes cannot pass it together.
    changing_eviction: tokio::sync::Mutex<()>,
}

impl Configurator {
    pub(super) fn new(
        host: Arc<dyn Host>,
        settings: Arc<LiveSettings>,
        scripts: Arc<Scripts>,
        access: Arc<Access>,
        admission: Arc<Admission>,
        set_log_level: fn(LogLevel),
        env: &Env,
    ) -> Self {
        let configurator = Configurator {
            host,
            settings,
            scripts,
            access,
            admission,
            set_log_level,
            tls: OnceLock::new(),
            tls_changes: TlsChanges::new(env.workers.clone()),
            changing: Mutex::default(),
            changing_eviction: tokio::sync::Mutex::default(),
        };
        configurator.pass_on(&configurator.settings.get());
        configurator
    }

    fn pass_on(&self, settings: &Values) {
        let (scripts, audience) = (&self.scripts, self.host.audience());
        scripts.running.set_threshold(settings.busy_reply_threshold);
        scripts.report_at_most(settings.redis_version);
        audience.topics.tell_events(settings.notify_keyspace_events);
        audience.topics.set_output_limit(settings.subscriber_limit);
        let backlog = &audience.topics.backlog;
        backlog.set_limit(&settings.subscriber_limit);
        let tracking = &audience.tracking;
        tracking.limit_keys(settings.tracking_table_max_keys);
        self.access.log.set_limit(settings.acllog_max_len);
        self.access.set_requirepass(settings.requirepass.as_deref());
    }

    pub(crate) async fn handle(&self, metrics: &Metrics, config: Config) -> Reply {
        match config {
            Config::Get(patterns) => get(&self.settings.get(), &patterns),
            Config::Set(pairs) => self.config_set(&pairs).await.err().unwrap_or(Reply::Ok),
            Config::ResetStat => {
                let expired = self.host.status().expired;
                metrics.reset(expired);
                self.access.log.reset_totals();
                Reply::Ok
            }
            Config::Rewrite => Reply::error("ERR kvd never writes its configuration file"),
        }
    }

    async fn config_set(&self, pairs: &[(String, Bytes)]) -> Result<(), Reply> {
        let checked = self.check_change(pairs)?;
        let mut _one = None;
        if !checked.eviction_names.is_empty() {
            _one = Some(self.changing_eviction.lock().await);
            self.check_eviction(self.check_change(pairs)?).await?;
        }
        let Some(name) = checked.tls_name else {
            return self.apply_change(pairs, None);
        };
        // As in Redis, setting a file to its current name reloads it.
        let change = self.tls_changes.begin().await;
        let loaded = change.load(self.check_change(pairs)?.values).await;
        self.apply_change(pairs, loaded.map_err(|reason| set_failed(name, &reason))?)
    }

    /// Refuses a change that would evict much, or other keys than before, unless it is confirmed.
    async fn check_eviction(&self, change: ConfigChange) -> Result<(), Reply> {
        let before = self.settings.get();
        let Some(after) = change.values.cache_rule() else {
            return Ok(());
        };
        let names = change.eviction_names;
        let cache_change = CacheChange {
            makes_budget_the_limit: change.values.is_limited_by_budget()
                && !before.is_limited_by_budget()
                && !names.contains(&"maxmemory-policy"),
            before: before.cache_rule(),
            after,
            is_confirmed: change.confirms_eviction,
        };
        let checked = self.host.check_cache_change(cache_change).await;
        checked.map_err(|reason| set_failed(names[0], &reason))
    }

    fn check_change(&self, pairs: &[(String, Bytes)]) -> Result<ConfigChange, Reply> {
        let before = self.settings.get();
        let current = parameters(&before);
        // Redis checks all names before any value.
        let mut names = Vec::new();
        for (given, _) in pairs {
            let mut known = current.keys().copied().chain([CONFIRM_EVICTION]);
            let reported = known.find(|name| is_spelling(given.as_bytes(), name));
            let Some(name) = reported.or_else(|| InertParameters::directive_named(given)) else {
                return refusal(format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{given}'"
                ));
            };
            if name != BACKEND_OPTION && names.contains(&name) {
                return Err(set_failed(given, "duplicate parameter"));
            }
            if name == "requirepass" && self.access.stores_default_user() {
                return Err(set_failed(
                    given,
                    "the default user is replicated; change it with ACL SETUSER",
                ));
            }
            names.push(name);
        }
        let is_of_tls = |name: &&str| name.starts_with("tls-") && Setting::find(name).is_some();
        let tls_name = names.iter().copied().find(is_of_tls);
        let (mut values, mut options) = (Values::clone(&before), Vec::new());
        let mut remarks = Vec::new();
        let mut eviction_names = names.clone();
        eviction_names.retain(|name| EVICTION_PARAMETERS.contains(name));
        let mut confirms_eviction = false;
        for (name, (given, value)) in names.into_iter().zip(pairs) {
            let value = String::from_utf8_lossy(value);
            match Setting::find(name) {
                // Tools write back what CONFIG GET gave them.
                _ if name == BACKEND_OPTION && pairs.len() == 1 && current[name] == value => {}
                _ if name == BACKEND_OPTION => options.push(value.into_owned()),
                _ if name == CONFIRM_EVICTION => {
                    let invalid = || set_failed(given, "argument must be 'yes' or 'no'");
                    confirms_eviction = parse_bool(&value).ok_or_else(invalid)?;
                }
                // A start refuses the empty list, which an unset variable would give.
                _ if name == "cache-prefixes" && value.is_empty() => values.cache_prefixes.clear(),
                Some(_) if value.is_empty() && current[name].is_empty() => {}
                Some(setting) => setting
                    .change(&mut values, &value)
                    .map_err(|reason| set_failed(given, &reason))?,
                None if name == "databases" && current[name] == value => {}
                None => remarks.extend(
                    (values.inert.change(name, &value))
                        .map_err(|reason| set_failed(given, &reason))?,
                ),
            }
        }
        if values.maxclients != before.maxclients {
            self.check_clients_max(values.maxclients)
                .map_err(|reason| set_failed("maxclients", &reason))?;
        }
        Ok(ConfigChange {
            values,
            backend_options: options,
            remarks,
            tls_name,
            eviction_names,
            confirms_eviction,
        })
    }

    /// Checks a new `maxclients` against the limit on open files. The error is Redis's text.
    fn check_clients_max(&self, wanted: usize) -> Result<(), String> {
        let capacity = client_capacity(&*self.host, &self.settings.get());
        if wanted > capacity {
            return Err(format!(
                "The operating system is not able to handle the specified number of clients, try \
                 with {capacity}"
            ));
        }
        Ok(())
    }

    fn apply_change(
        &self,
        pairs: &[(String, Bytes)],
        credentials: Option<Credentials>,
    ) -> Result<(), Reply> {
        // Concurrent changes must not overwrite each other.
        let _one = self.changing.locked();
        let ConfigChange {
            mut values,
            backend_options,
            remarks,
            ..
        } = self.check_change(pairs)?;
        // Last, because an engine option cannot be rolled back.
        for option in backend_options {
            self.host
                .set_backend_option(&option)
                .map_err(|reason| set_failed(BACKEND_OPTION, &reason))?;
            values
                .backend_opt
                .retain(|old| option_name(old) != option_name(&option));
            values.backend_opt.push(option);
        }
        if let Some((tls, credentials)) = self.tls.get().zip(credentials) {
            tls.install(credentials);
        }
        if values.log_level != self.settings.get().log_level {
            (self.set_log_level)(values.log_level);
        }
        self.admission.set_budget(self.host.reconfigure(&values));
        self.pass_on(&values);
        self.settings.replace(values);
        for remark in remarks {
            tracing::warn!("CONFIG SET: {remark}");
        }
        Ok(())
    }
}

/// Reduces `maxclients` to what the limit on open files allows.
pub(super) fn fit_maxclients(host: &dyn Host, settings: &mut Values) {
    let capacity = client_capacity(host, settings);
    if settings.maxclients > capacity {
        tracing::warn!(
            requested = settings.maxclients,
            maxclients = capacity,
            "maxclients reduced to fit the limit on open files; raise it with `ulimit -n`"
        );
        settings.maxclients = capacity;
    }
}

/// The most clients that leave descriptors for the node and its HTTP listener.
fn client_capacity(host: &dyn Host, values: &Values) -> usize {
    let http = match values.http_addr {
        Some(_) => DescriptorBudget::current().http_connections(),
        None => 0,
    };
    host.client_capacity().saturating_sub(http).max(1)
}

fn get(settings: &Values, patterns: &[Bytes]) -> Reply {
    let matching = parameters(settings)
        .into_iter()
        .filter_map(|(name, value)| {
            // An exact name is echoed in the client's spelling.
            let exact = patterns
                .iter()
                .find(|pattern| is_spelling(pattern, name))
                .cloned();
            let matches = |pattern: &Bytes| glob::matches(pattern, name.as_bytes(), true);
            let name = exact.or_else(|| patterns.iter().any(matches).then(|| name.into()))?;
            Some((Reply::Bulk(name), Reply::bulk(value)))
        });
    Reply::Map(matching.collect())
}

/// Every setting, and Redis's parameters. The fixed ones say what kvd does, whatever was asked for.
fn parameters(settings: &Values) -> BTreeMap<&'static str, String> {
    let fixed = [
        // A write is on the disks of a majority before its reply.
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        ("databases", &DATABASES.to_string()),
        ("save", ""),
    ];
    // A tool that learns this name goes on to copy the file.
    let dump = &settings.redis_layout.dump;
    let dump = settings
        .writes_dump()
        .then(|| ("dbfilename", dump.display().to_string()));
    // Job libraries warn of a policy, which does nothing without a limit.
    let is_dormant = settings.cache_rule().is_none();
    let dormant = is_dormant.then(|| ("maxmemory-policy", NO_EVICTION.into()));
    Setting::all()
        .iter()
        .map(|setting| (setting.name.as_str(), setting.show(settings)))
        .chain(dump)
        .chain(dormant)
        .chain(settings.inert.all())
        .chain(fixed.map(|(name, value)| (name, value.to_owned())))
        .collect()
}

/// Whether `given` is `name` in any letter case, with its hyphens kept, left out or written as `_`.
fn is_spelling(mut given: &[u8], name: &str) -> bool {
    for letter in name.bytes() {
        match (letter, given) {
            (b'-', [b'-' | b'_', rest @ ..]) => given = rest,
            (b'-', _) => {}
            (_, [first, rest @ ..]) if first.eq_ignore_ascii_case(&letter) => given = rest,
            _ => return false,
        }
    }
    given.is_empty()
}

fn option_name(option: &str) -> String {
    let name = option.split('=').next().unwrap_or(option);
    name.trim().to_ascii_lowercase().replace('-', "_")
}

fn set_failed(name: &str, reason: &str) -> Reply {
    Reply::error(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
    ))
}
