//! Why a request has failed, as a type. The subcommands read the texts of errors only here.

use std::io::{self, ErrorKind};

use kvd::exit;
use kvd::outcome::{Fate, fate};
use kvd_core::address;
use kvd_core::command::session::shard::PAUSED;
use kvd_core::command::session::sync::SHARDED;
use kvd_core::resp::Reply;

use crate::Failed;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The connection has failed. What was sent on it may have been executed.
    Disconnected,
    /// The node does not know whether the request was executed.
    Undecided,
    /// The node at this address serves the request.
    Redirected(String),
    /// The node cannot serve it now, as during an election.
    Unavailable,
    /// A script is running, or another command has reserved the shard.
    Busy,
    /// The shard is a restored copy, or has been replaced.
    Fenced,
    /// The key's slot is lost.
    Unserved,
    /// The login is missing or wrong.
    Login,
    /// The user lacks a permission.
    Forbidden,
    KeyExists,
    /// The source of a move does not own the slot.
    NotOwner,
    /// The target of a move needs no login, and its source does.
    DropsLogin,
    /// A cluster to be added is still electing a leader, or raising its feature level.
    NotReady,
    /// A backup of all shards holds up the moves.
    Paused,
    /// An import cannot begin during a move.
    SlotsMoving,
    /// The import is no longer this session's.
    TakenOver,
    /// A node of a shard cannot export the whole cluster.
    Sharded,
    ClusterDisabled,
    UnknownCommand,
    Other,
}

/// The errors that only their text identifies: the prefix, a part of the text, and the cause. Released
/// servers send these texts, so a row never changes.
const TEXTS: &[(&str, &str, Cause)] = &[
    ("CLUSTERDOWN", "Hash slot not served", Cause::Unserved),
    ("CLUSTERDOWN", "'kvd shard replace'", Cause::Fenced),
    ("CLUSTERDOWN", "has been replaced", Cause::Fenced),
    ("TRYAGAIN", PAUSED, Cause::Paused),
    ("ERR", "does not own slot", Cause::NotOwner),
    (
        "ERR",
        "needs no login, unlike the source",
        Cause::DropsLogin,
    ),
    ("ERR", "it has no quorum", Cause::NotReady),
    ("ERR", "its feature level is", Cause::NotReady),
    ("ERR", "ERR slots are being moved", Cause::SlotsMoving),
    ("ERR", "ERR the import was aborted", Cause::TakenOver),
    ("ERR", SHARDED, Cause::Sharded),
    ("ERR", "cluster support disabled", Cause::ClusterDisabled),
    ("ERR", "ERR unknown command", Cause::UnknownCommand),
];

impl Cause {
    /// `None` unless the reply is an error.
    pub(crate) fn of(reply: &Reply) -> Option<Cause> {
        let (Reply::Error(text), Some(prefix)) = (reply, reply.error_prefix()) else {
            return None;
        };
        let mut rows = TEXTS.iter();
        if let Some((.., cause)) = rows.find(|row| row.0 == prefix && text.contains(row.1)) {
            return Some(cause.clone());
        }
        Some(match (fate(reply), prefix) {
            (Some(Fate::Unknown), _) => Cause::Undecided,
            (Some(Fate::NotDone), _) => match prefix {
                "MOVED" | "REDIRECT" => redirection(text).map_or(Cause::Other, Cause::Redirected),
                "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "NOCLUSTER" | "TRYAGAIN" => {
                    Cause::Unavailable
                }
                "BUSY" => Cause::Busy,
                "NOAUTH" | "DENIED" => Cause::Login,
                "NOPERM" => Cause::Forbidden,
                _ => Cause::Other,
            },
            (Some(Fate::Refused), "BUSYKEY") => Cause::KeyExists,
            (Some(Fate::Refused) | None, _) => Cause::Other,
        })
    }

    /// Whether the request may have been executed.
    pub(super) fn is_in_doubt(&self) -> bool {
        matches!(self, Cause::Disconnected | Cause::Undecided)
    }

    /// The failure has `text` for its message, to which callers add the place.
    fn failed(self, text: &str) -> Failed {
        use Cause::{Busy, Fenced, Paused, Redirected, Unavailable, Unserved};
        let is_transient = self.is_in_doubt()
            || matches!(
                self,
                Redirected(_) | Unavailable | Busy | Paused | Fenced | Unserved
            );
        Failed {
            cause: self,
            is_transient,
            ..Failed::line(if is_transient { exit::IO } else { exit::CONFIG }, text)
        }
    }
}

/// Turns an error reply into a failure.
pub(crate) fn accepted(reply: Reply) -> Result<Reply, Failed> {
    match (Cause::of(&reply), &reply) {
        (Some(cause), Reply::Error(text)) => Err(cause.failed(text)),
        _ => Ok(reply),
    }
}

/// The failure for an error of a connection or its login.
pub(crate) fn disconnected(error: io::Error) -> Failed {
    match error.kind() {
        ErrorKind::PermissionDenied => Cause::Login.failed(&error.to_string()),
        _ => Cause::Disconnected.failed(&error.to_string()),
    }
}

/// The address that ends a redirect, in which an IPv6 host may lack its brackets.
fn redirection(text: &str) -> Option<String> {
    let (host, port) = address::parse(text.rsplit(' ').next()?)?;
    Some(address::join(address::bare(host), port))
}

#[cfg(test)]
mod tests {
    use kvd::outcome::PREFIXES;

    use super::*;

    fn failed(text: &str) -> Failed {
        accepted(Reply::error(text.to_owned())).unwrap_err()
    }

    #[test]
    fn the_fate_decides_what_is_in_doubt_and_a_refusal_is_final() {
        for (prefix, fate) in PREFIXES {
            let failed = failed(&format!("{prefix} text"));
            assert_eq!(failed.cause.is_in_doubt(), *fate == Fate::Unknown);
            match fate {
                Fate::Unknown => assert!(failed.is_transient, "{prefix}"),
                Fate::Refused => assert!(!failed.is_transient, "{prefix}"),
                Fate::NotDone => {}
            }
        }
    }

    #[test]
    fn a_text_counts_only_with_its_prefix() {
        let to = |addr: &str| Cause::Redirected(addr.to_owned());
        for (text, cause) in [
            ("MOVED 7 ::1:6379", to("[::1]:6379")),
            ("REDIRECT replace.example:1", to("replace.example:1")),
            ("CLUSTERDOWN The cluster is down", Cause::Unavailable),
            ("CLUSTERDOWN a has been replaced by", Cause::Fenced),
            ("ERR a has been replaced by", Cause::Other),
            ("NOPERM User replacer has no", Cause::Forbidden),
            ("TRYAGAIN a is down: it has no quorum", Cause::Unavailable),
        ] {
            assert_eq!(failed(text).cause, cause, "{text}");
        }
    }
}
