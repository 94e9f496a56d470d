//! `kvd acl import`: copies users from Redis's files or from a running server.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvd::config::{users_in_file, users_in_list};
use kvd::exit;
use kvd_core::command::replicated::acl::{self, DEFAULT_USER, Declared, Reading, User};
use kvd_core::level::Redis;
use kvd_core::resp::Reply;

use super::remote::Remote;
use crate::Failed;
use crate::client::shards::{Layout, Shard};
use crate::client::{ConnectFlags, SourceFlags, disconnected, is_url};
use crate::output::{printable, say};

/// Longer than a node waits for a leader and a majority.
const REPLY_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum AclCommand {
    /// Copy users into a running cluster, on all its shards. Users of the same names are replaced, and others stay
    Import(ImportFlags),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ImportFlags {
    #[arg(
        help = "ACL file, redis.conf, - for the output of ACL LIST on standard input, or server: \
                  redis[s]://[[USER]:PASSWORD@]HOST[:PORT]"
    )]
    source: PathBuf,
    /// Check and list the users, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Give all channels to users whose rules name none, as Redis 6 does
    #[arg(long)]
    all_channels: bool,
    #[command(flatten)]
    server: SourceFlags,
    #[command(flatten)]
    connect: ConnectFlags,
}

/// `kvd acl`.
pub(crate) fn acl(AclCommand::Import(flags): &AclCommand) -> Result<(), Failed> {
    let mut users = read(flags)?;
    if users.is_empty() {
        return Err(Failed::new(exit::CONFIG, "the source declares no users"));
    }
    for warning in users.iter().filter_map(Declared::warning) {
        say!("{warning}");
    }
    // Every Redis has this user until it is changed. Copying it could only open the cluster.
    let is_stock =
        |one: &mut Declared| one.name == DEFAULT_USER && one.is_like(&User::local_default(None));
    if users.extract_if(.., is_stock).next().is_some() {
        say!(
            "user 'default' stays as it is: in the source it needs no password and has all permissions"
        );
    }
    if flags.dry_run {
        for user in &users {
            say!("user '{}' would be imported", acl::quoted(&user.name));
        }
        return Ok(());
    }
    let node = Remote::connect(&flags.connect, REPLY_TIME)?;
    let layout = Layout::of(&node.endpoint);
    match layout.map_err(|error| disconnected(error).at(&node.endpoint))? {
        Layout::Sharded(shards) if shards.fenced.is_none() => {
            return import_on_each(&shards.all, &users);
        }
        Layout::Sharded(shards) => say!(
            "note: this cluster does not serve as {}, so no other shard gets the users",
            shards.own
        ),
        Layout::Unknown => say!(
            "note: the login lacks +shard|status, so if the cluster has shards, only this node's shard gets \
             the users"
        ),
        Layout::Whole => {}
    }
    import(node, &users, "")
}

/// Every shard has its own users. One that fails does not keep them from the others.
fn import_on_each(shards: &[Shard], users: &[Declared]) -> Result<(), Failed> {
    let (mut missed, mut code) = (Vec::new(), exit::OK);
    for shard in shards {
        let member = shard.member().map_err(|it| Failed::new(exit::IO, it));
        let imported = member
            .and_then(|member| Remote::open(member.clone(), REPLY_TIME))
            .and_then(|node| import(node, users, &format!("{}: ", shard.name())));
        if let Err(failed) = imported {
            say!("warning: {}", failed.message);
            missed.push(shard.name());
            code = failed.code;
        }
    }
    if missed.is_empty() {
        return Ok(());
    }
    let text = format!("the users have not all reached {}", missed.join(", "));
    Err(Failed::new(code, text).with_hint(Some(
        "remove the cause, and repeat the command. If the import has changed your own password, use the old \
         password and give a member of that shard as --addr",
    )))
}

/// `prefix` names the node's shard.
fn import(mut node: Remote, users: &[Declared], prefix: &str) -> Result<(), Failed> {
    let mut users = Vec::from_iter(users);
    let needs_no_password = |one: &&Declared| one.name == DEFAULT_USER && one.user.is_open();
    if let Some(at) = users.iter().position(needs_no_password)
        && !is_open(&mut node)?
    {
        users.remove(at);
        say!(
            "{prefix}user 'default' stays as it is: in the source it needs no password, which would open \
             this cluster to anyone; ACL SETUSER changes it"
        );
    }
    // This command's own user goes last, since it may lose the permission to change the others.
    let own = node.endpoint.user().unwrap_or(DEFAULT_USER).to_vec();
    users.sort_by_key(|user| user.name == own);
    if users.iter().any(|user| user.name == own) && !users.iter().copied().any(may_change_users) {
        say!(
            "warning: {prefix}no imported user may change users; if no existing user may either, changing \
             users needs --acl-recovery"
        );
    }
    for user in users {
        set_user(&mut node, user)?;
        say!("{prefix}user '{}' imported", acl::quoted(&user.name));
    }
    Ok(())
}

/// Whether the node is known to admit clients without a password.
fn is_open(node: &mut Remote) -> Result<bool, Failed> {
    let Reply::Array(fields) = node.call(&["ACL", "GETUSER", "default"])? else {
        return Ok(false);
    };
    let Some(Reply::Array(flags)) = fields.get(1) else {
        return Ok(false);
    };
    Ok(flags.contains(&Reply::bulk("on")) && flags.contains(&Reply::bulk("nopass")))
}

fn may_change_users(Declared { name, user, .. }: &Declared) -> bool {
    let request: [&[u8]; 3] = [b"ACL", b"SETUSER", b"name"];
    user.enabled && acl::dry_run(name, user, &request, Redis::NEWEST) == Reply::Ok
}

fn set_user(node: &mut Remote, user: &Declared) -> Result<(), Failed> {
    let start = vec![b"ACL".to_vec(), b"SETUSER".to_vec(), user.name.clone()];
    match node.call(&[start, user.rules()].concat())? {
        Reply::Ok => Ok(()),
        reply => Err((node.refused(&reply))
            .at(format_args!("user '{}'", acl::quoted(&user.name)))
            .or_hint("remove the cause, and repeat the command")),
    }
}

/// All users of the source, checked.
fn read(flags: &ImportFlags) -> Result<Vec<Declared>, Failed> {
    let invalid = |error| Failed::new(exit::CONFIG, error).with_hint(Some("no user was changed"));
    if !is_url(&flags.source) {
        let is_stdin = flags.source == Path::new("-");
        let path = if is_stdin {
            Path::new("/dev/stdin")
        } else {
            &flags.source
        };
        return users_in_file(path, flags.all_channels).map_err(invalid);
    }
    let server = flags.server.endpoint(&flags.source.to_string_lossy());
    let server = server.map_err(|error| Failed::new(exit::USAGE, error))?;
    let mut source = Remote::open(server, REPLY_TIME)?;
    let mut text = String::new();
    match source.call(&["ACL", "LIST"])? {
        Reply::Array(lines) => {
            for line in lines {
                let Reply::Bulk(line) = line else {
                    return Err(source.refused(&line));
                };
                text.extend([&*String::from_utf8_lossy(&line), "\n"]);
            }
        }
        reply => {
            let hint = "the URL must log in as a user who may run ACL LIST";
            return Err(source.refused(&reply).with_hint(Some(hint)));
        }
    }
    let reading = Reading {
        all_channels: flags.all_channels,
        is_from_server: true,
    };
    let name = printable(&format!("ACL LIST of {}", source.endpoint));
    users_in_list(&name, &text, reading).map_err(|error| {
        let hint = "no user was changed; save the output of ACL LIST, edit it, and import the file";
        invalid(error).with_hint(Some(hint))
    })
}
