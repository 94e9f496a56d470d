//! Effects: the parsed form of commands about the connection, the node or the cluster.

use std::time::Duration;

use bytes::Bytes;

use crate::pubsub::{Family, Message};
use crate::resp::Reply;

/// An operation for the connection or the node to perform.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Only send this reply.
    Reply(Reply),
    /// Only send an error, whose text depends on `cluster-enabled`.
    Refuse {
        /// The text in cluster mode.
        cluster: &'static str,
        /// The text in standalone mode.
        single: &'static str,
    },
    /// Reply OK, then close the connection.
    Quit,
    /// Switch protocol, name and user, then describe the server.
    Hello(Hello),
    /// Reset the connection's state and reply `+RESET`.
    Reset,
    /// Check a password.
    Auth(Credentials),
    /// CLIENT REPLY.
    ReplyMode(ReplyMode),
    /// Inspect or change client connections.
    Client(Client),
    /// Inspect or change client tracking.
    Caching(Caching),
    /// Read or change settings.
    Config(Config),
    /// The text of INFO.
    Info {
        /// The sections asked for, in lower case; none means the default ones.
        sections: Vec<String>,
    },
    /// The wall clock: seconds and microseconds as an array of two strings.
    Time,
    /// Report this node's role.
    Role,
    /// Reply with the current time in seconds, since every acknowledged write is already on disk.
    LastSave,
    /// Read or reset the slow log.
    SlowLog(SlowLog),
    /// Read or reset latency statistics.
    Latency(Latency),
    /// Stream every command that this node receives.
    Monitor,
    /// Transfer leadership.
    TransferLeader(Successor),
    /// Add a voter, using its address as its name.
    AddNode {
        /// `host:port` of its Raft port.
        addr: String,
    },
    /// Remove the member with this id.
    RemoveNode(u64),
    /// End the process.
    Shutdown(Shutdown),
    /// Sleep on this connection, then reply OK.
    Sleep(Duration),
    /// Add a member.
    Join {
        /// The new member's name.
        name: String,
        /// `host:port` of its Raft port.
        addr: String,
        /// Whether it joins as a voter.
        voter: bool,
    },
    /// Bootstrap a cluster on a node that has none.
    Found,
    /// Join an existing cluster from a node that has none.
    Enter {
        /// `host:port` of members' Raft ports.
        members: Vec<String>,
    },
    /// Compare the contents of all members.
    Compare,
    /// Take or read an online backup.
    Backup(Backup),
    /// Remove a member.
    Leave {
        /// The member's name.
        name: String,
    },
    /// Describe the cluster topology.
    Cluster(Cluster),
    /// Switch this connection to local reads.
    ReadOnly,
    /// Switch this connection back to the server's default read level.
    ReadWrite,
    /// ASKING: mark the client as cluster-aware.
    Asking,
    /// Start queueing.
    Multi,
    /// Execute the queued commands.
    Exec,
    /// Discard the queued commands.
    Discard,
    /// Make the next EXEC depend on these keys.
    Watch {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Forget the watched keys.
    Unwatch,
    /// Subscribe to channels or patterns.
    Subscribe {
        /// Whether the names are channels, patterns or shard channels.
        family: Family,
        /// The names.
        names: Vec<Bytes>,
    },
    /// Unsubscribe from channels or patterns.
    Unsubscribe {
        /// Whether the names are channels, patterns or shard channels.
        family: Family,
        /// The names; none means all of them.
        names: Vec<Bytes>,
    },
    /// Publish a message.
    Publish(Message),
    /// Inspect this node's subscriptions.
    Topics(Topics),
    /// Reply with the number of other members that have this connection's last write.
    Wait {
        /// Reply as soon as this many have it.
        replicas: u64,
        /// The longest wait; `None` waits forever.
        timeout: Option<Duration>,
    },
}

/// The result of a session command that only replies.
pub(crate) fn ok(reply: Reply) -> Result<Effect, Reply> {
    Ok(Effect::Reply(reply))
}

/// HELLO.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hello {
    /// 2 or 3; `None` keeps the current version.
    pub protocol: Option<u8>,
    /// Checked before the other options take effect.
    pub auth: Option<Credentials>,
    /// The connection's new name; empty clears it.
    pub name: Option<Bytes>,
}

/// A user's name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// None means the default user.
    pub username: Option<Bytes>,
    /// As the client sent it.
    pub password: Bytes,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials")
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// CLIENT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Client {
    /// The client id.
    Id,
    /// Describes this connection.
    Info,
    /// Describes all matching connections.
    List {
        /// Only these client ids; `None` means all.
        ids: Option<Vec<u64>>,
        /// Only connections of this type.
        kind: Option<ClientKind>,
    },
    /// Sets the connection's name; empty clears it.
    SetName(Bytes),
    /// The connection's name.
    GetName,
    /// Sets the name or version of the client library.
    SetInfo(LibraryInfo, Bytes),
    /// Closes the one connection from this address.
    KillAddr(String),
    /// Closes all connections that match.
    Kill(KillFilter),
    /// The client supports `REDIRECT` replies.
    Redirectable,
    /// Unblocks a client that is in WAIT or a blocking command.
    Unblock {
        /// The client id.
        id: u64,
        /// The reply that the blocked client gets.
        with: Unblocked,
    },
    /// Pauses clients.
    Pause {
        /// The length of the pause.
        time: Duration,
        /// Pause all commands, not only writes.
        all: bool,
    },
    /// Ends the pause.
    Unpause,
}

/// Client tracking, which supports client-side caching.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caching {
    /// CLIENT TRACKING ON.
    Begin(TrackingOptions),
    /// CLIENT TRACKING OFF.
    End,
    /// CLIENT CACHING: whether to track the next command's keys; `None` is an invalid argument.
    Next(Option<bool>),
    /// The id of the client that receives this connection's invalidations.
    Redirection,
    /// CLIENT TRACKINGINFO.
    Info,
}

/// CLIENT TRACKING ON.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TrackingOptions {
    /// The id of the client that receives this connection's invalidations.
    pub redirect: Option<i64>,
    /// Invalidate every key with one of the prefixes, whether or not it was read.
    pub broadcast: bool,
    /// The prefixes; none means all keys.
    pub prefixes: Vec<Bytes>,
    /// Track only the keys read after CLIENT CACHING YES.
    pub opt_in: bool,
    /// Do not track the keys read after CLIENT CACHING NO.
    pub opt_out: bool,
    /// Send no invalidation for the client's own writes.
    pub no_loop: bool,
}

/// PUBSUB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Topics {
    /// The names that have subscribers.
    Names {
        /// Whether the names are channels, patterns or shard channels.
        family: Family,
        /// Only those that match.
        pattern: Option<Bytes>,
    },
    /// The number of subscribers of each name.
    Subscribers {
        /// Whether the names are channels, patterns or shard channels.
        family: Family,
        /// The names.
        names: Vec<Bytes>,
    },
    /// The number of subscribed patterns.
    Patterns,
}

/// The reply of a client that CLIENT UNBLOCK wakes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unblocked {
    /// The same reply as after a timeout.
    Timeout,
    /// An error.
    Error,
}

/// SLOWLOG.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlowLog {
    /// The latest entries; none means all.
    Get(Option<usize>),
    /// The number of entries.
    Len,
    /// Clears the log.
    Reset,
}

/// LATENCY.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Latency {
    /// The latest and the longest spike of each event.
    Latest,
    /// All spikes of an event.
    History(String),
    /// Clears the spikes of these events, or of all if the list is empty.
    Reset(Vec<String>),
    /// The latency histograms of these commands, or of all if the list is empty.
    Histogram(Vec<String>),
}

/// BACKUP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backup {
    /// Take a backup for this connection, and return its log index and length.
    Open,
    /// Read a chunk at this offset.
    Read(u64),
    /// Delete the backup.
    Close,
}

/// The target of a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Successor {
    /// The most suitable member.
    Any,
    /// The node that received the command.
    This,
    /// A member by its name, or by its id in hex digits.
    Named(String),
}

/// The filter of CLIENT KILL. A connection must match every given field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KillFilter {
    /// The client id.
    pub id: Option<u64>,
    /// The client's address.
    pub addr: Option<String>,
    /// The server address that the client connected to.
    pub local_addr: Option<String>,
    /// The type.
    pub kind: Option<ClientKind>,
    /// Do not close the calling connection.
    pub skip_me: bool,
}

/// Which replies a client wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyMode {
    /// All.
    On,
    /// None.
    Off,
    /// Skip the next reply.
    Skip,
}

/// The types of connections that CLIENT LIST distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientKind {
    /// Any ordinary client.
    Normal,
    /// A primary of this replica; kvd has none.
    Master,
    /// A replica of this primary; kvd has none.
    Replica,
    /// A subscriber.
    PubSub,
}

/// The client library attribute that CLIENT SETINFO sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LibraryInfo {
    /// `lib-name`
    Name,
    /// `lib-ver`
    Version,
}

/// CONFIG.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Config {
    /// All settings whose names match one of these patterns.
    Get(Vec<Bytes>),
    /// Sets these settings atomically. Names are in lower case.
    Set(Vec<(String, Bytes)>),
    /// Sets INFO's counters to zero.
    ResetStat,
    /// Writes the current settings back to the config file.
    Rewrite,
}

/// The CLUSTER subcommands that describe the topology.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cluster {
    /// The mapping of slots to nodes.
    Slots,
    /// The slot map in the format of CLUSTER SHARDS.
    Shards,
    /// The members in the text format of CLUSTER NODES.
    Nodes,
    /// The state of the cluster, as text.
    Info,
    /// This node's identity.
    MyId,
    /// This node's connections to the other members.
    Links,
    /// The CLUSTER NODES lines of this node id's replicas.
    Replicas(String),
}

/// SHUTDOWN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shutdown {
    /// Do not wait for in-flight requests.
    pub now: bool,
    /// FORCE: shut down despite errors.
    pub force: bool,
    /// Cancel a shutdown in progress.
    pub abort: bool,
}
