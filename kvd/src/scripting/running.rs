//! The scripts that a node is running, for SCRIPT KILL, FUNCTION STATS and the BUSY error.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;

use super::budget::Budget;

/// FUNCTION STATS shows this many arguments, and this many bytes of each.
const ARGUMENTS_SHOWN: usize = 32;
const BYTES_SHOWN: usize = 256;

/// A kill spares scripts that are younger than this and than the BUSY threshold, so that it does not
/// hit an application's short script in place of the slow one.
const KILL_AFTER: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Running {
    /// Oldest first.
    scripts: Mutex<Vec<Script>>,
    /// Their number, so that a request needs no lock while none is running.
    count: AtomicUsize,
    /// `busy-reply-threshold`; 0 means never.
    threshold_ms: AtomicU64,
    kills: AtomicU64,
}

struct Script {
    budget: Arc<Budget>,
    /// The FCALL command, for a function.
    fcall: Option<Vec<Reply>>,
}

/// Lists a script as running until it is dropped.
pub(super) struct Listed<'a>(&'a Running, Arc<Budget>);

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0
            .scripts
            .locked()
            .retain(|script| !Arc::ptr_eq(&script.budget, &self.1));
        self.0.count.fetch_sub(1, SeqCst);
    }
}

impl Script {
    fn busy(&self) -> Reply {
        busy(self.fcall.is_some())
    }
}

fn busy(function: bool) -> Reply {
    let container = if function { "FUNCTION" } else { "SCRIPT" };
    Reply::error(format!(
        "BUSY Redis is busy running a script. You can only call {container} KILL or SHUTDOWN NOSAVE."
    ))
}

pub(crate) fn not_busy() -> Reply {
    Reply::error("NOTBUSY No scripts in execution right now.")
}

impl Running {
    pub(super) fn list(&self, budget: Arc<Budget>, fcall: Option<&[&[u8]]>) -> Listed<'_> {
        let shown = |arg: &&[u8]| Reply::bulk_from(&arg[..arg.len().min(BYTES_SHOWN)]);
        let fcall = fcall.map(|args| args.iter().take(ARGUMENTS_SHOWN).map(shown).collect());
        self.scripts.locked().push(Script {
            budget: budget.clone(),
            fcall,
        });
        self.count.fetch_add(1, SeqCst);
        Listed(self, budget)
    }

    pub(crate) fn set_threshold(&self, threshold: Duration) {
        let ms = u64::try_from(threshold.as_millis()).unwrap_or(u64::MAX);
        self.threshold_ms.store(ms, SeqCst);
    }

    fn is_over_threshold(&self, time: Duration) -> bool {
        let ms = self.threshold_ms.load(SeqCst);
        ms > 0 && time >= Duration::from_millis(ms)
    }

    pub(crate) fn any(&self) -> bool {
        self.count.load(SeqCst) > 0
    }

    /// The BUSY error, if a script has run for the threshold. With `for_write`, read-only scripts do
    /// not count.
    pub(crate) fn busy(&self, for_write: bool) -> Option<Reply> {
        self.scripts
            .locked()
            .iter()
            .find(|script| !for_write || script.budget.blocks_writes())
            .filter(|script| self.is_over_threshold(script.budget.elapsed()))
            .map(Script::busy)
    }

    /// The BUSY error for queued writes, if `time` spent in the scripts of one entry is too long.
    pub(crate) fn busy_after(&self, time: Duration) -> Option<Reply> {
        let is_function = |script: &Script| script.budget.blocks_writes() && script.fcall.is_some();
        self.is_over_threshold(time)
            .then(|| busy(self.scripts.locked().iter().any(is_function)))
    }

    /// Aborts the function, or else the script, that has run longest. `None` if no slow one is running.
    pub(crate) fn kill(&self, function: bool) -> Option<Reply> {
        let scripts = self.scripts.locked();
        let mut slow = scripts.iter().filter(|script| {
            let time = script.budget.elapsed();
            !script.budget.is_cancelled() && (time >= KILL_AFTER || self.is_over_threshold(time))
        });
        let Some(script) = slow
            .clone()
            .find(|script| script.fcall.is_some() == function)
        else {
            return slow.next().map(Script::busy);
        };
        self.kills.fetch_add(1, SeqCst);
        script.budget.abort(Reply::error(
            "ERR Script killed by user with SCRIPT KILL...",
        ));
        Some(Reply::Ok)
    }

    /// How many scripts have been killed.
    pub(crate) fn kills(&self) -> u64 {
        self.kills.load(SeqCst)
    }

    /// Aborts all scripts, because the node stops.
    pub(crate) fn abort_all(&self) {
        for script in self.scripts.locked().iter() {
            script.budget.abort(Reply::error(
                "ERR script aborted: the node is stopping; nothing was written",
            ));
        }
    }

    /// The `running_script` field of FUNCTION STATS.
    pub(super) fn describe_function(&self) -> Reply {
        let describe = |script: &Script| {
            let command = script.fcall.clone()?;
            Some(Reply::fields([
                ("name", command[1].clone()),
                ("command", Reply::Array(command)),
                (
                    "duration_ms",
                    Reply::Int(script.budget.elapsed().as_millis() as i64),
                ),
            ]))
        };
        self.scripts
            .locked()
            .iter()
            .find_map(describe)
            .unwrap_or(Reply::Null)
    }
}
