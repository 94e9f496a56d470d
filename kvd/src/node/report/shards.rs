//! The `# Shards` section of INFO.

use std::sync::atomic::Ordering::Relaxed;

use crate::metrics::shards::ShardsStatus;
use crate::routing::Routing;

pub(in crate::node) fn shards_info(
    status: &ShardsStatus,
    routing: &Routing,
) -> Vec<(String, String)> {
    let shards = &status.shards;
    let own_move = routing.table().and_then(|table| table.state.moving());
    let down = shards.iter().filter(|shard| status.is_down(shard));
    let lost: usize = shards.iter().map(|shard| shard.lost_count()).sum();
    let counters = &routing.counters;
    let numbers = [
        ("shard_count", shards.len() as u64),
        ("shards_down", down.count() as u64),
        ("shards_lost_slots", lost as u64),
        ("shard_fenced", status.fenced.is_some().into()),
        ("shard_move_id", own_move.map_or(0, |it| it.2.number)),
        ("shard_moves", counters.moves.load(Relaxed)),
        ("shard_moves_aborted", counters.aborted_moves.load(Relaxed)),
        ("shard_moved_slots", counters.moved_slots.load(Relaxed)),
        ("shard_moved_keys", counters.moved_keys.load(Relaxed)),
        ("shard_moved_bytes", counters.moved_bytes.load(Relaxed)),
        ("shard_held_batches", counters.holds.load(Relaxed)),
    ];
    let mut fields = vec![("shard_name".to_owned(), status.own.clone())];
    fields.extend(numbers.map(|(name, number)| (name.to_owned(), number.to_string())));
    for shard in shards {
        let moving = shard.moving.as_ref().filter(|_| shard.reachable);
        let mut text = format!(
            "up={},slots={},lost_slots={},moving_slots={},members={},members_down={}",
            u8::from(status.state_of(shard) == "up"),
            shard.slot_count(),
            shard.lost_count(),
            moving.map_or(0, |it| it.slot_count()),
            shard.members.len(),
            shard.members.iter().filter(|member| member.down).count(),
        );
        text.extend(shard.keys.map(|keys| format!(",keys={keys}")));
        fields.push((format!("shardstat_{}", shard.name), text));
    }
    for (n, it) in status.moves().into_iter().enumerate() {
        let ([first, last], phase) = (it.slots, &it.phase);
        let (from, to) = (&it.from, &it.to);
        let text = format!("from={from},to={to},first={first},last={last},phase={phase}");
        fields.push((format!("shard_move{n}"), text));
    }
    fields
}
