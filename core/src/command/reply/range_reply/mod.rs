//! Range reads: commands such as LRANGE, whose work is proportional to their reply.
//!
//! Their functions write the reply piece by piece. For a connection it is encoded straight into the
//! output buffer; for a script, a transaction or a worker it becomes a [`Reply`].

mod tree;

#[cfg(test)]
mod tests;

use self::tree::TreeBuilder;
use crate::command::{Call, Failure, Flags, Spec, contained, too_long};
use crate::keyspace::View;
use crate::resp::reply::PART_BYTES;
use crate::resp::writer::Aggregate;
use crate::resp::{OutputBuffer, Protocol, Reply};
use crate::{resp, storage};

type Written = Result<(), Failure>;

/// The function of a range read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RangeFn(pub(crate) fn(&Call<'_>, &View<'_>, &mut RangeReply<'_>) -> Written);

impl PartialEq for RangeFn {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::fn_addr_eq(self.0, other.0)
    }
}

impl Eq for RangeFn {}

/// Like [`Spec::read`], for a function that writes to a [`RangeReply`].
macro_rules! range_read {
    ($name:expr, $arity:expr, $function:expr) => {{
        use $crate::command::reply::range_reply::{RangeFn, RangeReply};
        const FUNCTION: RangeFn = RangeFn($function);
        Spec::read($name, $arity, |call, view| {
            RangeReply::build(call, |reply| FUNCTION.0(call, view, reply))
        })
        .range(FUNCTION)
    }};
}
pub(crate) use range_read;

impl Spec {
    pub(crate) const fn range(mut self, function: RangeFn) -> Spec {
        self.flags.traits.range = Some(function);
        self.flags(Flags::COSTLY)
    }

    /// Whether [`run_range`] can execute it.
    #[doc(hidden)]
    pub fn is_range_read(&self) -> bool {
        self.flags.traits.range.is_some()
    }
}

/// Runs a range read and appends its reply to `out`. Returns false, and appends nothing, if the
/// reply is an error, as it is when it exceeds `call.room`.
pub fn run_range(
    spec: &Spec,
    call: &Call<'_>,
    view: &View<'_>,
    protocol: Protocol,
    out: &mut OutputBuffer,
) -> Result<bool, storage::Error> {
    let RangeFn(function) = spec.flags.traits.range.expect("the row is a range read");
    if !spec.accepts(call.args.len()) {
        return Ok(false);
    }
    let mark = out.mark();
    let written = contained(spec, || {
        let output = Output::Encoded(out, protocol);
        RangeReply::write(call, output, |reply| function(call, view, reply))
    });
    if written.is_err() {
        out.roll_back(&mark);
    }
    match written {
        Ok(()) => Ok(true),
        Err(Failure::Answer(_)) => Ok(false),
        Err(Failure::Engine(error)) => Err(error),
    }
}

/// A reply under construction: each aggregate's length, then its elements.
///
/// A method fails once the reply is certain to exceed the limit. Sizes are counted as by
/// [`Reply::bytes`], whatever the output, because they decide the replies of logged commands.
pub(crate) struct RangeReply<'o> {
    output: Output<'o>,
    /// The bytes that are left after the overhead of all announced elements.
    room: usize,
    /// The elements that were announced and are not written yet.
    missing: usize,
}

enum Output<'o> {
    Encoded(&'o mut OutputBuffer, Protocol),
    Tree(&'o mut TreeBuilder),
}

impl<'o> RangeReply<'o> {
    /// The reply that `fill` writes.
    pub(crate) fn build(
        call: &Call<'_>,
        fill: impl FnOnce(&mut RangeReply<'_>) -> Written,
    ) -> Result<Reply, Failure> {
        let mut tree = TreeBuilder::default();
        RangeReply::write(call, Output::Tree(&mut tree), fill)?;
        Ok(tree.finish())
    }

    fn write(
        call: &Call<'_>,
        output: Output<'o>,
        fill: impl FnOnce(&mut RangeReply<'_>) -> Written,
    ) -> Written {
        let mut reply = RangeReply {
            output,
            room: call.room.saturating_sub(PART_BYTES),
            missing: 1,
        };
        fill(&mut reply)?;
        assert_eq!(reply.missing, 0, "the reply has its announced length");
        match call.room < PART_BYTES {
            true => Err(too_long().into()),
            false => Ok(()),
        }
    }

    pub(crate) fn array(&mut self, len: u64) -> Written {
        self.aggregate(Aggregate::Array, len)
    }

    pub(crate) fn set(&mut self, len: u64) -> Written {
        self.aggregate(Aggregate::Set, len)
    }

    /// Begins a map, whose keys and values follow alternately.
    pub(crate) fn map(&mut self, pairs: u64) -> Written {
        self.aggregate(Aggregate::Map, pairs)
    }

    /// Begins an array for `len` calls of [`Self::scored`]. The row's shape must be `FlatPairs`.
    pub(crate) fn scored_array(&mut self, len: u64) -> Written {
        self.count(len, 0)?;
        self.take_room(len.saturating_mul(2 * PART_BYTES as u64))?;
        match &mut self.output {
            Output::Encoded(out, protocol) => {
                let parts = if *protocol == Protocol::Resp2 { 2 } else { 1 };
                out.put_aggregate(Aggregate::Array, parts * len as usize, *protocol);
            }
            Output::Tree(tree) => tree.begin(Aggregate::Array, len as usize),
        }
        Ok(())
    }

    /// Writes the pair of a member and its score.
    pub(crate) fn scored(&mut self, member: &[u8], score: f64) -> Written {
        self.count(0, member.len())?;
        let score = Reply::Double(score);
        match &mut self.output {
            Output::Encoded(out, protocol) => {
                if *protocol == Protocol::Resp3 {
                    out.put_aggregate(Aggregate::Array, 2, *protocol);
                }
                out.put_value(member);
                resp::write(&score, *protocol, out);
            }
            Output::Tree(tree) => {
                let member = tree.copy(member);
                tree.push(Reply::Array(vec![member, score]));
            }
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> Written {
        self.count(0, bytes.len())?;
        match &mut self.output {
            Output::Encoded(out, _) => out.put_value(bytes),
            Output::Tree(tree) => {
                let bulk = tree.copy(bytes);
                tree.push(bulk);
            }
        }
        Ok(())
    }

    /// As [`Self::bulk`], without copying a long string.
    pub(crate) fn owned_bulk(&mut self, bytes: Vec<u8>) -> Written {
        self.count(0, bytes.len())?;
        self.put(Reply::bulk(bytes.into_boxed_slice()));
        Ok(())
    }

    pub(crate) fn null_array(&mut self) -> Written {
        self.count(0, 0)?;
        self.put(Reply::NullArray);
        Ok(())
    }

    fn aggregate(&mut self, kind: Aggregate, len: u64) -> Written {
        let parts = if kind == Aggregate::Map { 2 } else { 1 };
        self.count(len.saturating_mul(parts), 0)?;
        match &mut self.output {
            Output::Encoded(out, protocol) => out.put_aggregate(kind, len as usize, *protocol),
            Output::Tree(tree) => tree.begin(kind, len as usize),
        }
        Ok(())
    }

    fn put(&mut self, element: Reply) {
        match &mut self.output {
            Output::Encoded(out, protocol) => resp::write(&element, *protocol, out),
            Output::Tree(tree) => tree.push(element),
        }
    }

    /// Counts one element, which has `bytes` of its own and announces `children` others.
    #[inline(always)]
    fn count(&mut self, children: u64, bytes: usize) -> Written {
        assert!(self.missing > 0, "the element was announced");
        let overhead = children.saturating_mul(PART_BYTES as u64);
        self.take_room(overhead.saturating_add(bytes as u64))?;
        self.missing = self.missing - 1 + children as usize;
        Ok(())
    }

    #[inline(always)]
    fn take_room(&mut self, bytes: u64) -> Written {
        if bytes > self.room as u64 {
            return Err(too_long().into());
        }
        self.room -= bytes as usize;
        Ok(())
    }
}
