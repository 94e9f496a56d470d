//! `kvd member`: lists and changes the members of a running cluster, through any of them.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use kvd::metrics::status::{ClusterStatus, Member, Role};
use kvd::{exit, progress};
use kvd_core::resp::Reply;

use super::remote::Remote;
use crate::client::{ConnectFlags, Endpoint};
use crate::output::{self, printable, say};
use crate::{Failed, logging, status};

/// Longer than a node works on a membership change before it replies TIMEOUT.
const REPLY_TIME: Duration = Duration::from_secs(180);

/// How often the progress of a new member is fetched.
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
// The connection flags may come before or after the subcommand.
#[command(mut_args = |arg: clap::Arg| arg.global(true))]
pub(crate) struct MemberFlags {
    #[command(subcommand)]
    command: MemberCommand,
    #[command(flatten)]
    connect: ConnectFlags,
}

#[derive(Debug, clap::Subcommand)]
enum MemberCommand {
    /// List the members with their roles and addresses
    List {
        /// Print a JSON array
        #[arg(long)]
        json: bool,
    },
    /// Add an empty, running node and wait until it has caught up; or promote a learner
    Add {
        /// Name for the member
        name: String,
        /// Its Raft address, HOST:PORT
        raft_addr: String,
        /// Add a read replica that does not vote
        #[arg(long, alias = "nonvoter")]
        learner: bool,
    },
    /// Remove a member for good; its data directory cannot join again
    Remove {
        /// Name or id
        member: String,
    },
    /// Move leadership to another voter
    Transfer {
        /// Name or id [default: the most up-to-date follower]
        member: Option<String>,
    },
}

/// `kvd member`.
pub(crate) fn member(flags: &MemberFlags) -> Result<(), Failed> {
    let mut node = Remote::connect(&flags.connect, REPLY_TIME)?;
    match &flags.command {
        MemberCommand::List { json } => list(&node.endpoint, *json),
        MemberCommand::Add {
            name,
            raft_addr,
            learner,
        } => add(&mut node, name, raft_addr, *learner),
        MemberCommand::Remove { member } => remove(&mut node, member),
        MemberCommand::Transfer { member } => transfer(&mut node, member.as_deref()),
    }
}

fn list(endpoint: &Endpoint, json: bool) -> Result<(), Failed> {
    let status = status::fetch(endpoint)?;
    if !status.quorum {
        logging::print(format!("kvd: {}\n", printable(&status.summary)));
    }
    if json {
        say!("{}", serde_json::json!(status.members));
        return Ok(());
    }
    let rows = status.members.into_iter().map(|member| {
        let role = status::role_name(member.role).to_owned();
        let state = if member.reachable {
            "up"
        } else {
            "unreachable"
        };
        [
            member.name,
            member.id,
            role,
            state.to_owned(),
            member.client_addr,
            member.raft_addr,
        ]
    });
    say!(
        "{}",
        output::table(
            ["NAME", "ID", "ROLE", "STATE", "ADDRESS", "RAFT ADDRESS"],
            rows
        )
    );
    Ok(())
}

fn add(node: &mut Remote, name: &str, raft_addr: &str, learner: bool) -> Result<(), Failed> {
    let mut join = vec!["JOIN", name, raft_addr];
    join.extend(learner.then_some("NONVOTER"));
    let endpoint = &node.endpoint.clone();
    let is_catching_up = || {
        status::fetch(endpoint).is_ok_and(|status| {
            status.quorum && find(&status, name).is_some_and(|new| new.reachable)
        })
    };
    std::thread::scope(|scope| {
        let (_joining, ended) = mpsc::channel();
        scope.spawn(move || show_catch_up(endpoint, name, &ended));
        loop {
            match node.call(&join)? {
                Reply::Ok => return Ok(()),
                // JOIN replies after a minute at most, and repeating it continues the wait.
                reply if reply.error_prefix() == Some("TIMEOUT") && is_catching_up() => {}
                reply => return Err(node.refused(&reply)),
            }
        }
    })?;
    say!(
        "added {} as a {}",
        printable(name),
        if learner { "learner" } else { "voter" }
    );
    Ok(())
}

/// Draws the entries that a new member has applied, until the sender of `ended` is dropped.
fn show_catch_up(endpoint: &Endpoint, name: &str, ended: &mpsc::Receiver<()>) {
    let bar = progress::items("catching up", Some(1));
    while !bar.is_hidden() {
        if let Ok(status) = status::fetch(endpoint) {
            let applied = find(&status, name).and_then(|new| new.details.applied_index);
            bar.set_length(status.commit_index);
            bar.set_position(applied.unwrap_or(0));
            bar.set_message(match applied {
                None => "waiting for the node",
                Some(0) => "receiving data",
                Some(_) => "applying the log",
            });
        }
        if ended.recv_timeout(POLL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

fn remove(node: &mut Remote, member: &str) -> Result<(), Failed> {
    let status = status::fetch(&node.endpoint)?;
    // A name that is not listed may belong to a pending JOIN, which LEAVE cancels.
    let name = find(&status, member).map_or(member, |found| &found.name);
    let remaining = status
        .members
        .iter()
        .filter(|other| other.role != Role::Learner && other.name != name);
    let (voters, up) = (
        remaining.clone().count(),
        remaining.filter(|voter| voter.reachable).count(),
    );
    if status.quorum && voters > 0 && up <= voters / 2 {
        let message = format!(
            "removing '{name}' would lose the quorum: {up} of the other {voters} voters can be reached"
        );
        return Err(Failed::new(exit::CONFIG, printable(&message))
            .with_hint(Some("first start or remove the unreachable members")));
    }
    expect_ok(node, &["LEAVE", name])?;
    say!(
        "removed {}; stop it. Its data directory cannot join again, but may hold backups",
        printable(name)
    );
    Ok(())
}

fn transfer(node: &mut Remote, member: Option<&str>) -> Result<(), Failed> {
    let mut command = vec!["RAFT.TRANSFER_LEADER"];
    if let Some(member) = member {
        let status = status::fetch(&node.endpoint)?;
        if find(&status, member).is_none_or(|found| found.role == Role::Learner) {
            let message = format!("'{}' is not a voter", printable(member));
            return Err(Failed::new(exit::CONFIG, message).with_hint(Some("kvd member list")));
        }
        command.push(member);
    }
    expect_ok(node, &command)?;
    // The transfer has succeeded, even if this node does not know the new leader yet.
    let leader = member
        .map(str::to_owned)
        .or_else(|| status::fetch(&node.endpoint).ok()?.leader);
    say!(
        "{} is the leader",
        printable(leader.as_deref().unwrap_or("another member"))
    );
    Ok(())
}

fn find<'a>(status: &'a ClusterStatus, name_or_id: &str) -> Option<&'a Member> {
    let mut members = status.members.iter();
    let named = members.clone().find(|member| member.name == name_or_id);
    named.or_else(|| members.find(|member| member.id == name_or_id))
}

fn expect_ok(node: &mut Remote, command: &[&str]) -> Result<(), Failed> {
    match node.call(command)? {
        Reply::Ok => Ok(()),
        reply => Err(node.refused(&reply)),
    }
}
