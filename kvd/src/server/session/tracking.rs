//! CLIENT TRACKING: a connection's options for client-side caching.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use derive_new::new;
use kvd_core::command::session::effect::{self, TrackingOptions};
use kvd_core::command::{Flags, Spec};
use kvd_core::level::DATA_TYPES_LEVEL;
use kvd_core::resp::{Reply, refusal};

use crate::env::Env;
use crate::push::{Inbox, Probe, Reader, ScriptReads, Tracking};
use crate::server::clients::{ClientEntry, Clients, TrackingInfo};
use crate::server::host::{Condition, Host};
use crate::server::request::Request;

/// The most prefixes per client, because a changed key is looked up once per prefix length.
const PREFIXES_MAX: usize = 1024;

/// The limit on their total length.
const PREFIX_BYTES_MAX: usize = 1 << 20;

/// The tracking options of one client.
#[derive(Default)]
struct TrackingState {
    /// The client id and inbox of the REDIRECT target.
    instead: Option<(u64, Weak<Inbox>)>,
    broadcast: bool,
    prefixes: Vec<Bytes>,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    author: Option<u64>,
    /// CLIENT CACHING applies to the next command.
    caching_flag: bool,
    /// `None` if the pending batch has no script whose reads are tracked.
    scripts: Option<BatchedScripts>,
}

#[derive(Default)]
struct BatchedScripts {
    declared: Vec<Bytes>,
    reads: ScriptReads,
}

impl BatchedScripts {
    fn add(&mut self, request: &Request) {
        let args = request.args.slices();
        let keys = request.spec.keys_of(&args).map(Bytes::copy_from_slice);
        self.declared.extend(keys);
    }
}

fn is_script(request: &Request) -> bool {
    request.spec.has(Flags::INTERPRETED)
}

impl TrackingState {
    /// The number that CLIENT GETREDIR answers.
    fn redirection(&self) -> i64 {
        self.instead
            .as_ref()
            .map_or(0, |(client, _)| *client as i64)
    }

    /// Whether the keys of the current command are tracked.
    fn tracks_reads(&self) -> bool {
        !self.broadcast
            && (!self.opt_in || self.caching_flag)
            && (!self.opt_out || !self.caching_flag)
    }

    /// Checks the options against each other and against the current ones.
    fn check(before: Option<&TrackingState>, options: &TrackingOptions) -> Result<(), Reply> {
        let refuse = |text: &'static str| Err(Reply::error(text));
        if !options.broadcast && !options.prefixes.is_empty() {
            return refuse("ERR PREFIX option requires BCAST mode to be enabled");
        }
        if before.is_some_and(|before| before.broadcast != options.broadcast) {
            return refuse(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
            );
        }
        if options.broadcast && (options.opt_in || options.opt_out) {
            return refuse("ERR OPTIN and OPTOUT are not compatible with BCAST");
        }
        if options.opt_in && options.opt_out {
            return refuse("ERR You can't specify both OPTIN mode and OPTOUT mode");
        }
        let switches = |before: &TrackingState| {
            options.opt_in && before.opt_out || options.opt_out && before.opt_in
        };
        if before.is_some_and(switches) {
            return refuse(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
            );
        }
        let old = before.map_or(&[][..], |before| &before.prefixes);
        let all = old.iter().chain(&options.prefixes);
        if all.clone().count() > PREFIXES_MAX
            || all.map(Bytes::len).sum::<usize>() > PREFIX_BYTES_MAX
        {
            return refuse("ERR too many prefixes");
        }
        for (n, prefix) in options.prefixes.iter().enumerate() {
            let overlaps = |other: &&Bytes| {
                let shared = prefix.len().min(other.len());
                prefix[..shared] == other[..shared]
            };
            let found = { old.iter().find(overlaps) }.map(|other| ("an existing", other));
            let others = &options.prefixes[n + 1..];
            let found = found.or_else(|| {
                let other = others.iter().find(overlaps);
                other.map(|other| ("another provided", other))
            });
            if let Some((whose, other)) = found {
                return refusal(format!(
                    "ERR Prefix '{}' overlaps with {whose} prefix '{}'. Prefixes for a single client \
                     must not overlap.",
                    shown(prefix),
                    shown(other),
                ));
            }
        }
        Ok(())
    }
}

fn shown(prefix: &Bytes) -> String {
    String::from_utf8_lossy(prefix).replace(['\r', '\n'], " ")
}

/// Registers the keys that one client reads, while it has tracking on.
#[derive(new)]
pub(crate) struct Tracker {
    host: Arc<dyn Host>,
    entry: Arc<ClientEntry>,
    #[new(default)]
    state: Option<Box<TrackingState>>,
}

impl Tracker {
    pub(crate) fn is_on(&self) -> bool {
        self.state.is_some()
    }

    pub(crate) async fn handle(
        &mut self,
        clients: &Clients,
        env: &Env,
        what: effect::Caching,
    ) -> Reply {
        match what {
            effect::Caching::Begin(options) => self.track(clients, env, options).await,
            effect::Caching::End => {
                self.untrack();
                Reply::Ok
            }
            effect::Caching::Next(wanted) => self.set_caching_flag(wanted),
            effect::Caching::Redirection => self.redirection(),
            effect::Caching::Info => self.tracking_info(),
        }
    }

    /// CLIENT TRACKING ON.
    async fn track(&mut self, clients: &Clients, env: &Env, mut options: TrackingOptions) -> Reply {
        // Below this level NOLOOP has no effect, since the log cannot name an author.
        let names_author = options.no_loop
            && self
                .host
                .ensure(Condition::Level("client|tracking", DATA_TYPES_LEVEL))
                .await
                .is_ok();
        let mut instead = None;
        if let Some(client) = options.redirect {
            let clients = clients.all();
            let found = u64::try_from(client).ok();
            let found = found.and_then(|client| Some((client, clients.get(&client)?)));
            let Some((client, entry)) = found else {
                return Reply::error("ERR The client ID you want redirect to does not exist");
            };
            instead = Some((client, Arc::downgrade(&entry.inbox)));
        }
        let before = self.state.take();
        if let Err(reply) = TrackingState::check(before.as_deref(), &options) {
            self.state = before;
            return reply;
        }
        if options.broadcast && options.prefixes.is_empty() {
            options.prefixes.push(Bytes::new());
        }
        let mut prefixes = before.map_or_else(Vec::new, |before| before.prefixes);
        for prefix in options.prefixes {
            if !prefixes.contains(&prefix) {
                prefixes.push(prefix);
            }
        }
        prefixes.sort_unstable();
        let tracking = TrackingState {
            instead,
            broadcast: options.broadcast,
            prefixes,
            opt_in: options.opt_in,
            opt_out: options.opt_out,
            no_loop: options.no_loop,
            author: names_author.then(|| env.random.next()),
            caching_flag: false,
            scripts: None,
        };
        let reader = Reader {
            inbox: self.entry.inbox.clone(),
            instead: tracking.instead.clone(),
            prefixes: tracking.prefixes.clone(),
        };
        self.host
            .audience()
            .tracking
            .begin_as(self.entry.id, reader, tracking.author);
        self.state = Some(Box::new(tracking));
        self.update_tracking_info();
        Reply::Ok
    }

    /// See [`Group::author`](crate::raft::entry::Group::author).
    pub(crate) fn author(&self) -> Option<u64> {
        self.state
            .as_ref()?
            .author
            .or(self.has_tracked_scripts().then_some(0))
    }

    /// CLIENT TRACKING OFF.
    pub(crate) fn untrack(&mut self) {
        if self.state.take().is_some() {
            self.host.audience().tracking.end(self.entry.id);
            self.update_tracking_info();
        }
    }

    fn update_tracking_info(&self) {
        let mut info = self.entry.info();
        info.tracking = self.state.as_ref().map(|tracking| TrackingInfo {
            redirection: tracking.redirection(),
            broadcast: tracking.broadcast,
        });
    }

    /// CLIENT CACHING.
    pub(crate) fn set_caching_flag(&mut self, wanted: Option<bool>) -> Reply {
        let Some(tracking) = &mut self.state else {
            return Reply::error(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with \
                 OPTIN or OPTOUT mode enabled",
            );
        };
        match wanted {
            Some(true) if !tracking.opt_in => Reply::error(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ),
            Some(false) if !tracking.opt_out => Reply::error(
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            ),
            Some(_) => {
                tracking.caching_flag = true;
                Reply::Ok
            }
            None => Reply::error("ERR syntax error"),
        }
    }

    pub(super) fn reset_caching_flag(&mut self, spec: Option<&Spec>) {
        if let Some(tracking) = &mut self.state
            && !spec.is_some_and(|spec| spec.inherits(Flags::CLIENT_CONTROL))
        {
            tracking.caching_flag = false;
        }
    }

    /// Whether the keys of the current command are tracked.
    #[inline]
    pub(crate) fn tracks_reads(&self) -> bool {
        self.state
            .as_ref()
            .is_some_and(|state| state.tracks_reads())
    }

    fn track_keys(&self, request: &Request) {
        let args = request.args.slices();
        let table = &self.host.audience().tracking;
        table.note(self.entry.id, request.spec.keys_of(&args));
    }

    /// Registers the keys of the tracked reads that are about to execute. Those of a script wait for
    /// [`Self::settle_scripts`].
    #[inline]
    pub(crate) fn track_all<'r>(&mut self, requests: impl Iterator<Item = &'r Request>) {
        for request in requests.filter(|request| request.is_tracked) {
            match &mut self.state {
                Some(tracking) if is_script(request) => {
                    tracking.scripts.get_or_insert_default().add(request)
                }
                Some(_) if request.spec.is_read() => self.track_keys(request),
                _ => {}
            }
        }
    }

    pub(crate) fn has_tracked_scripts(&self) -> bool {
        (self.state.as_ref()).is_some_and(|tracking| tracking.scripts.is_some())
    }

    /// `None` if no tracked script is about to execute.
    pub(crate) fn probe_scripts<'t>(&self, table: &'t Tracking) -> Option<Probe<'t>> {
        let tracking = self
            .state
            .as_ref()
            .filter(|state| state.scripts.is_some())?;
        Some(Probe::of_scripts(table, self.entry.id, tracking.author))
    }

    pub(crate) fn note_script_reads(&mut self, reads: &ScriptReads) {
        if let Some(scripts) = self.state.as_mut().and_then(|it| it.scripts.as_mut()) {
            scripts.reads.merge(reads);
        }
    }

    /// Tracks the keys that the batch's scripts have read.
    pub(crate) fn settle_scripts(&mut self, probe: Option<Probe<'_>>) {
        let Some(probe) = probe else { return };
        let scripts = self.state.as_mut().and_then(|it| it.scripts.take());
        let BatchedScripts {
            declared,
            mut reads,
        } = scripts.unwrap_or_default();
        if reads.has_overflowed {
            return probe.give_up();
        }
        if reads.has_declared {
            reads.keys.extend(declared);
        }
        probe.adopt(reads.keys);
    }

    /// Starts tracking the keys of a transaction that changes the tracking; `None` for any other.
    ///
    /// Keys must be registered before they are read, but a queued CLIENT TRACKING or CACHING takes
    /// effect only after the transaction has succeeded. A [`Probe`] covers the gap.
    pub(crate) fn probe_transaction<'t, 'r>(
        &mut self,
        table: &'t Tracking,
        requests: impl Iterator<Item = &'r Request> + Clone,
    ) -> Option<Probe<'t>> {
        if !requests
            .clone()
            .any(|request| request.spec.has(Flags::TRACKING_CONTROL))
        {
            return None;
        }
        if let Some(tracking) = self.state.as_mut().filter(|it| !it.broadcast) {
            for script in requests.clone().filter(|request| is_script(request)) {
                tracking.scripts.get_or_insert_default().add(script);
            }
        }
        let keys = requests.flat_map(|Request { spec, args, .. }| {
            let positions = spec.all_key_positions(&args.slices());
            positions.map(|position| Bytes::copy_from_slice(&args[position]))
        });
        Some(Probe::of_keys(table, self.entry.id, keys.collect()))
    }

    /// Registers the keys of a request that has run under the probe of [`Self::probe_transaction`]. A
    /// script counts as a read of its declared keys, since tracking may have been off while it ran.
    pub(crate) fn track_probed(&self, request: &Request) {
        if self.tracks_reads() && (request.spec.is_read() || is_script(request)) {
            self.track_keys(request);
        }
    }

    /// CLIENT GETREDIR.
    fn redirection(&self) -> Reply {
        let redirection = self.state.as_ref().map(|tracking| tracking.redirection());
        Reply::Int(redirection.unwrap_or(-1))
    }

    /// CLIENT TRACKINGINFO.
    fn tracking_info(&self) -> Reply {
        let mut flags = Vec::new();
        let mut prefixes = Vec::new();
        match &self.state {
            None => flags.push("off"),
            Some(tracking) => {
                let instead = tracking.instead.as_ref();
                let is_broken = instead.is_some_and(|(_, inbox)| inbox.strong_count() == 0);
                let all = [
                    (true, "on"),
                    (tracking.broadcast, "bcast"),
                    (tracking.opt_in, "optin"),
                    (tracking.opt_in && tracking.caching_flag, "caching-yes"),
                    (tracking.opt_out, "optout"),
                    (tracking.opt_out && tracking.caching_flag, "caching-no"),
                    (tracking.no_loop, "noloop"),
                    (is_broken, "broken_redirect"),
                ];
                flags.extend(all.iter().filter(|(is, _)| *is).map(|(_, flag)| *flag));
                prefixes.extend(tracking.prefixes.iter().cloned().map(Reply::Bulk));
            }
        }
        Reply::fields([
            (
                "flags",
                Reply::Set(flags.into_iter().map(Reply::bulk).collect()),
            ),
            ("redirect", self.redirection()),
            ("prefixes", Reply::Array(prefixes)),
        ])
    }
}
