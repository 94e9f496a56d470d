//! Reports executed commands to the metrics, the slow log, CLIENT LIST and MONITOR clients.

use std::time::Duration;

use kvd_core::command::{self, Flags};
use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::transaction::Transaction;
use super::{Connection, Session};
use crate::server::request::Request;

impl Connection {
    /// Updates CLIENT LIST for a command that may take long.
    pub(super) fn report_running(&self, request: &Request) {
        self.socket.report_buffers();
        let mut info = self.session.entry.info();
        (info.command, info.command_bytes) = (request.spec.name, request.bytes());
        info.last = Instant::now();
    }
}

impl Session {
    /// Records requests that executed together, each with an equal share of the time.
    pub(super) fn count(&self, requests: &[Request], replies: &[Reply], started: Instant) {
        let failed = |n: usize| replies.get(n).is_some_and(Reply::is_error);
        self.count_if(requests, failed, started);
    }

    /// Like [`Self::count`]; `failed` reports by index which requests failed.
    pub(super) fn count_if(
        &self,
        requests: &[Request],
        failed: impl Fn(usize) -> bool,
        started: Instant,
    ) {
        let each = started.elapsed() / requests.len().max(1) as u32;
        let mut counted = 0;
        for same in requests.chunk_by(|a, b| std::ptr::eq(a.spec, b.spec)) {
            let end = counted + same.len();
            let failures = (counted..end).filter(|n| failed(*n)).count();
            let metrics = &self.shared.metrics;
            metrics.ran(same[0].spec, same.len(), failures, each);
            counted = end;
        }
        self.record_slow(requests, each);
    }

    /// Adds requests to the slow log and the latency history if `took` reaches their thresholds.
    pub(super) fn record_slow(&self, requests: &[Request], took: Duration) {
        let settings = &self.settings;
        let slow = settings
            .slowlog_log_slower_than
            .is_some_and(|limit| took >= limit);
        let spike = !settings.latency_monitor_threshold.is_zero()
            && took >= settings.latency_monitor_threshold;
        if !slow && !spike {
            return;
        }
        let at_s = self.shared.env.clock.wall_ms() / 1000;
        let name = {
            let info = self.entry.info();
            info.name.clone()
        };
        for request in requests {
            if spike {
                let event = match request.spec.has(Flags::FAST) {
                    true => "fast-command",
                    false => "command",
                };
                self.shared.spikes.note(event, at_s, took);
            }
            if slow && !request.spec.has(Flags::SKIP_SLOWLOG) {
                self.shared.slow_log.note(
                    settings.slowlog_max_len,
                    at_s,
                    took,
                    &request.args.slices(),
                    &self.entry.addr,
                    &name,
                );
            }
        }
    }

    /// Updates CLIENT LIST after a command that may have changed the connection's state.
    pub(super) fn report_state(&self, command: &'static str) {
        let mut info = self.entry.info();
        info.command = command;
        info.queued = self.transaction.as_ref().map(Transaction::size);
        info.watched = self.watched.len();
        info.monitor = self.monitor.is_some();
    }

    /// Shows a request to MONITOR clients, unless it is administrative or may hold a password.
    pub(super) fn feed_monitors(&self, request: &Request) {
        let (monitors, spec) = (self.shared.host.audience().monitors(), request.spec);
        if monitors.any() && !spec.has(Flags::ADMIN) && !spec.has(Flags::CREDENTIALS) {
            let at_us = self.shared.env.clock.wall_us();
            let args = request.args.slices();
            let db = command::selected(spec, &args).unwrap_or(request.db);
            monitors.show(
                at_us,
                db,
                &self.entry.origin(),
                &command::replicated::acl::redacted(&args),
            );
        }
    }
}
