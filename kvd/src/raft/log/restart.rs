//! Startup checks that the log and the state are consistent. openraft accepts some inconsistencies
//! silently and panics on others.

use std::path::Path;

use super::check::{End, check_last_file};
use super::journal::JournalState;
use super::store::CHUNKS;
use crate::raft::types::{LogId, Vote};

/// The persistent state that a node finds at startup.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestartState {
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last entry that was purged from the log.
    pub purged: Option<LogId>,
    /// The last entry of the log, or the last one that was purged.
    pub last: Option<LogId>,
    /// The last entry known to be committed.
    pub committed: Option<LogId>,
    /// The vote.
    pub vote: Option<Vote>,
    /// The last index of the newest complete snapshot file.
    pub newest_spool: Option<u64>,
    /// The node has been a member of its cluster, so its log and state cannot both be empty.
    pub member: bool,
}

/// The remedy for a node whose log or state is unusable. It cannot know whether any other node has
/// its data.
pub(crate) const REJOIN: &str = "keep this data directory, which may hold backups or the only copy of the \
    data. If other members have the data, start the node on a new directory and JOIN it again. Otherwise \
    see `kvd log verify` and `kvd snapshot restore --replace`";

/// An inconsistency between the log and the state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestartError {
    /// A member's log and state are both empty.
    #[error(
        "this node was a member of its cluster, but its log and its state are empty: they were \
         lost, and it could vote twice; {REJOIN}"
    )]
    Lost,
    /// Entries between state and log are missing.
    #[error(
        "the state ends at entry {applied} but the log begins after {purged}: entries are \
         missing; {REJOIN}"
    )]
    Gap {
        /// The last applied index; 0 for an empty state.
        applied: u64,
        /// The last purged index.
        purged: u64,
    },
    /// The log is older than the state.
    #[error(
        "the state ends at entry {applied} but the log ends at {last}: the log was lost or \
         replaced; {REJOIN}"
    )]
    StateAhead {
        /// The last applied index.
        applied: u64,
        /// The last index in the log.
        last: u64,
    },
    /// State and log disagree about one entry.
    #[error(
        "entry {index} has term {applied} in the state but term {log} in the log: one of them \
         belongs to another node; {REJOIN}"
    )]
    TermMismatch {
        /// The entry's index.
        index: u64,
        /// Its term as applied.
        applied: u64,
        /// Its term in the log.
        log: u64,
    },
    /// The vote is missing or older than log or state.
    #[error(
        "the log or state has entries of term {term}, but no vote of that term is stored: this \
         node could vote twice; {REJOIN}"
    )]
    Vote {
        /// The term of the last entry.
        term: u64,
    },
    /// Committed entries were lost.
    #[error(
        "entries up to {committed} are committed but the log ends at {last}: committed entries \
         were lost; {REJOIN}"
    )]
    CommittedLost {
        /// The commit index.
        committed: u64,
        /// The last index in the log.
        last: u64,
    },
}

/// Checks that the state, which ends at `applied`, has no entry of a torn end of the log in `dir`. Such
/// an end was durable and is damaged, so the open of the log must not truncate it.
pub(crate) fn check_torn_end(dir: &Path, applied: LogId) -> Result<(), RestartError> {
    // The open of the log reports any other fault.
    let Ok(checked) = check_last_file(&dir.join(CHUNKS)) else {
        return Ok(());
    };
    match (checked.end, checked.state.last) {
        (End::Torn { .. }, Some(last)) if last.index < applied.index => {
            Err(RestartError::StateAhead {
                applied: applied.index,
                last: last.index,
            })
        }
        _ => Ok(()),
    }
}

/// Checks that a node may start from `state`.
///
/// # Errors
///
/// See [`RestartError`].
pub fn check_restart(state: &RestartState) -> Result<(), RestartError> {
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    let RestartState {
        applied,
        purged,
        last,
        committed,
        vote,
        newest_spool,
        member,
    } = *state;
    let last = last.max(purged);
    if member && last.is_none() && applied.is_none() {
        return Err(RestartError::Lost);
    }
    if purged.is_some() && index(applied) < index(purged) {
        return Err(RestartError::Gap {
            applied: index(applied),
            purged: index(purged),
        });
    }
    if applied.is_some() && (last.is_none() || index(applied) > index(last)) {
        // Only an installed snapshot may be ahead of the log, and its file is kept as the proof.
        if newest_spool != Some(index(applied)) {
            return Err(RestartError::StateAhead {
                applied: index(applied),
                last: index(last),
            });
        }
        // The vote is durable before a snapshot is installed, so a log without it is not this
        // node's.
        return voted(vote, applied);
    }
    if let (Some(applied), Some(purged)) = (applied, purged)
        && applied.index == purged.index
        && applied.leader_id.term != purged.leader_id.term
    {
        return Err(RestartError::TermMismatch {
            index: applied.index,
            applied: applied.leader_id.term,
            log: purged.leader_id.term,
        });
    }
    if let (Some(applied), Some(last)) = (applied, last)
        && applied.leader_id.term > last.leader_id.term
    {
        return Err(RestartError::TermMismatch {
            index: applied.index,
            applied: applied.leader_id.term,
            log: last.leader_id.term,
        });
    }
    voted(vote, last)?;
    if committed.is_some() && index(committed) > index(last) {
        return Err(RestartError::CommittedLost {
            committed: index(committed),
            last: index(last),
        });
    }
    Ok(())
}

/// If the log's entry `own` contradicts an installed snapshot that ends with `applied`, returns the
/// last entry to keep. The later ones were never committed.
pub(crate) fn kept_after_snapshot(
    state: &JournalState,
    own: Option<LogId>,
    applied: LogId,
) -> Option<Option<LogId>> {
    own.is_some_and(|own| own != applied)
        .then(|| state.committed.max(state.purged))
}

/// Checks that the vote's term is at least the entry's.
fn voted(vote: Option<Vote>, entry: Option<LogId>) -> Result<(), RestartError> {
    let term = entry.map_or(0, |id| id.leader_id.term);
    // The first entry of a bootstrapped cluster has term 0, before any vote.
    if term > 0 && vote.is_none_or(|vote| vote.leader_id.term < term) {
        return Err(RestartError::Vote { term });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::log_id;

    fn state(applied: u64, purged: u64, last: u64, committed: u64) -> RestartState {
        let id = |index| (index > 0).then(|| log_id(1, index));
        RestartState {
            applied: id(applied),
            purged: id(purged),
            last: id(last),
            committed: id(committed),
            vote: Some(Vote::new_committed(1, 1)),
            newest_spool: None,
            member: applied + last > 0,
        }
    }

    #[test]
    fn consistent_restart_states_are_accepted() {
        for fits in [
            state(0, 0, 0, 0),
            state(40, 0, 100, 100),
            state(0, 0, 100, 100),
            state(50, 50, 100, 0),
            state(60, 50, 100, 100),
            state(80, 0, 100, 40),
            state(100, 100, 100, 100),
        ] {
            assert_eq!(check_restart(&fits), Ok(()), "{fits:?}");
        }
    }

    #[test]
    fn a_gap_between_state_and_log_is_refused() {
        for gap in [
            state(0, 50, 100, 100),
            state(40, 50, 100, 100),
            state(40, 50, 100, 0),
        ] {
            assert!(
                matches!(check_restart(&gap), Err(RestartError::Gap { .. })),
                "{gap:?}"
            );
        }
    }

    #[test]
    fn a_state_beyond_the_log_needs_the_snapshot_it_came_from() {
        let ahead = state(120, 0, 100, 100);
        assert_eq!(
            check_restart(&ahead),
            Err(RestartError::StateAhead {
                applied: 120,
                last: 100
            })
        );
        let empty_log = RestartState {
            vote: None,
            ..state(120, 0, 0, 0)
        };
        assert!(check_restart(&empty_log).is_err());
        assert_eq!(
            check_restart(&RestartState {
                newest_spool: Some(120),
                ..ahead
            }),
            Ok(())
        );
        let empty_log_that_voted = RestartState {
            newest_spool: Some(120),
            ..state(120, 0, 0, 0)
        };
        assert_eq!(check_restart(&empty_log_that_voted), Ok(()));
        assert!(
            check_restart(&RestartState {
                newest_spool: Some(110),
                ..ahead
            })
            .is_err()
        );
    }

    #[test]
    fn a_log_that_was_lost_is_refused_although_a_snapshot_is_there() {
        let lost = RestartState {
            newest_spool: Some(120),
            vote: None,
            ..state(120, 0, 0, 0)
        };
        assert_eq!(check_restart(&lost), Err(RestartError::Vote { term: 1 }));
    }

    #[test]
    fn a_lost_vote_is_refused() {
        let lost = RestartState {
            vote: None,
            ..state(40, 0, 100, 100)
        };
        assert_eq!(check_restart(&lost), Err(RestartError::Vote { term: 1 }));
        let older = RestartState {
            vote: Some(Vote::new(0, 1)),
            ..state(40, 0, 100, 100)
        };
        assert_eq!(check_restart(&older), Err(RestartError::Vote { term: 1 }));
    }

    #[test]
    fn lost_committed_entries_are_refused() {
        assert_eq!(
            check_restart(&state(90, 0, 100, 120)),
            Err(RestartError::CommittedLost {
                committed: 120,
                last: 100
            })
        );
    }

    #[test]
    fn a_state_of_a_later_term_than_the_log_is_refused() {
        let foreign = RestartState {
            applied: Some(log_id(9, 100)),
            ..state(0, 0, 100, 100)
        };
        assert_eq!(
            check_restart(&foreign),
            Err(RestartError::TermMismatch {
                index: 100,
                applied: 9,
                log: 1
            })
        );
    }

    #[test]
    fn an_empty_log_and_state_are_refused_only_for_a_member() {
        let nothing = RestartState::default();
        assert_eq!(check_restart(&nothing), Ok(()));
        let member = RestartState {
            member: true,
            ..nothing
        };
        assert_eq!(check_restart(&member), Err(RestartError::Lost));
    }
}
