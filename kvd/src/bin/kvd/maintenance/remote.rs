//! A connection to a running node whose errors are a subcommand's failures.

use std::time::Duration;

use kvd::exit;
use kvd_core::resp::Reply;

use crate::Failed;
use crate::client::{Client, ConnectFlags, Endpoint, disconnected};

/// A node that does not answer HELLO, which every user may send, in this time is hung.
const GREETING_TIME: Duration = Duration::from_secs(10);

pub(super) struct Remote {
    pub(super) endpoint: Endpoint,
    client: Client,
}

impl Remote {
    /// Connects and authenticates. `timeout` limits the wait for each later reply.
    pub(super) fn connect(flags: &ConnectFlags, timeout: Duration) -> Result<Self, Failed> {
        Self::open(flags.endpoint()?, timeout)
    }

    /// The same for any server.
    pub(super) fn open(endpoint: Endpoint, timeout: Duration) -> Result<Self, Failed> {
        let client = endpoint
            .connect(GREETING_TIME)
            .and_then(|mut probe| probe.call(&["HELLO"]))
            .and_then(|_| endpoint.connect(timeout))
            .map_err(|error| disconnected(error).at(&endpoint))?;
        Ok(Remote { endpoint, client })
    }

    /// Sends a command. The reply may be an error.
    pub(super) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply, Failed> {
        self.client
            .call(args)
            .map_err(|error| disconnected(error).at(&self.endpoint))
    }

    /// The failure for an error reply, or for a reply of the wrong type.
    pub(super) fn refused(&self, reply: &Reply) -> Failed {
        let text = match reply {
            Reply::Error(text) => text.replace(char::is_control, " "),
            _ => "unexpected reply; is this a kvd node?".to_owned(),
        };
        let hint = (reply.error_prefix() == Some("NOAUTH"))
            .then_some("use --password-file or --password, and --user");
        Failed::new(exit::CONFIG, format!("{}: {text}", self.endpoint)).with_hint(hint)
    }
}
