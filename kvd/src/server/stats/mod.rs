//! Reports executed commands to the metrics, the slow log and MONITOR clients.

mod slow_log;

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::command::{self, Flags};
use tokio::sync::broadcast;

use self::slow_log::{SlowLog, Spikes};
use super::host::Host;
use super::request::Request;
use super::session::Session;
use crate::env::Clock;
use crate::metrics::Metrics;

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
    /// Records requests that each took `took`, with whether they have failed.
    pub(crate) fn count<'r>(
        &self,
        session: &Session,
        requests: impl Iterator<Item = (&'r Request, bool)> + Clone,
        took: Duration,
    ) {
        let mut rest = requests.clone().peekable();
        while let Some((first, has_failed)) = rest.next() {
            let mut calls = 1;
            let mut failures = usize::from(has_failed);
            while let Some((_, has_failed)) =
                rest.next_if(|(next, _)| std::ptr::eq(next.spec, first.spec))
            {
                calls += 1;
                failures += usize::from(has_failed);
            }
            self.metrics.ran(first.spec, calls, failures, took);
        }
        self.record_slow(session, requests.map(|(request, _)| request), took);
    }

    pub(crate) fn count_one(
        &self,
        session: &Session,
        request: &Request,
        has_failed: bool,
        took: Duration,
    ) {
        self.count(session, std::iter::once((request, has_failed)), took);
    }

    /// Adds requests to the slow log and the latency history if `took` reaches their thresholds.
    fn record_slow<'r>(
        &self,
        session: &Session,
        requests: impl Iterator<Item = &'r Request>,
        took: Duration,
    ) {
        let settings = session.settings();
        let slow = settings
            .slowlog_log_slower_than
            .is_some_and(|limit| took >= limit);
        let spike = !settings.latency_monitor_threshold.is_zero()
            && took >= settings.latency_monitor_threshold;
        if !slow && !spike {
            return;
        }
        let at_s = self.clock.wall_ms() / 1000;
        let name = session.entry.info().name.clone();
        for request in requests {
            if spike {
                let event = match request.spec.has(Flags::FAST) {
                    true => "fast-command",
                    false => "command",
                };
                self.spikes.note(event, at_s, took);
            }
            if slow && !request.spec.has(Flags::SKIP_SLOWLOG) {
                self.slow_log.note(
                    settings.slowlog_max_len,
                    at_s,
                    took,
                    &request.args.slices(),
                    &session.entry.addr,
                    &name,
                );
            }
        }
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
