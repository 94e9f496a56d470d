//! The blocking RESP client of the subcommands that talk to a running server.
//!
//! [`ConnectFlags`] or a URL give an [`Endpoint`], which opens authenticated [`Client`]s. I/O errors
//! do not name the address; callers add it. A [`Cluster`] also follows redirects and failovers.

mod cause;
mod cluster;
mod endpoint;
mod flags;
pub(crate) mod retry;
mod roster;
#[cfg(test)]
pub(crate) mod scripted;
pub(crate) mod shards;
mod slots;
mod source;
mod stream;

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use kvd_core::resp::{Reply, ReplyDecoder};

pub(crate) use self::cause::{Cause, accepted, disconnected};
pub(crate) use self::cluster::{Answer, Cluster, PING_TIME};
pub(crate) use self::endpoint::Endpoint;
pub(crate) use self::flags::{ConnectFlags, node_access, path_variable};
pub(crate) use self::slots::SlotSet;
pub(crate) use self::source::{SourceFlags, is_url};
pub(crate) use self::stream::Stream;

/// Longer than a node waits for a leader, and then for a majority or for the other shards.
pub(crate) const REPLY_TIME: Duration = Duration::from_secs(20);

/// The size of one read, and the amount of queued commands that triggers a write.
const BUFFER_BYTES: usize = 64 << 10;

#[expect(
    clippy::disallowed_methods,
    reason = "a subcommand is a blocking client, outside any node"
)]
pub(crate) fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// One connection. After an I/O error it must be dropped.
pub(crate) struct Client {
    stream: Stream,
    decoder: ReplyDecoder,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl Client {
    fn new(stream: Stream) -> Self {
        Client {
            stream,
            decoder: ReplyDecoder::new(),
            input: vec![0; BUFFER_BYTES],
            output: Vec::new(),
        }
    }

    /// Sends one command and waits for its reply. An error reply is `Ok(Reply::Error(..))`.
    pub(crate) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.send(args)?;
        self.receive()
    }

    /// Queues one command of a pipeline.
    pub(crate) fn send(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<()> {
        write!(self.output, "*{}\r\n", args.len())?;
        for arg in args {
            write!(self.output, "${}\r\n", arg.as_ref().len())?;
            self.output.extend_from_slice(arg.as_ref());
            self.output.extend_from_slice(b"\r\n");
        }
        if self.output.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Writes the queued commands.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.output)?;
        self.output.clear();
        self.stream.flush()
    }

    /// The next reply. Flushes before it waits.
    pub(crate) fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.decoder.next().map_err(io::Error::other)? {
                return Ok(reply);
            }
            self.flush()?;
            let count = self.stream.read(&mut self.input)?;
            if count == 0 {
                let text = "the server closed the connection";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
            self.decoder.feed(&self.input[..count]);
        }
    }

    /// The raw connection, positioned after the last reply received. Flush first.
    pub(crate) fn into_stream(mut self) -> Stream {
        self.stream.unread(self.decoder.into_undecoded());
        self.stream
    }
}

/// The elements of an array; none for any other reply.
pub(crate) fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        _ => &[],
    }
}

pub(crate) fn bytes(reply: &Reply) -> &[u8] {
    match reply {
        Reply::Bulk(bytes) => bytes,
        Reply::Simple(text) | Reply::Error(text) => text.as_bytes(),
        _ => &[],
    }
}

pub(crate) fn text(reply: &Reply) -> String {
    String::from_utf8_lossy(bytes(reply)).into_owned()
}

/// A number that is not negative, in either form.
pub(crate) fn integer(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Int(number) => u64::try_from(*number).ok(),
        _ => text(reply).parse().ok(),
    }
}

/// A value in a reply of names and values; null if there is none.
pub(crate) fn field<'r>(reply: &'r Reply, name: &str) -> &'r Reply {
    let mut pairs = items(reply).as_chunks::<2>().0.iter();
    let pair = pairs.find(|pair| bytes(&pair[0]) == name.as_bytes());
    pair.map_or(&Reply::Null, |pair| &pair[1])
}
