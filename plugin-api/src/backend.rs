//! The traits that an engine implements in safe Rust: [`Backend`] and [`View`].

use std::path::Path;

use crate::{Caps, Error, ErrorKind, Limits, OptionSpec, Options, Result};

/// The position of a state in the host's log.
///
/// `index` orders marks; `data` belongs to the host: an engine stores it, returns it, and never
/// reads it. [`Mark::default`] means "nothing was ever written".
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mark {
    /// Position in the host's history; grows, or stays the same, with each write.
    pub index: u64,
    /// Opaque bytes from the host, at most 64 KiB.
    pub data: Vec<u8>,
}

impl Mark {
    /// The mark as bytes, for an engine that stores it under a key: the index, little-endian, then
    /// the host's bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.index.to_le_bytes()[..], &self.data].concat()
    }

    /// Decodes the output of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    ///
    /// `Corruption` if the input is too short.
    pub fn from_bytes(bytes: &[u8]) -> Result<Mark> {
        let (index, data) = bytes
            .split_first_chunk()
            .ok_or_else(|| Error::new(ErrorKind::Corruption, "the stored mark is cut short"))?;
        Ok(Mark {
            index: u64::from_le_bytes(*index),
            data: data.to_vec(),
        })
    }
}

/// One change of a batch. Later changes of a batch see the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op<'a> {
    /// Sets a key, whether it exists or not.
    Put(&'a [u8], &'a [u8]),
    /// Removes a key; an absent key is not an error.
    Delete(&'a [u8]),
    /// Removes all keys `>= from` and `< to`; an empty range is not an error.
    DeleteRange(&'a [u8], &'a [u8]),
}

/// The keys that a scan visits: `>= from` and, if `to` is set, `< to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range<'a> {
    /// First key of the range, inclusive; empty means from the start.
    pub from: &'a [u8],
    /// End of the range, exclusive; `None` means to the end.
    pub to: Option<&'a [u8]>,
    /// Visit from the last key to the first.
    pub reverse: bool,
}

/// Whether a scan continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Continue with the next entry.
    Continue,
    /// Stop: the scan returns `Ok`.
    Stop,
}

/// The arguments of [`Backend::open`].
pub struct OpenContext<'a> {
    /// The engine's own directory; it exists, and nothing else writes into it.
    pub dir: &'a Path,
    /// The options of [`Backend::OPTIONS`], parsed, with defaults filled in.
    pub options: &'a Options,
}

/// The sorted stream of entries that [`Backend::replace`] reads.
///
/// Entries come in strictly ascending key order.
pub trait Feed {
    /// Passes the next entry to `out`, or returns `false` at the end.
    ///
    /// The slices are valid only during the call.
    ///
    /// # Errors
    ///
    /// The host could not read its source; `replace` must return this error.
    fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> Result<bool>;
}

/// A storage engine.
///
/// One ordered keyspace of byte strings, used only by the host. The host calls
/// [`write`](Self::write), [`sync`](Self::sync), [`replace`](Self::replace),
/// [`compact`](Self::compact), [`verify`](Self::verify) and [`close`](Self::close) one at a time.
/// It reads from many threads, concurrently with any call. All calls may block.
///
/// Callbacks get slices that live only during the call, and must not be called after the method
/// has returned. A host's callback never calls back into the engine.
///
/// A panic in any of these, or in a destructor, stays inside the library: the host sees an error
/// of kind [`ErrorKind::Panic`](crate::ErrorKind::Panic) and never enters the engine again.
pub trait Backend: Send + Sync + Sized + 'static {
    /// The engine's name: lower-case letters, digits, `-` and `_`.
    const NAME: &'static str;
    /// The engine's own version, for messages: usually that of the wrapped library.
    const VERSION: &'static str;
    /// A description of at most 255 bytes for `kvd plugin list`: the engine's purpose, or a caveat.
    /// Since 1.1 of this crate.
    const ABOUT: &'static str = "";
    /// The engine's optional capabilities.
    const CAPS: Caps = Caps::empty();
    /// The engine's size limits.
    const LIMITS: Limits = Limits::UNBOUNDED;
    /// The options that [`open`](Self::open) understands.
    const OPTIONS: &'static [OptionSpec] = &[];
    /// The type of the engine's views; `NoView<Self>` without [`Caps::VIEW`].
    type View: View;

    /// Opens the engine in `cx.dir`, creating it if the directory is empty.
    ///
    /// # Errors
    ///
    /// `Locked` when something else has it open, `Incompatible` for a foreign format,
    /// `InvalidOption`, `Corruption`, `Io`.
    fn open(cx: &OpenContext<'_>) -> Result<Self>;

    /// The mark of the current state: after `open`, of the recovered state.
    ///
    /// # Errors
    ///
    /// `Io` or `Corruption`.
    fn mark(&self) -> Result<Mark>;

    /// Calls `out` once with the value of `key` and returns `true`, or returns `false` if the key
    /// is absent.
    ///
    /// # Errors
    ///
    /// `Io` or `Corruption`.
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool>;

    /// Visits the entries of `range` in key order, until the end or until `out` returns
    /// [`Flow::Stop`].
    ///
    /// # Errors
    ///
    /// `Io` or `Corruption`.
    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()>;

    /// Applies `batch` and `mark` atomically.
    ///
    /// The write is visible to reads on return, but need not be durable: a crash may lose it, only
    /// as a whole and together with all later writes. `mark.index` never decreases; a write with an
    /// unchanged mark is allowed.
    ///
    /// # Errors
    ///
    /// `NoSpace`, `Io`, `TooLarge`, `Corruption`. The host writes nothing more after an error.
    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()>;

    /// Makes every write that returned before this call durable, and returns the durable mark.
    ///
    /// An engine without [`Caps::DURABLE`] returns [`Mark::default`].
    ///
    /// # Errors
    ///
    /// `NoSpace` or `Io`. The host never calls `sync` again after an error.
    fn sync(&self) -> Result<Mark>;

    /// A consistent view that later writes do not affect; needs [`Caps::VIEW`].
    ///
    /// # Errors
    ///
    /// `Unsupported`, `Io`.
    fn view(&self) -> Result<Self::View>;

    /// Replaces all contents with those of `feed` and sets `mark`. In a durable engine the result
    /// is durable on return.
    ///
    /// Read `feed` to its end. The host stops using an engine that returns `Ok` earlier, or after
    /// the feed has failed.
    ///
    /// After a crash during this call the engine opens with the old contents, the new ones, or
    /// empty with [`Mark::default`].
    ///
    /// # Errors
    ///
    /// The feed's own error, `NoSpace`, `Io`.
    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()>;

    /// The current value of a property of [`properties`](Self::properties), as text.
    fn property(&self, _name: &str) -> Option<String> {
        None
    }

    /// The names of the properties: `kvd.disk.bytes` and the like, or the engine's own prefix.
    fn properties(&self) -> Vec<&'static str> {
        Vec::new()
    }

    /// Returns dead space to the file system. kvd calls it when most of the engine's space is dead,
    /// and on an operator's request. Reads continue meanwhile.
    ///
    /// # Errors
    ///
    /// `Unsupported` unless overridden; `NoSpace`, after which the engine must still be usable;
    /// `Io`, which stops the node.
    fn compact(&self) -> Result<()> {
        Err(Error::unsupported("compact"))
    }

    /// Reads all data and runs the engine's integrity checks.
    ///
    /// # Errors
    ///
    /// `Corruption`, `Io`.
    fn verify(&self) -> Result<()> {
        Ok(())
    }

    /// Applies new option values while the engine is open; needs [`Caps::RECONFIGURE`]. Since 1.1
    /// of this crate.
    ///
    /// `options` has a value for every option, like [`OpenContext::options`]. The call may come at
    /// any time, concurrently with other calls but not with itself. It must return quickly and
    /// leave the contents unchanged. Either all values are applied or none.
    ///
    /// # Errors
    ///
    /// `Unsupported` unless overridden; `InvalidOption`, naming the option, if one cannot be
    /// changed while the engine is open.
    fn reconfigure(&self, _options: &Options) -> Result<()> {
        Err(Error::unsupported("reconfigure"))
    }

    /// Makes everything durable and closes the files. Called at most once. Afterwards only the
    /// destructors of the engine and its views are called; a concurrent read may still be running
    /// and may fail, with [`Closed`](crate::ErrorKind::Closed) for example.
    ///
    /// # Errors
    ///
    /// As for [`sync`](Self::sync).
    fn close(&self) -> Result<()> {
        self.sync().map(drop)
    }
}

/// A consistent read of an engine at one moment, unaffected by later writes.
pub trait View: Send + Sync + 'static {
    /// The mark at that moment.
    fn mark(&self) -> &Mark;

    /// As [`Backend::get`].
    ///
    /// # Errors
    ///
    /// `Io` or `Corruption`.
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool>;

    /// As [`Backend::scan`].
    ///
    /// # Errors
    ///
    /// `Io` or `Corruption`.
    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()>;
}

/// The view of an engine without [`Caps::VIEW`]: an uninhabited type.
pub struct NoView<B> {
    never: std::convert::Infallible,
    _engine: std::marker::PhantomData<fn() -> B>,
}

impl<B: 'static> View for NoView<B> {
    fn mark(&self) -> &Mark {
        match self.never {}
    }

    fn get(&self, _key: &[u8], _out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        match self.never {}
    }

    fn scan(&self, _range: Range<'_>, _out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        match self.never {}
    }
}
