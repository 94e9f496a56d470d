//! `kvd shard call`, and the loop over all shards.

use std::ffi::OsString;

use kvd::exit;
use kvd_core::command;
use kvd_core::resp::Reply;

use super::GRACE;
use super::link::Link;
use super::shards::Shards;
use crate::client::retry::retry;
use crate::client::{Cause, Endpoint, text};
use crate::output::{printable, say};
use crate::{Failed, Result};

/// The short flags of `kvd shard`.
const SHORT_FLAGS: [&[u8]; 5] = [b"-a", b"-h", b"-p", b"-s", b"-y"];

pub(super) fn call(seed: &Endpoint, words: &[OsString], is_dry: bool) -> Result {
    let args = Vec::from_iter(words.iter().map(|word| word.as_encoded_bytes()));
    check(&args)?;
    let mut shards = open(seed)?;
    let missed = on_each(&mut shards, |shards, at| {
        let shard = &shards.status.shards[at];
        let (name, mut link) = (printable(&shard.name), shards.link(shard));
        connect(&mut link)?;
        match is_dry {
            true => say!("{name}: would get the command"),
            false => say!("{name}: {}", shown(&send_once(&mut link, &args)?)),
        }
        Ok(())
    });
    missed.map_err(|failed| {
        failed.hint(
            "remove the cause, and repeat the command. If it has changed your own login, use the old one, \
             with a member of that shard as --addr",
        )
    })
}

/// Rules such as `-@all` begin with a hyphen, so a flag after the command would be sent with it.
fn check(args: &[&[u8]]) -> Result {
    let is_flag = |arg: &&[u8]| match arg {
        [b'-', b'-', first, ..] => first.is_ascii_lowercase() && !arg.contains(&b'\n'),
        _ => SHORT_FLAGS.contains(arg),
    };
    if args.iter().any(is_flag) {
        return Err(
            Failed::line(exit::USAGE, "flags must come before the command")
                .hint("as in `kvd shard call --addr HOST:PORT ACL SETUSER app on`"),
        );
    }
    // The error of the lookup would quote the arguments, which may be passwords.
    let unknown = |_| Failed::line(exit::USAGE, "kvd has no such command");
    let spec = command::lookup(args).map_err(unknown)?;
    // Every shard would redirect it to the same one.
    if spec.accepts(args.len()) && spec.route_of(args).is_some() {
        return Err(
            Failed::line(exit::USAGE, "a command with a key belongs to one shard")
                .hint("send it with `redis-cli -c`"),
        );
    }
    Ok(())
}

/// The current shards, after a wait for any that is electing a leader.
pub(super) fn open(seed: &Endpoint) -> Result<Shards> {
    let mut shards = Shards::open(seed)?;
    let all_up = retry(GRACE, || {
        shards.refresh()?;
        (0..shards.status.shards.len()).try_for_each(|at| shards.require_up(at))
    });
    if all_up.is_err() {
        shards.refresh()?;
    }
    Ok(shards)
}

/// Runs `visit` for every shard that is up, whatever becomes of the others. The failure names those
/// that were missed.
pub(super) fn on_each(
    shards: &mut Shards,
    mut visit: impl FnMut(&Shards, usize) -> Result,
) -> Result {
    let (mut missed, mut code) = (Vec::new(), exit::OK);
    for (at, shard) in shards.status.shards.iter().enumerate() {
        if let Err(failed) = shards.require_up(at).and_then(|()| visit(shards, at)) {
            say!("error: {failed}");
            missed.push(shard.name.clone());
            code = failed.code;
        }
    }
    // The node asks the others again, so that its next status has the change.
    drop(shards.call_any(&["SHARD", "STATUS"]));
    match missed.is_empty() {
        true => Ok(()),
        false => Err(Failed::line(
            code,
            format!("not done on {}", missed.join(", ")),
        )),
    }
}

/// Logs in, so that a later failure of the connection is about the command.
fn connect(link: &mut Link) -> Result {
    match retry(GRACE, || link.call(&["PING"])) {
        Err(failed) if failed.cause != Cause::Forbidden => Err(failed),
        _ => Ok(()),
    }
}

/// Repeats the command only while it is known not to have run.
fn send_once(link: &mut Link, args: &[&[u8]]) -> Result<Reply> {
    retry(GRACE, || {
        link.call(args).map_err(|mut failed| {
            if matches!(failed.cause, Cause::Disconnected | Cause::Undecided) {
                failed.is_transient = false;
                failed.message += "; the command may have run there";
            }
            failed
        })
    })
}

/// The elements of a list are on indented lines.
fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Ok => "OK".to_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Null | Reply::NullArray => "(nil)".to_owned(),
        Reply::Array(items) if items.is_empty() => "(empty array)".to_owned(),
        Reply::Array(items) => {
            let lines = items
                .iter()
                .map(|item| format!("\n{}", shown(item).trim_start_matches('\n')));
            lines.collect::<String>().replace('\n', "\n  ")
        }
        other => Vec::from_iter(text(other).lines().map(printable)).join("\n"),
    }
}
