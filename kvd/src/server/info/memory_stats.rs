//! MEMORY STATS: those of Redis's fields that have a meaning in kvd.

use kvd_core::keyspace::View;
use kvd_core::resp::Reply;

use super::usage::Usage;
use crate::server::reads::local::read_locally;
use crate::server::shared::Shared;

/// As in INFO, allocated memory is the resident size.
pub(crate) async fn memory_stats(shared: &Shared) -> Reply {
    let keys = read_locally(&*shared.host, &shared.env, count_keys).await;
    let usage = Usage::now();
    let fields = [
        (
            "peak.allocated",
            Reply::Int(usage.resident_peak_bytes as i64),
        ),
        ("total.allocated", Reply::Int(usage.resident_bytes as i64)),
        ("clients.normal", Reply::Int(clients_bytes(shared) as i64)),
        ("lua.caches", Reply::Int(shared.scripts.heap_bytes() as i64)),
        ("keys.count", Reply::Int(keys.unwrap_or(0) as i64)),
        ("peak.percentage", Reply::Double(usage.percent_of_peak())),
    ];
    Reply::fields(fields)
}

/// The buffers and queues of all clients.
pub(super) fn clients_bytes(shared: &Shared) -> usize {
    let clients = shared.clients.all();
    clients.values().map(|entry| entry.memory_bytes()).sum()
}

fn count_keys(view: &View<'_>) -> Option<u64> {
    view.databases_in_use()
        .ok()?
        .map(|view| view.len().ok())
        .sum()
}
