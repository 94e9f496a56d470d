//! Streamed reads, whose functions write the reply piece by piece.
//!
//! For a connection the reply is encoded straight into the output buffer, or into a [`ReplySink`] if
//! it may be long. For a script, a transaction or a log entry it becomes a [`Reply`].
//!
//! A *range read* is a streamed read such as LRANGE, whose work is proportional to its reply. A
//! limit on the reply therefore makes it cheap.

mod encoder;
mod tree;
mod writer;

#[cfg(test)]
mod tests;

use self::encoder::Encoder;
pub use self::encoder::{ReplySink, stream_reply};
use self::writer::Output;
pub(crate) use self::writer::{Heading, Listing, RangeReply, Written};
use crate::command::{Call, Failure, Flags, Spec, args, contained};
use crate::keyspace::View;
use crate::resp::{OutputBuffer, Protocol, Reply};
use crate::storage;

/// The room of a range read on an I/O thread. With a longer reply it starts again on a worker.
///
/// It also decides whether JSON.GET stays in a log entry, so changing it needs a feature level.
pub const INLINE_RANGE_BYTES_MAX: usize = 128 << 10;

pub(crate) type StreamFn = fn(&Call<'_>, &View<'_>, &mut RangeReply<'_>) -> Written;

/// The column of a streamed read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Streamed {
    function: StreamFn,
    is_range: bool,
}

impl PartialEq for Streamed {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::fn_addr_eq(self.function, other.function)
    }
}

impl Eq for Streamed {}

/// Like [`Spec::read`], for a function that writes to a [`RangeReply`].
macro_rules! streamed_read {
    ($name:expr, $arity:expr, $function:expr) => {{
        use $crate::command::reply::range_reply::{RangeReply, StreamFn};
        const FUNCTION: StreamFn = $function;
        Spec::read($name, $arity, |call, view| {
            RangeReply::build(call, |reply| FUNCTION(call, view, reply))
        })
        .streamed(FUNCTION)
    }};
}
pub(crate) use streamed_read;

/// Like [`streamed_read`], for a range read.
macro_rules! range_read {
    ($name:expr, $arity:expr, $function:expr) => {
        $crate::command::reply::range_reply::streamed_read!($name, $arity, $function).range()
    };
}
pub(crate) use range_read;

impl Spec {
    /// The same read with a function that writes the same reply piece by piece.
    pub(crate) const fn streamed(mut self, function: StreamFn) -> Spec {
        self.flags.traits.streamed = Some(Streamed {
            function,
            is_range: false,
        });
        self
    }

    pub(crate) const fn range(mut self) -> Spec {
        if let Some(streamed) = &mut self.flags.traits.streamed {
            streamed.is_range = true;
        }
        self.flags(Flags::COSTLY)
    }

    /// Whether [`run_streamed`] can execute it.
    #[doc(hidden)]
    pub fn is_streamed(&self) -> bool {
        self.flags.traits.streamed.is_some()
    }

    /// Whether it is a streamed read whose work is proportional to its reply.
    #[doc(hidden)]
    pub fn is_range_read(&self) -> bool {
        matches!(self.flags.traits.streamed, Some(streamed) if streamed.is_range)
    }
}

/// Runs a range read, or a streamed read that is not costly, and appends its reply to `out`. Returns
/// false, and appends nothing, if the reply is an error, as it is when it exceeds `call.room`.
pub fn run_range(
    spec: &Spec,
    call: &Call<'_>,
    view: &View<'_>,
    protocol: Protocol,
    out: &mut OutputBuffer,
) -> Result<bool, storage::Error> {
    let mark = out.mark();
    let encoder = Encoder {
        out,
        protocol,
        sink: None,
    };
    let written = run(spec, call, view, encoder).map(|written| written.is_ok());
    if !matches!(written, Ok(true)) {
        out.roll_back(&mark);
    }
    written
}

/// Runs a streamed read into `sink`. The inner error is the reply, and replaces what `sink` has got.
pub fn run_streamed(
    spec: &Spec,
    call: &Call<'_>,
    view: &View<'_>,
    protocol: Protocol,
    sink: &mut dyn ReplySink,
) -> Result<Result<(), Reply>, storage::Error> {
    let encoder = Encoder {
        out: &mut Encoder::buffer(),
        protocol,
        sink: Some(sink),
    };
    run(spec, call, view, encoder)
}

fn run(
    spec: &Spec,
    call: &Call<'_>,
    view: &View<'_>,
    encoder: Encoder<'_>,
) -> Result<Result<(), Reply>, storage::Error> {
    let Streamed { function, .. } = spec.flags.traits.streamed.expect("the row is streamed");
    if !spec.accepts(call.args.len()) {
        return Ok(Err(args::wrong_arity(spec)));
    }
    let write = || {
        RangeReply::write(call, Output::Encoded(encoder), |reply| {
            function(call, view, reply)
        })
    };
    let written = view.command_limit().enforce(|| contained(spec, write));
    match written {
        Ok(()) => Ok(Ok(())),
        Err(Failure::Answer(reply)) => Ok(Err(reply)),
        Err(Failure::Engine(error)) => Err(error),
    }
}
