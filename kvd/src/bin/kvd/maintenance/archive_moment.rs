//! The last line of `kvd archive find` with shards: the time that undoes the first match.
//!
//! A time from another history would load old values, so none is printed if several have a match.

use kvd::archive::{Archive, Lineage, Point, Timeline};
use kvd::{archive, date, progress};

use crate::output::say;

/// The first command with an effect in a shard's timeline.
pub(super) struct FirstMatch<'a> {
    pub(super) timeline: &'a Timeline,
    pub(super) point: Point,
}

/// `lineage` is that of the cluster which the user has named.
pub(super) fn suggest_time(
    archive: &Archive,
    lineage: Option<&Lineage<'_>>,
    mut matches: Vec<FirstMatch<'_>>,
) -> Result<(), archive::Error> {
    // The shards from which it was rebuilt may have gone on without it.
    if let Some(lineage) = lineage {
        matches.retain(|found| {
            let own = lineage.at(Some(found.point.time_ms));
            own.is_ok_and(|own| own.timelines.contains(&found.timeline.id))
        });
    }
    let Some(first) = matches.iter().min_by_key(|found| found.point.time_ms) else {
        return Ok(());
    };
    if lineage.is_none() && !archive.is_plainly_one_history()? {
        let mut histories = archive.histories(progress::bytes)?;
        let has_others = histories.len() > 1;
        histories.retain(|history| matches.iter().any(|found| history.has(found.timeline)));
        if histories.len() > 1 {
            say!(
                "several histories have matches; for the moment of all shards, add --addr with your cluster's address, or one of:"
            );
            for history in &histories {
                say!("  {history}");
            }
            return Ok(());
        }
        if has_others && let [only] = &histories[..] {
            say!(
                "the archive has several histories, and the time below is right only if this one is yours (--addr checks that): {only}"
            );
        }
    }
    let time_ms = first.point.time_ms;
    if matches.len() > 1 && archive.has_other_branch(first.timeline, first.point.index) {
        say!(
            "the first match is after a fork; for the moment of all shards, add --addr with your cluster's address, or --timeline with one branch of each shard"
        );
        return Ok(());
    }
    let before = date::iso(time_ms.saturating_sub(1));
    say!("the moment of all shards before the first of these: --time {before}");
    Ok(())
}
