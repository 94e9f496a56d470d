//! `--abort` and `--cutover`, which act on the import of another process.

use std::time::Duration;

use kvd::env::stopwatch;
use kvd::progress;

use super::session::HEARTBEAT;
use super::target::Target;
use super::{Error, Result, pause};
use crate::client::Endpoint;

const POLL: Duration = Duration::from_millis(20);

/// After this time without a step, the importer counts as dead.
const SILENCE: Duration = HEARTBEAT.saturating_mul(10);

/// Ends the running import, and describes the result.
pub(crate) fn abort(endpoint: &Endpoint) -> Result<String> {
    let mut target = Target::connect(endpoint, Default::default())?;
    let status = target.status()?;
    if !status.is_running() {
        return Ok("no import is in progress".into());
    }
    target.call(&["IMPORT", "ABORT"])?;
    let data = match status.position.is_empty() {
        true => "staged keys are discarded",
        false => "the keys replicated so far remain",
    };
    Ok(format!(
        "aborted the import of {}: {data}, and writes and expiry are restored",
        status.source
    ))
}

/// Asks the importer to finish, waits until it has, and describes the result.
pub(crate) fn cut_over(endpoint: &Endpoint) -> Result<String> {
    let mut target = Target::connect(endpoint, Default::default())?;
    let first = target.status()?;
    if Endpoint::from_url(&first.source).is_err() {
        return Err(Error::refused(format!(
            "the cluster at {endpoint} is not following a server"
        )));
    }
    target.call(&["IMPORT", "CUTOVER"])?;
    let _spinner = progress::spinner("waiting for the importer to catch up");
    let (mut sequence, mut heard) = (first.sequence, stopwatch());
    while stopwatch() < heard + SILENCE {
        let status = target.status()?;
        match &*status.state {
            _ if status.number != first.number => {
                return Err(
                    Error::refused("the importer has refused the cutover because its source is a replica whose link to its \
                         primary is down, or it was restarted")
                        .hint("see its output, and repeat the command"),
                );
            }
            "finished" => {
                return Ok(format!(
                    "cut over from {}: the cluster accepts writes",
                    first.source
                ));
            }
            "none" => return Err(Error::refused("the import was aborted or has failed")),
            _ if status.sequence != sequence => (sequence, heard) = (status.sequence, stopwatch()),
            _ => {}
        }
        pause(POLL);
    }
    Err(
        Error::refused(format!("the importer has made no progress for {SILENCE:?}")).hint(
            "see its output; a running importer still cuts over once it has caught up, unless you \
             restart it; if it has died, `kvd import URL --cutover` resumes and finishes",
        ),
    )
}
