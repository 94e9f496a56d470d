//! `--status`, `--abort` and `--cutover`, which act on the import of another process.

use std::time::Duration;

use kvd::env::stopwatch;
use kvd::progress;

use super::session::HEARTBEAT;
use super::sessions::PUBLISHED;
use super::shards::connect_each;
use super::target::{Status, Target};
use super::{Failed, Result, pause};
use crate::client::Endpoint;

const POLL: Duration = Duration::from_millis(20);

/// After this time without a step, the importer counts as dead.
const SILENCE: Duration = HEARTBEAT.saturating_mul(10);

/// Prints the state of the latest import on every shard.
pub(crate) fn status(endpoint: &Endpoint, say: fn(&str)) -> Result<()> {
    on_each(endpoint, |target, status| {
        let source = &status.source;
        let state = match &*status.state {
            "none" => "no import is in progress".to_owned(),
            "finished" => "the last import has finished".to_owned(),
            _ if status.position == PUBLISHED => {
                format!("{source} is published; writes are refused")
            }
            state => format!(
                "{state} {source}, at step {}; writes are refused",
                status.sequence
            ),
        };
        say(&(target.prefix() + &state));
        Ok(())
    })
}

/// Ends the running import on every shard, and prints the results.
pub(crate) fn abort(endpoint: &Endpoint, say: fn(&str)) -> Result<()> {
    let (mut has_new, mut has_old) = (false, false);
    let aborted = on_each(endpoint, |target, status| {
        let prefix = target.prefix();
        if !status.is_running() {
            has_old |= status.state == "none";
            say(&format!("{prefix}no import is in progress"));
            return Ok(());
        }
        target.call(&["IMPORT", "ABORT"])?;
        has_new |= status.position == PUBLISHED;
        has_old |= status.position.is_empty();
        let data = match &*status.position {
            "" => "staged keys are discarded",
            PUBLISHED => "the imported keys remain",
            _ => "the keys replicated so far remain",
        };
        say(&format!(
            "{prefix}aborted the import of {}: {data}, and writes and expiry are restored",
            status.source
        ));
        Ok(())
    });
    if has_new && (has_old || aborted.is_err()) {
        say("warning: some shards may lack the imported keys; repeat the import with --replace");
    }
    aborted
}

/// Visits the shards that answer, and then fails if any has not.
fn on_each(
    endpoint: &Endpoint,
    mut visit: impl FnMut(&mut Target, Status) -> Result<()>,
) -> Result<()> {
    let targets = connect_each(endpoint)?.targets;
    let results = targets.into_iter().map(|target| {
        let mut target = target?;
        let status = target.status()?;
        visit(&mut target, status)
    });
    let errors = results.filter_map(Result::err);
    let all = errors.reduce(|first, next| Failed {
        message: format!("{first}; {next}"),
        ..first
    });
    all.map_or(Ok(()), Err)
}

/// Asks the importer to finish, waits until it has, and prints the result.
pub(crate) fn cut_over(endpoint: &Endpoint, say: fn(&str)) -> Result<()> {
    // A shard may have been added since the import began.
    let mut targets = connect_each(endpoint)?.targets;
    let runs = |target: &mut Target| target.status().is_ok_and(|status| status.is_running());
    let at = match &mut targets[..] {
        [_] => None,
        all => all.iter_mut().position(|it| it.as_mut().is_ok_and(runs)),
    };
    say(&await_cutover(
        endpoint,
        targets.swap_remove(at.unwrap_or(0))?,
    )?);
    Ok(())
}

fn await_cutover(endpoint: &Endpoint, mut target: Target) -> Result<String> {
    let first = target.status()?;
    if Endpoint::from_url(&first.source).is_err() {
        return Err(Failed::refused(format!(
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
                return Err(Failed::refused(
                    "the importer has refused the cutover: either it was restarted, or its \
                         source is a replica whose link to its primary is down",
                )
                .hint("see its output, and repeat the command"));
            }
            "finished" => {
                return Ok(format!(
                    "cut over from {}: the cluster accepts writes",
                    first.source
                ));
            }
            "none" => return Err(Failed::refused("the import was aborted or has failed")),
            _ if status.sequence != sequence => (sequence, heard) = (status.sequence, stopwatch()),
            _ => {}
        }
        pause(POLL);
    }
    Err(
        Failed::refused(format!("the importer has made no progress for {SILENCE:?}")).hint(
            "see the importer's output. If it is running, it still cuts over once it has caught up; restart \
             it to cancel that. If it has died, `kvd import URL --cutover` resumes and finishes",
        ),
    )
}
