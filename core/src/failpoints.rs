//! Crash points, at which a test build dies as by `kill -9`.
//!
//! The variable `FAILPOINTS` selects them in the `fail` crate's syntax:
//! `log_append_before=7*off->return` kills the process on the eighth pass. Without the cargo
//! feature `failpoints` they compile to nothing.
//!
//! The same build can inject one of the bugs in `PLANTS`, which the simulation or the chaos test must
//! find. A process takes its name from the variable `PLANT`. The build also has hold points, at which
//! it waits for a test.

#[cfg(feature = "failpoints")]
pub mod holds;

/// A named crash point. The process dies here if `FAILPOINTS` selects it.
#[cfg(feature = "failpoints")]
#[macro_export]
macro_rules! crash_point {
    ($name:literal) => {{
        const { assert!($crate::failpoints::is_listed($name), "not in POINTS") };
        $crate::failpoints::reach($name);
    }};
}

/// A named crash point; a no-op in this build.
#[cfg(not(feature = "failpoints"))]
#[macro_export]
macro_rules! crash_point {
    ($name:literal) => {};
}

/// A named hold point. The thread waits here while a test holds it.
#[cfg(feature = "failpoints")]
#[doc(hidden)]
#[macro_export]
macro_rules! hold_point {
    ($name:expr) => {
        $crate::failpoints::holds::wait($name)
    };
}

/// A named hold point; a no-op in this build.
#[cfg(not(feature = "failpoints"))]
#[doc(hidden)]
#[macro_export]
macro_rules! hold_point {
    ($name:expr) => {};
}

/// Whether a test holds this point. It is for a task, which must not block its thread.
#[cfg(feature = "failpoints")]
#[doc(hidden)]
#[macro_export]
macro_rules! is_held {
    ($name:literal) => {
        $crate::failpoints::holds::is_held($name)
    };
}

/// Whether a test holds this point; always false in this build.
#[cfg(not(feature = "failpoints"))]
#[doc(hidden)]
#[macro_export]
macro_rules! is_held {
    ($name:literal) => {
        false
    };
}

/// Whether this bug of `PLANTS` is injected.
#[cfg(feature = "failpoints")]
#[macro_export]
macro_rules! planted {
    ($name:literal) => {{
        const { assert!($crate::failpoints::is_a_plant($name), "not in PLANTS") };
        $crate::failpoints::has_plant($name)
    }};
}

/// Whether this bug is injected; always false in this build.
#[cfg(not(feature = "failpoints"))]
#[macro_export]
macro_rules! planted {
    ($name:literal) => {
        false
    };
}

#[cfg(feature = "failpoints")]
pub use points::*;

#[cfg(feature = "failpoints")]
mod points {
    use std::io::Write as _;
    use std::sync::{Once, OnceLock};

    /// Bugs that are injected into kvd's own code. Most others are injected through its
    /// environment.
    pub const PLANTS: &[&str] = &[
        // A write that may be in the log is reported as not applied.
        "wrong_refusal",
        // A write that may be in the log is proposed again.
        "sent_again",
        // A member confirms a leader even if it has voted in a higher term.
        "unheld_barrier",
        // Scripts take effect although an entry that they were computed on did not.
        "stale_scripts",
        // A write that changes nothing is answered without a round.
        "skipped_round",
        // Its round may be confirmed by the next leader.
        "next_leaders_round",
        // A blocking pop stays in the queue after its client has left.
        "kept_pop",
        // A write does not wait for the earlier writes of closed connections.
        "passed_write",
        "paused_write",
        // An overloaded queue still executes the work of closed connections.
        "kept_backlog",
        // The hang of a full table ends when no writer waits for room any longer.
        "ended_hang",
        // The target of a move serves its slots before the source has decided.
        "served_undecided",
        // The source of a move accepts writes to slots that it has frozen.
        "written_frozen",
        // Apply evicts a key that has been written since it was chosen.
        "evicted_stale_victim",
        // Eviction ignores the prefixes.
        "evicted_protected_key",
        // The count of the evictable keys misses some removals.
        "drifting_count",
        // A restarted voter forgets its promise.
        "forgotten_promise",
        // A sidelined voter votes in spite of its promise.
        "sidelined_promise",
        // A promise does not hold back the member's vote for itself.
        "own_vote",
        // A promise lasts as long as the voter's own timeouts say.
        "timed_promise",
        // A promise binds only a voter whose own read level is `lease`.
        "unwanted_promise",
        // The leader takes the barrier's answer, which is all that older versions know, for a promise.
        "unbound_answer",
        // A leader keeps its lease when it transfers leadership.
        "leased_transfer",
        // The transfer of an earlier term releases a voter from its present promise.
        "late_transfer",
        // A lease counts from the voter's reply.
        "lease_from_reply",
        // A follower's request for a read index renews the lease.
        "lease_from_request",
        // A lease lasts as long as its promises, whatever the rates of the clocks.
        "no_margin",
        // One promise is enough, even if the cluster has grown beyond three voters.
        "any_promise",
    ];

    static PLANTED: OnceLock<Option<&'static str>> = OnceLock::new();

    /// Injects a bug for the life of this process.
    ///
    /// # Panics
    ///
    /// The bug is unknown, or one is already injected.
    pub fn plant(name: &'static str) {
        assert!(is_a_plant(name), "no bug is called {name}");
        assert!(PLANTED.set(Some(name)).is_ok(), "one bug at a time");
    }

    /// Whether this bug is injected; see `planted!`.
    pub fn has_plant(name: &str) -> bool {
        let from_variable = || {
            let told = std::env::var("PLANT").ok()?;
            PLANTS.iter().copied().find(|known| *known == told)
        };
        *PLANTED.get_or_init(from_variable) == Some(name)
    }

    /// Whether this is the name of an injectable bug.
    pub const fn is_a_plant(name: &str) -> bool {
        is_among(name, PLANTS)
    }

    /// Every crash point, in lifecycle order. Tests check their coverage against this list.
    pub const POINTS: &[&str] = &[
        // Creating a data directory, and atomic file replacement.
        "dir_made",
        "dir_locked",
        "dir_folder_made",
        "dir_folder_synced",
        "file_created",
        "file_written",
        "file_synced",
        "file_renamed",
        "file_replaced",
        "addresses_noted",
        // Startup.
        "open_engine_after",
        "open_recovered",
        "open_log_after",
        "open_raft_after",
        "found_initialized",
        "found_leads",
        "found_noted",
        "loading_checked",
        "recover_install_before",
        "recover_install_after",
        // The log.
        "log_append_before",
        "log_append_begun",
        "log_append_after",
        "log_chunk_closed",
        "log_header_synced",
        "log_vote_before",
        "log_vote_after",
        "log_truncate_before",
        "log_truncate_begun",
        "log_truncate_after",
        "log_purge_before",
        "log_purge_begun",
        "log_purge_after",
        // The state machine.
        "apply_before",
        "apply_membership",
        "apply_visible",
        "apply_after",
        "store_taken",
        "engine_write_before",
        "engine_write_after",
        "store_dropped",
        "engine_sync_before",
        "engine_sync_after",
        "delta_piece_after",
        "delta_write_before",
        "delta_write_after",
        "merge_before",
        "merge_after",
        "sweep_before",
        "sweep_after",
        // Snapshots: build, send, receive, install and removal.
        "snapshot_build_before",
        "snapshot_build_after",
        "spool_created",
        "spool_written",
        "spool_sync_before",
        "spool_sync_after",
        "spool_renamed",
        "spool_finished",
        "keep_before_pruning",
        "keep_pruned",
        "send_before",
        "send_chunk",
        "send_after",
        "receive_begun",
        "receive_chunk",
        "install_before",
        "engine_replace_before",
        "engine_replace_after",
        "install_after",
        "retire_before",
        "retire_after",
        // JOIN on the leader, and on the node that is added.
        "join_before",
        "join_intended",
        "join_adopted",
        "join_replaced",
        "join_learner",
        "join_level",
        "join_voter",
        "join_forgotten",
        "adopt_before",
        "adopt_given_up",
        "wipe_noted",
        "wipe_removed",
        "wipe_synced",
        "wipe_forgotten",
        "adopt_wiped",
        "adopt_after",
        "member_before",
        "member_after",
        "member_noted",
        // LEAVE on the leader, and on the node that is removed.
        "leave_before",
        "leave_no_voter",
        "leave_taken_out",
        "leave_told",
        "removed_before",
        "removed_noted",
        "removed_after",
        // Address changes and leadership transfer.
        "move_before",
        "move_after",
        "transfer_before",
        "transfer_after",
        // Engine migration.
        "migrate_begun",
        "migrate_log_copied",
        "migrate_filled",
        "migrate_checked",
        "migrate_after",
        // A restore moves the old node aside.
        "aside_marked",
        "aside_moved",
        // Graceful shutdown.
        "stop_begun",
        "stop_stepped_down",
        "stop_drained",
        "end_raft_after",
        "end_log_after",
        "engine_close_before",
        "engine_close_after",
        "stop_after",
    ];

    /// Whether this is the name of a failpoint.
    pub const fn is_listed(name: &str) -> bool {
        is_among(name, POINTS)
    }

    const fn is_among(name: &str, all: &[&str]) -> bool {
        let mut n = 0;
        while n < all.len() {
            if equal(all[n].as_bytes(), name.as_bytes()) {
                return true;
            }
            n += 1;
        }
        false
    }

    const fn equal(a: &[u8], b: &[u8]) -> bool {
        let mut n = 0;
        while n < a.len() && n < b.len() && a[n] == b[n] {
            n += 1;
        }
        n == a.len() && n == b.len()
    }

    /// Evaluates a failpoint: see `crash_point!`.
    ///
    /// # Panics
    ///
    /// `FAILPOINTS` names an unknown point, or is not in the syntax of the `fail` crate.
    pub fn reach(name: &str) {
        static READ: Once = Once::new();
        READ.call_once(|| {
            if let Ok(told) = std::env::var("FAILPOINTS") {
                for point in told.split(';').filter(|point| !point.trim().is_empty()) {
                    let name = point.split('=').next().unwrap_or_default().trim();
                    assert!(is_listed(name), "FAILPOINTS: unknown failpoint '{name}'");
                }
            }
            // Dropping the scenario would clear the configured failpoints.
            std::mem::forget(fail::FailScenario::setup());
        });
        fail::fail_point!(name, |_| end(name));
    }

    /// Kills the process without flushing or cleanup.
    fn end(name: &str) {
        // Hold the lock, so that this line is the last.
        let mut last_word = std::io::stderr().lock();
        // Standard error may be closed.
        let _ = writeln!(last_word, "kvd: ends at the failpoint {name}");
        let killed =
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
        unreachable!("a process can kill itself: {killed:?}");
    }
}
