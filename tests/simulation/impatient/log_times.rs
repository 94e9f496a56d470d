//! When commands were appended and committed, as the members' disks saw it.

use std::collections::BTreeMap;

use kvd::raft::{LogId, entry};
use openraft::EntryPayload;
use tokio::time::Instant;

use super::round::VOTERS;
use crate::disk::TracedAppend;

pub(super) struct LoggedCommand {
    args: Vec<Vec<u8>>,
    /// When the leader wrote its entry.
    pub(super) appended_at: Instant,
    /// When a majority had synced its entry. No member can know of the commit sooner.
    pub(super) committed_at: Option<Instant>,
}

/// In the order of their entries, including those that were truncated.
pub(super) struct LogTimes(Vec<LoggedCommand>);

impl LogTimes {
    pub(super) fn of(mut appends: Vec<TracedAppend>) -> Self {
        appends.sort_by_key(|append| append.written_at);
        let mut entries = BTreeMap::<LogId, Vec<TracedAppend>>::new();
        for append in appends {
            entries.entry(append.id).or_default().push(append);
        }
        let mut logged = Vec::new();
        for copies in entries.values() {
            let EntryPayload::Normal(proposal) = copies[0].body.payload().unwrap() else {
                continue;
            };
            let mut syncs: Vec<Instant> = copies.iter().filter_map(|copy| copy.synced_at).collect();
            syncs.sort();
            let (_, batches) = entry::decode(proposal.bytes.clone()).unwrap();
            for batch in batches {
                let mut commands = batch.commands();
                let mut args = Vec::new();
                while commands.next_into(&mut args).unwrap() {
                    logged.push(LoggedCommand {
                        args: args.iter().map(|arg| arg.to_vec()).collect(),
                        appended_at: copies[0].written_at,
                        committed_at: syncs.get(VOTERS / 2).copied(),
                    });
                }
            }
        }
        LogTimes(logged)
    }

    /// The commands on `key` whose name ends with `verb`, also inside ONCE.
    pub(super) fn commands(&self, verb: &str, key: &str) -> Vec<&LoggedCommand> {
        let is_verb = |arg: &Vec<u8>| arg.to_ascii_uppercase().ends_with(verb.as_bytes());
        self.0
            .iter()
            .filter(|command| command.args.iter().any(|arg| arg == key.as_bytes()))
            .filter(|command| command.args.iter().any(is_verb))
            .collect()
    }
}
