//! Reports executed commands to the metrics, the slow log and MONITOR clients.

mod slow_log;

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::command::{self, Flags};
use kvd_core::resp::Reply;
use tokio::sync::broadcast;
use tokio::time::Instant;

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
    /// Records requests that executed together, each with an equal share of the time.
    pub(crate) fn count(
        &self,
        session: &Session,
        requests: &[Request],
        failed: impl Fn(usize) -> bool,
        started: Instant,
    ) {
        let each = started.elapsed() / requests.len().max(1) as u32;
        let mut counted = 0;
        for same in requests.chunk_by(|a, b| std::ptr::eq(a.spec, b.spec)) {
            let end = counted + same.len();
            let failures = (counted..end).filter(|n| failed(*n)).count();
            let metrics = &self.metrics;
            metrics.ran(same[0].spec, same.len(), failures, each);
            counted = end;
        }
        self.record_slow(session, requests, each);
    }

    /// Adds requests to the slow log and the latency history if `took` reaches their thresholds.
    pub(crate) fn record_slow(&self, session: &Session, requests: &[Request], took: Duration) {
        let settings = &session.settings;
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

/// Tells by its index whether a request has failed.
pub(super) fn failures(replies: &[Reply]) -> impl Fn(usize) -> bool {
    |n| replies.get(n).is_some_and(Reply::is_error)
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
