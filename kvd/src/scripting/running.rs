//! The scripts that a node is running, for SCRIPT KILL, FUNCTION STATS and the BUSY error.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::budget::Budget;
use crate::resp::Reply;

/// FUNCTION STATS shows this many arguments, and this many bytes of each.
const ARGUMENTS_SHOWN: usize = 32;
const BYTES_SHOWN: usize = 256;

/// Oldest first.
#[derive(Default)]
pub(crate) struct Running(Mutex<Vec<Script>>);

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
            .lock()
            .retain(|script| !Arc::ptr_eq(&script.budget, &self.1));
    }
}

impl Script {
    fn busy(&self) -> Reply {
        let container = if self.fcall.is_some() {
            "FUNCTION"
        } else {
            "SCRIPT"
        };
        Reply::error(format!(
            "BUSY Redis is busy running a script. You can only call {container} KILL or SHUTDOWN NOSAVE."
        ))
    }
}

pub(crate) fn not_busy() -> Reply {
    Reply::error("NOTBUSY No scripts in execution right now.")
}

impl Running {
    pub(super) fn list(&self, budget: Arc<Budget>, fcall: Option<&[&[u8]]>) -> Listed<'_> {
        let shown = |arg: &&[u8]| Reply::bulk_from(&arg[..arg.len().min(BYTES_SHOWN)]);
        let fcall = fcall.map(|args| args.iter().take(ARGUMENTS_SHOWN).map(shown).collect());
        self.lock().push(Script {
            budget: budget.clone(),
            fcall,
        });
        Listed(self, budget)
    }

    /// The error for other commands, if a script has run for `threshold`.
    pub(crate) fn busy(&self, threshold: Duration) -> Option<Reply> {
        self.lock()
            .first()
            .filter(|script| script.budget.elapsed() >= threshold)
            .map(Script::busy)
    }

    /// Aborts the function, or else the script, that has run longest. `None` if nothing is running.
    pub(crate) fn kill(&self, function: bool) -> Option<Reply> {
        let scripts = self.lock();
        let Some(script) = scripts
            .iter()
            .find(|script| script.fcall.is_some() == function)
        else {
            return scripts.first().map(Script::busy);
        };
        script.budget.abort(Reply::error(
            "ERR Script killed by user with SCRIPT KILL...",
        ));
        Some(Reply::Ok)
    }

    /// The `running_script` field of FUNCTION STATS.
    pub(super) fn describe_function(&self) -> Reply {
        let describe = |script: &Script| {
            let command = script.fcall.clone()?;
            Some(Reply::Map(vec![
                (Reply::bulk("name"), command[1].clone()),
                (Reply::bulk("command"), Reply::Array(command)),
                (
                    Reply::bulk("duration_ms"),
                    Reply::Int(script.budget.elapsed().as_millis() as i64),
                ),
            ]))
        };
        self.lock().iter().find_map(describe).unwrap_or(Reply::Null)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Script>> {
        self.0.lock().expect("no panic while held")
    }
}
