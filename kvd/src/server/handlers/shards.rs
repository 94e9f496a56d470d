//! CLUSTER SETSLOT, with which `redis-cli --cluster` moves slots.

use kvd_core::command::session::shard::{MoveRequest, Request, SetSlot};
use kvd_core::keyspace::SlotRange;
use kvd_core::resp::Reply;
use kvd_core::shards::{Shard, ShardState};

use crate::routing::Routing;
use crate::server::cluster::node_name;
use crate::server::host::{Admin, Host};

pub(super) async fn set_slot(
    host: &dyn Host,
    routing: &Routing,
    slot: u16,
    form: SetSlot,
) -> Reply {
    let mut checked = check_set_slot(routing, slot, &form);
    if checked.is_err() {
        // The map may not have the last move or the newest shard yet.
        match host.administer(Admin::Shard(Request::Sync)).await {
            error @ Reply::Error(_) => return error,
            _ => checked = check_set_slot(routing, slot, &form),
        }
    }
    let request = match checked {
        Ok(Some(to)) => MoveRequest {
            range: SlotRange::new(slot, slot).expect("the slot was checked"),
            to,
            bytes_max: None,
            is_forced: true,
            may_drop_login: false,
            token: None,
            is_check: false,
        },
        Ok(None) => return Reply::Ok,
        Err(text) => return Reply::error(text),
    };
    match host.administer(Admin::Shard(Request::Move(request))).await {
        error @ Reply::Error(_) => error,
        _ => Reply::Ok,
    }
}

/// The shard to move the slot to, if any.
fn check_set_slot(routing: &Routing, slot: u16, form: &SetSlot) -> Result<Option<String>, String> {
    let table = routing.shared();
    let table = table.ok_or("ERR this cluster has no other shard; see 'kvd shard add'")?;
    let state = &table.state;
    let is_own = state.ownership.owned.contains(slot);
    match form {
        SetSlot::Stable => Ok(None),
        SetSlot::Importing(_) if is_own => {
            Err(format!("ERR I'm already the owner of hash slot {slot}"))
        }
        SetSlot::Importing(node) => shard_of(state, node).map(|_| None),
        SetSlot::Migrating(_) if !is_own => {
            Err(format!("ERR I'm not the owner of hash slot {slot}"))
        }
        SetSlot::Migrating(node) => shard_of(state, node).map(|it| Some(it.name.clone())),
        SetSlot::Node(node) if shard_of(state, node)?.id == state.map.run_at(slot).owner => {
            Ok(None)
        }
        SetSlot::Node(_) => Err(format!(
            "ERR hash slot {slot} belongs to another shard; move it with 'kvd shard move'"
        )),
    }
}

fn shard_of<'s>(state: &'s ShardState, node: &str) -> Result<&'s Shard, String> {
    let has_node = |shard: &&Shard| {
        shard
            .members
            .iter()
            .any(|it| node_name(shard.cluster, it.id) == node)
    };
    (state.map.live().find(has_node)).ok_or_else(|| format!("ERR I don't know about node {node}"))
}
