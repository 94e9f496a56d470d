//! Reports executed commands to the metrics, the slow log and MONITOR clients.

mod slow_log;
mod took;

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::command::{self, Flags};
use tokio::sync::broadcast;

use self::slow_log::{SlowLog, Spikes};
pub(crate) use self::took::Took;
use super::host::Host;
use super::request::Request;
use super::session::Session;
use crate::env::Clock;
use crate::metrics::Metrics;
use crate::metrics::command_times::nanos;

#[derive(new)]
pub(crate) struct Stats {
    host: Arc<dyn Host>,
    clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<Metrics>,
    #[new(default)]
    pub(crate) slow_log: SlowLog,
    #[new(default)]
    pub(crate) spikes: Spikes,
}

impl Stats {
    /// Records requests that each had this `latency`, with whether they have failed. `execution_ns` has
    /// the own time of each.
    pub(crate) fn count<'r>(
        &self,
        session: &Session,
        requests: impl Iterator<Item = (&'r Request, bool)> + Clone,
        execution_ns: &[u64],
        latency: Duration,
    ) {
        let mut rest = requests.clone().peekable();
        let mut counted = 0;
        while let Some((first, has_failed)) = rest.next() {
            let mut calls = 1;
            let mut failures = usize::from(has_failed);
            while let Some((_, has_failed)) =
                rest.next_if(|(next, _)| std::ptr::eq(next.spec, first.spec))
            {
                calls += 1;
                failures += usize::from(has_failed);
            }
            let own = execution_ns[counted..counted + calls].iter();
            let sum_ns = own.copied().fold(0, u64::saturating_add);
            counted += calls;
            self.metrics
                .record_calls(first.spec, calls, failures, latency, sum_ns);
        }
        let settings = session.settings();
        let requests = requests.map(|(request, _)| request);
        let threshold = settings.latency_monitor_threshold;
        if !threshold.is_zero() && latency >= threshold {
            self.record_spikes(requests.clone(), latency);
        }
        if let Some(limit_ns) = settings.slowlog_log_slower_than.map(nanos)
            && execution_ns.iter().any(|time| *time >= limit_ns)
        {
            for (request, time) in requests.zip(execution_ns) {
                if *time >= limit_ns && !request.spec.has(Flags::SKIP_SLOWLOG) {
                    self.record_slow(session, request, Duration::from_nanos(*time));
                }
            }
        }
    }

    pub(crate) fn count_one(
        &self,
        session: &Session,
        request: &Request,
        has_failed: bool,
        took: Took,
    ) {
        let requests = std::iter::once((request, has_failed));
        self.count(session, requests, &[nanos(took.execution)], took.latency);
    }

    fn record_spikes<'r>(&self, requests: impl Iterator<Item = &'r Request>, latency: Duration) {
        let at_s = self.clock.wall_ms() / 1000;
        for request in requests {
            let event = if request.spec.has(Flags::FAST) {
                "fast-command"
            } else {
                "command"
            };
            self.spikes.note(event, at_s, latency);
        }
    }

    fn record_slow(&self, session: &Session, request: &Request, execution: Duration) {
        let name = session.entry.info().name.clone();
        self.slow_log.note(
            session.settings().slowlog_max_len,
            self.clock.wall_ms() / 1000,
            execution,
            &request.args.slices(),
            &session.entry.addr,
            &name,
        );
    }

    /// Shows a request to MONITOR clients, unless it is administrative or may hold a password.
    pub(crate) fn feed_monitors(&self, session: &Session, request: &Request) {
        let (monitors, spec) = (self.host.audience().monitors(), request.spec);
        if monitors.any() && !spec.has(Flags::ADMIN) && !spec.has(Flags::CREDENTIALS) {
            let at_us = self.clock.wall_us();
            let args = request.args.slices();
            let db = command::selected(spec, &args).unwrap_or(request.db);
            monitors.show(
                at_us,
                db,
                &session.entry.origin(),
                &command::replicated::acl::redacted(&args),
            );
        }
    }

    pub(crate) fn monitor(&self) -> Monitor {
        Monitor {
            lines: self.host.audience().monitors().subscribe(),
            host: self.host.clone(),
        }
    }
}

/// A MONITOR client's subscription.
pub(crate) struct Monitor {
    pub(crate) lines: broadcast::Receiver<String>,
    host: Arc<dyn Host>,
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.host.audience().monitors().left();
    }
}
