//! The `# Backend` section of INFO.

use std::sync::atomic::Ordering::Relaxed;

use kvd_core::storage::{Call, Caps, Cost, Costs, Origin};

use super::throttling::throttling;
use crate::env::Watched as _;
use crate::node::core::Core;
use crate::node::upkeep::compaction::Compactor;

/// The lines of INFO's `# Backend`.
pub(in crate::node) fn backend_info(
    core: &Core,
    compactor: &Compactor,
    memory_budget: usize,
) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    let mut line = |name: &str, value: String| lines.push((name.to_owned(), value));
    let engine = core.machine.store().engine().clone();
    let caps = engine.caps();
    line("backend_name", engine.name().to_owned());
    line("backend_version", engine.version().to_owned());
    if let Some(origin) = engine.origin() {
        of_origin(&origin, &mut line);
    }
    line("backend_capabilities", caps.names().join(","));
    line("backend_views", caps.contains(Caps::VIEW).to_string());
    let applied = core.machine.progress().current().index;
    let durable = core.machine.durable().map_or(0, |mark| mark.index());
    line("backend_applied_index", applied.to_string());
    line("backend_durable_index", durable.to_string());
    // The two indexes are not read atomically.
    let behind = applied.saturating_sub(durable);
    line("backend_durable_behind", behind.to_string());
    if let Some(time) = core.machine.flusher().replay_time() {
        line("backend_replay_estimate_ms", time.as_millis().to_string());
    }
    if let Some(cold) = core.machine.cold_replay(core.disk.budget().engine) {
        line(
            "backend_cold_replay_estimate_ms",
            cold.estimate_ms.to_string(),
        );
    }
    line(
        "backend_uncached_read_usec",
        crate::env::uncached_read_time().as_micros().to_string(),
    );
    let throttling = throttling(&core.machine);
    let seconds = throttling.total_ms as f64 / 1e3;
    line(
        "backend_throttled_share",
        format!("{:.4}", throttling.share),
    );
    line("backend_throttled_seconds", format!("{seconds:.3}"));
    line(
        "backend_throttle_limit",
        throttling.limit.unwrap_or_default(),
    );
    line(
        "backend_throttle_remedy",
        throttling.remedy.unwrap_or_default(),
    );
    let checkpointing = u8::from(core.machine.flusher().is_checkpointing());
    line("backend_checkpointing", checkpointing.to_string());
    line("backend_memory_budget_bytes", memory_budget.to_string());
    let counters = core.machine.store().counters();
    line("backend_table_bytes", counters.memory.to_string());
    let waiting = counters.unflushed;
    line("backend_waiting_bytes", waiting.bytes.to_string());
    line("backend_waiting_changes", waiting.changes.to_string());
    line("backend_waiting_layers", waiting.layers.to_string());
    line("backend_queued_writes", counters.queued_writes.to_string());
    let deltas = core.machine.store().delta_counts();
    line("backend_deltas", deltas.deltas.to_string());
    line("backend_delta_changes", deltas.changes.to_string());
    line("backend_delta_bytes", deltas.bytes.to_string());
    let disk = core.disk.budget();
    for (name, value) in [
        ("backend_disk_bytes", disk.engine),
        ("backend_live_bytes", compactor.live_bytes.load(Relaxed)),
        (
            "backend_deleted_collections_pending",
            core.machine.garbage_backlog(),
        ),
        ("backend_disk_reserve_bytes", disk.reserve),
        (
            "backend_disk_available_bytes",
            disk.available(0).saturating_sub(disk.floor),
        ),
        ("backend_compacting", compactor.running.load(Relaxed).into()),
        ("backend_compactions", compactor.completed.load(Relaxed)),
    ] {
        line(name, value.to_string());
    }
    let kept = core.machine.store().kept_bytes();
    line("backend_kept_bytes", kept.to_string());
    let cache = core.machine.store().cache_counts();
    line("backend_read_cache_bytes", cache.bytes.to_string());
    line("backend_read_cache_hits", cache.hits.to_string());
    line("backend_read_cache_misses", cache.misses.to_string());
    if let Some(costs) = engine.costs() {
        of_costs(costs, &mut line);
    }
    // An engine may read its files for these.
    if core.vitals.hang().is_none() {
        for (name, value) in core.machine.flusher().engine_properties() {
            line(&name.replace(['.', '-'], "_"), value);
        }
    }
    lines
}

fn of_origin(origin: &Origin, line: &mut dyn FnMut(&str, String)) {
    line("backend_interface", origin.interface.to_string());
    line("backend_plugin_api", origin.plugin_api.clone());
    let build = if origin.debug { "debug" } else { "release" };
    line("backend_build", build.to_owned());
    line("backend_file", origin.file.clone());
    for (name, value) in &origin.options {
        line(&format!("backend_option_{name}"), value.clone());
    }
}

fn of_costs(costs: &Costs, line: &mut dyn FnMut(&str, String)) {
    for call in Call::ALL {
        let Cost { calls, us, us_max } = costs.of(call);
        let each = us / calls.max(1) as f64;
        let text = format!(
            "calls={calls},usec={us:.0},usec_per_call={each:.3},max_usec={us_max:.3},timed=1/{}",
            call.per_sample()
        );
        line(&format!("backend_call_{}", call.name()), text);
    }
    let waits = costs.read_waits();
    line("backend_slow_reads", u8::from(waits.is_slow()).to_string());
    line(
        "backend_read_wait_usec",
        waits.usual().as_micros().to_string(),
    );
    line(
        "backend_read_wait_seconds",
        format!("{:.3}", waits.total().as_secs_f64()),
    );
    line("backend_changes_written", costs.changes().to_string());
}
