//! Looks up the names of all peers ahead of need.
//!
//! A node rarely dials the followers, of its own shard or another. It needs their addresses when a
//! leader dies, and the resolver may die with it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use crate::node::core::Core;
use crate::routing::Routing;

/// One name is looked up again at this interval, so many shards do not flood the resolver.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Looks up a new peer's name at once, and the others in rotation.
pub(in crate::node) async fn prefetch_names(core: Arc<Core>, routing: Arc<Routing>) {
    let (mut members, mut shards) = (core.raft_changes.subscribe(), routing.changes());
    let mut every = interval(REFRESH_INTERVAL);
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut known, mut next) = (BTreeSet::new(), 0);
    loop {
        let addrs = peer_addrs(&core, &routing);
        for addr in addrs.difference(&known) {
            core.env.net.prefetch(addr);
        }
        known = addrs;
        tokio::select! {
            biased;
            _ = every.tick() => {
                next = (next + 1) % known.len().max(1);
                if let Some(addr) = known.iter().nth(next) {
                    core.env.net.prefetch(addr);
                }
            }
            Ok(()) = members.changed() => {}
            Ok(()) = shards.changed() => {}
        }
    }
}

fn peer_addrs(core: &Core, routing: &Routing) -> BTreeSet<String> {
    let others = core.members().into_iter().filter(|(id, _)| *id != core.id);
    let mut addrs: BTreeSet<_> = others.map(|(_, member)| member.raft_addr).collect();
    if let Some(table) = routing.shared() {
        let members = table.state.others().flat_map(|shard| &shard.members);
        addrs.extend(members.map(|member| member.raft_addr.clone()));
    }
    addrs
}
