//! What reads ask of admission control to run on a worker.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd_core::command::Flags;
use tokio::time::timeout;

use crate::admission::limits::{LONG_READ_TIME, SHORT_READ_TIME, SLICE_TIME, WAKE_INTERVAL};
use crate::admission::{Admission, Grant, Pool, Refused, Ticket, WorkClass};
use crate::server::request::Request;

/// Scans of more keys in all are as long as KEYS.
pub(in crate::server) const SHORT_SCAN_KEYS_MAX: usize = 99_999;

/// The right to execute reads on a worker.
pub(crate) struct WorkerGrant {
    /// Belongs to the job, which goes on when its client has left.
    pub(super) running: Grant,
    /// Only a long read has a time slice.
    pub(super) slice: Option<Grant>,
}

impl WorkerGrant {
    pub(super) async fn take(
        admission: &Admission,
        ticket: &Ticket,
        requests: &[Request],
    ) -> Result<Self, Refused> {
        let mut slice = None;
        if ticket.class == WorkClass::Long && !requests.iter().any(needs_interpreter) {
            slice = Some(admission.slices.take(ticket, 1).await?);
        }
        let running = pool_for(admission, ticket.class, requests)
            .take(ticket, 1)
            .await?;
        Ok(WorkerGrant { running, slice })
    }
}

/// The costly commands whose last reads have taken long, as one bit for each hash of a name.
#[derive(Default)]
pub(super) struct LongCommands(AtomicU64);

impl LongCommands {
    /// The class in which these reads wait for a worker. Scans have their own limit.
    pub(super) fn class_of(&self, requests: &[Request]) -> WorkClass {
        let long = self.0.load(Relaxed);
        if long != 0 && long & bits_of(requests) != 0 && !requests.iter().any(Request::scans_keys) {
            return WorkClass::Long;
        }
        class_of(requests)
    }

    pub(super) fn record(&self, requests: &[Request], time: Duration) {
        if time >= LONG_READ_TIME && class_of(requests) == WorkClass::Short {
            self.0.fetch_or(bits_of(requests), Relaxed);
        } else if time < SHORT_READ_TIME && self.0.load(Relaxed) != 0 {
            self.0.fetch_and(!bits_of(requests), Relaxed);
        }
    }
}

fn bits_of(requests: &[Request]) -> u64 {
    let costly = requests.iter().filter(|request| request.is_costly_read());
    costly.fold(0, |bits, request| {
        bits | 1 << (crc32fast::hash(request.spec.name.as_bytes()) % u64::BITS)
    })
}

/// Queries and scripts are always long, because they may run for minutes on little data.
pub(super) fn class_of(requests: &[Request]) -> WorkClass {
    if requests
        .iter()
        .any(|request| request.spec.is_query() || needs_interpreter(request))
    {
        WorkClass::Long
    } else {
        WorkClass::Short
    }
}

/// Waits for a long read's `job`, and ends its slice in time. Under overload, a closed client's read is
/// cancelled as if it were still waiting.
pub(super) async fn spend_slice<T>(
    slice: Grant,
    ticket: &Ticket,
    job: impl Future<Output = T>,
) -> T {
    let pool = slice.pool().clone();
    let mut slice = Some(slice);
    let mut job = pin!(job);
    loop {
        let interval = if slice.is_some() {
            SLICE_TIME
        } else {
            WAKE_INTERVAL
        };
        if let Ok(result) = timeout(interval, job.as_mut()).await {
            return result;
        }
        ticket.watch_client();
        if ticket.is_closed() {
            pool.report_closed(ticket);
        }
        // While clients give up, more reads at once would make each of them too late.
        if slice.is_some() && !pool.has_impatient_clients() {
            slice = None;
        }
    }
}

fn needs_interpreter(request: &Request) -> bool {
    request.spec.has(Flags::INTERPRETED) && !request.spec.has(Flags::ALLOW_BUSY)
}

fn pool_for<'a>(admission: &'a Admission, class: WorkClass, requests: &[Request]) -> &'a Arc<Pool> {
    if requests.iter().any(needs_interpreter) {
        &admission.interpreters
    } else if class == WorkClass::Short && requests.iter().any(Request::scans_keys) {
        admission.scans.of(class_of_scan(requests))
    } else {
        admission.workers.of(class)
    }
}

/// Short if all requests are cheap, apart from scans of few keys.
fn class_of_scan(requests: &[Request]) -> WorkClass {
    let keys = requests
        .iter()
        .filter(|request| request.is_costly_read())
        .map(|request| request.scan_count().unwrap_or(usize::MAX))
        .fold(0, usize::saturating_add);
    if keys <= SHORT_SCAN_KEYS_MAX {
        WorkClass::Short
    } else {
        WorkClass::Long
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;
    use kvd_core::command;
    use kvd_core::keyspace::Db;

    use super::*;
    use crate::server::request::Args;

    #[tokio::test(start_paused = true)]
    async fn only_a_long_scan_waits_for_other_long_ones() {
        let admission = Admission::new(usize::MAX);
        let request = |line: &str| {
            let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            Request {
                spec: command::lookup(&args).unwrap(),
                args: Args::copied(&args),
                db: Db::FIRST,
                level: 0,
                grant: None,
                is_tracked: false,
                is_attempt: false,
                is_met_by_commit: false,
            }
        };
        let grant = |lines: &str| {
            let requests: Vec<_> = lines.split("; ").map(request).collect();
            WorkerGrant::take(
                &admission,
                &Ticket::new(class_of(&requests), 0, None),
                &requests,
            )
            .now_or_never()
        };
        let _running = [(); 2].map(|()| grant("KEYS *").unwrap());
        for long in [
            "KEYS *",
            "SCAN 0 COUNT 100000",
            "SCAN 0; SUNION a b",
            "SCAN 0 COUNT 60000; SCAN 0 COUNT 60000",
        ] {
            assert!(grant(long).is_none(), "{long}");
        }
        for short in [
            "SCAN 0",
            "SCAN 0; SCAN 7",
            "GET a; SCAN 0 COUNT 10",
            "RANDOMKEY; RANDOMKEY",
        ] {
            assert!(grant(short).is_some(), "{short}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_waits_for_a_slow_one_but_only_for_its_slice() {
        let slices = Pool::new(1);
        let ticket = Ticket::new(WorkClass::Long, 0, None);
        let slow = spend_slice(slices.try_take(1).unwrap(), &ticket, pending::<()>());
        tokio::select! {
            () = slow => unreachable!(),
            next = slices.take(&ticket, 1) => assert!(next.is_ok()),
        }
        assert_eq!(ticket.arrived.elapsed(), SLICE_TIME);
    }
}
