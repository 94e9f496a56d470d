//! The stable interface between kvd and its storage engines.
//!
//! kvd is a distributed server that speaks the Redis protocol. Each node stores its state in an
//! engine that it loads from a shared library. This crate is all that such a library needs:
//! implement [`Backend`] in safe Rust, and export it with [`export_backend!`].
//!
//! # An engine
//!
//! A complete in-memory engine. [`Contents`] is a ready-made map for the same purpose.
//!
//! ```standalone_crate
//! use std::collections::BTreeMap;
//! use std::ops::Bound;
//! use std::sync::{Arc, RwLock};
//!
//! use kvd_plugin_api::{Backend, Caps, Feed, Flow, Mark, Op, OpenContext, Range, Result, View};
//!
//! #[derive(Clone, Default)]
//! struct Contents {
//!     entries: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
//!     mark: Mark,
//! }
//!
//! #[derive(Default)]
//! struct Tree(RwLock<Contents>);
//!
//! kvd_plugin_api::export_backend!(Tree);
//!
//! impl Backend for Tree {
//!     const NAME: &'static str = "tree";
//!     const VERSION: &'static str = "0.1.0";
//!     const CAPS: Caps = Caps::VIEW.with(Caps::FAST_READ);
//!     type View = Contents;
//!
//!     fn open(_cx: &OpenContext<'_>) -> Result<Self> {
//!         Ok(Tree::default())
//!     }
//!
//!     fn mark(&self) -> Result<Mark> {
//!         Ok(self.0.read().unwrap().mark.clone())
//!     }
//!
//!     fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
//!         self.0.read().unwrap().get(key, out)
//!     }
//!
//!     fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
//!         self.0.read().unwrap().scan(range, out)
//!     }
//!
//!     fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
//!         let mut contents = self.0.write().unwrap();
//!         let entries = Arc::make_mut(&mut contents.entries);
//!         for op in batch {
//!             match *op {
//!                 Op::Put(key, value) => drop(entries.insert(key.to_vec(), value.to_vec())),
//!                 Op::Delete(key) => drop(entries.remove(key)),
//!                 Op::DeleteRange(from, to) => {
//!                     entries.retain(|key, _| key.as_slice() < from || key.as_slice() >= to)
//!                 }
//!             }
//!         }
//!         contents.mark = mark.clone();
//!         Ok(())
//!     }
//!
//!     fn sync(&self) -> Result<Mark> {
//!         Ok(Mark::default()) // nothing here survives the process
//!     }
//!
//!     fn view(&self) -> Result<Contents> {
//!         Ok(self.0.read().unwrap().clone())
//!     }
//!
//!     fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
//!         let mut entries = BTreeMap::new();
//!         while feed.next(&mut |key, value| drop(entries.insert(key.to_vec(), value.to_vec())))? {}
//!         *self.0.write().unwrap() = Contents { entries: Arc::new(entries), mark: mark.clone() };
//!         Ok(())
//!     }
//! }
//!
//! impl View for Contents {
//!     fn mark(&self) -> &Mark {
//!         &self.mark
//!     }
//!
//!     fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
//!         Ok(self.entries.get(key).map(|value| out(value)).is_some())
//!     }
//!
//!     fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
//!         if range.to.is_some_and(|to| to <= range.from) {
//!             return Ok(());
//!         }
//!         let to = range.to.map_or(Bound::Unbounded, Bound::Excluded);
//!         let mut entries = self.entries.range::<[u8], _>((Bound::Included(range.from), to));
//!         while let Some((key, value)) =
//!             if range.reverse { entries.next_back() } else { entries.next() }
//!         {
//!             if out(key, value) == Flow::Stop {
//!                 break;
//!             }
//!         }
//!         Ok(())
//!     }
//! }
//!
//! # fn main() -> Result<()> {
//! # use kvd_plugin_api::Options;
//! # let options = Options::parse(Tree::OPTIONS, [])?;
//! # let tree = Tree::open(&OpenContext { dir: std::path::Path::new("."), options: &options })?;
//! # let mark = |index| Mark { index, data: vec![7] };
//! # let keys = |view: &Contents, from: &[u8], to: Option<&[u8]>, reverse| {
//! #     let mut keys = Vec::new();
//! #     view.scan(Range { from, to, reverse }, &mut |key, _| {
//! #         keys.extend_from_slice(key);
//! #         if keys.len() < 3 { Flow::Continue } else { Flow::Stop }
//! #     }).unwrap();
//! #     String::from_utf8(keys).unwrap()
//! # };
//! # let put = |key| Op::Put(key, b"1");
//! # tree.write(&[put(b"a"), put(b"b"), put(b"c"), put(b"d"), Op::Delete(b"a")], &mark(1))?;
//! # let old = tree.view()?;
//! # tree.write(&[put(b"e"), Op::DeleteRange(b"c", b"e"), Op::DeleteRange(b"z", b"a")], &mark(2))?;
//! # assert_eq!((keys(&old, b"", None, false).as_str(), old.mark()), ("bcd", &mark(1)));
//! # let new = tree.view()?;
//! # assert_eq!((keys(&new, b"", None, true).as_str(), tree.mark()?), ("eb", mark(2)));
//! # assert_eq!(keys(&new, b"b", Some(b"e"), false), "b");
//! # assert_eq!(keys(&new, b"z", Some(b"a"), false), "");
//! # struct One(bool);
//! # impl Feed for One {
//! #     fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> Result<bool> {
//! #         if !std::mem::replace(&mut self.0, false) { return Ok(false); }
//! #         out(b"x", b"9");
//! #         Ok(true)
//! #     }
//! # }
//! # tree.replace(&mut One(true), &mark(5))?;
//! # let mut value = Vec::new();
//! # assert!(tree.get(b"x", &mut |bytes| value.extend_from_slice(bytes))?);
//! # assert!(!tree.get(b"b", &mut |_| unreachable!())?);
//! # assert_eq!((value, tree.mark()?, tree.sync()?), (b"9".to_vec(), mark(5), Mark::default()));
//! # tree.close()
//! # }
//! ```
//!
//! Its `Cargo.toml` sets `crate-type = ["cdylib", "rlib"]` (`rlib` for tests) and depends on this
//! crate. Run it with `kvd --backend path/to/libtree.so ./node0`. If the library is named
//! `kvd_tree`, `--backend tree` finds `libkvd_tree.so` on the plugin search path.
//!
//! # The contract
//!
//! An engine stores one ordered keyspace of byte strings and a [`Mark`]: an index that never
//! decreases, and some bytes that are opaque to the engine. The mark tells kvd which entries of the
//! replicated log the state includes.
//!
//! 1. A write applies its batch and its mark atomically: for readers, for views, and for
//!    crash recovery.
//! 2. A write is visible once it has returned. Within a batch, later changes see earlier ones.
//! 3. After a crash at any moment, the state is exactly the state after some write.
//!    [`Backend::mark`] returns that write's mark, which is no older than the mark that
//!    [`Backend::sync`] last returned.
//! 4. Later writes do not change a view.
//! 5. An engine declares its capabilities and limits in [`Backend::CAPS`] and [`Backend::LIMITS`].
//!    kvd asks for nothing that is not claimed there.
//!
//! ## The write path
//!
//! A client's `SET` becomes an entry of the Raft log, which a majority of the nodes has on disk
//! before the client gets a reply. Each node then applies the entry: the changes of many commands
//! become one call of [`Backend::write`], with the mark of the last entry among them. Periodically
//! kvd calls [`Backend::sync`], and may then purge the log up to the mark that it returned.
//! After a restart it asks for [`Backend::mark`] and replays the log after it.
//!
//! ## Durability
//!
//! The Raft log is the write-ahead log, so an engine needs none: a write may be lost in a crash as
//! long as all later writes are lost too. An engine that survives a crash claims [`Caps::DURABLE`].
//! A volatile one returns `Mark::default()`, the mark of an empty engine, from `sync`, and kvd
//! keeps snapshot files for it.
//!
//! A mark returned by `sync` must survive a power loss. After an error from `write`, `sync` or
//! `replace` kvd stops writing, because the state after a failed fsync is unknown.
//!
//! ## Views
//!
//! kvd may hold a view for minutes to build a snapshot while writes continue. An engine with cheap
//! views claims [`Caps::VIEW`]. Others use [`NoView`] as their [`Backend::View`], and kvd keeps
//! before-images for long readers.
//!
//! ## Replacing everything
//!
//! A lagging node receives a snapshot, possibly from another engine, as a sorted stream for
//! [`Backend::replace`]. Build the new contents beside the old and switch atomically and durably.
//! After a crash the engine opens with the old contents, the new ones, or empty with
//! `Mark::default()`. Earlier views stay valid. [`GenDir`] implements the switch.
//!
//! ## Options
//!
//! [`Backend::OPTIONS`] lists what an operator may set by `--backend-opt name=value`, with kinds,
//! defaults and help texts. kvd refuses unknown names and bad values before the engine is called;
//! [`OpenContext::options`] has a value for each. With [`Caps::RECONFIGURE`] an engine accepts
//! new values while it is open.
//!
//! # Errors
//!
//! An engine's error is never a client's reply: the other nodes have applied the same command, so
//! this one must stop. The reaction depends on the [`ErrorKind`] and the call:
//!
//! | kind | means | effect |
//! | --- | --- | --- |
//! | `Locked`, `Incompatible`, `InvalidOption` | from `open`: the directory is in use, its format is foreign, or an option is invalid | the node does not start |
//! | `Io`, `NoSpace`, `Other` | the disk or the system failed | the node stops; a restart recovers from the stored state |
//! | `Corruption` | stored data is damaged | the node stops, and the engine is not called again |
//! | `Panic` | the engine panicked; only this crate creates it | as for `Corruption` |
//! | `TooLarge` | above the engine's limits; kvd checks them first | the node stops, and again at the next start |
//! | `Unsupported` | `view`, `compact` or `reconfigure` without the capability | the caller continues without it |
//! | `Closed` | a call after `close` | a bug in the host |
//!
//! A panic is caught before it leaves the library, in every call and destructor: the node reports
//! it and shuts down cleanly. A contract violation that kvd detects, such as a `get` that returns
//! `true` without a value, is treated as corruption. Messages are short fragments in lower case
//! without a full stop; they are for the operator.
//!
//! # Threads
//!
//! All calls are synchronous and may block. `write`, `sync`, `replace`, `compact`, `verify` and
//! `close` are called one at a time. Reads come from many threads, concurrently with any call, and
//! each sees all of a write or none of it. A callback never calls back into the engine, so an
//! engine may hold a lock while it calls one. An engine that usually answers a `get` in a few
//! microseconds claims [`Caps::FAST_READ`], and may then be called on the threads that serve sockets.
//! Reads may wait for a write: kvd then keeps its writes short. See [`tuning`].
//! An engine's own threads must stop on `close` or on drop.
//!
//! A library has its own copy of every static, including those of `log`, `tracing` and `tokio`.
//! Records of `log` are forwarded to kvd, at its level, and so is the text of a panic; an engine
//! that needs a runtime starts its own.
//!
//! # Versions
//!
//! A library declares the interface that it was built for; this is interface 1. A released
//! interface never changes. Additions are new capabilities, options, properties, codes or optional
//! calls, which older hosts and libraries can ignore; version 1.1 added [`Backend::ABOUT`] and
//! [`Backend::reconfigure`] this way. Incompatible changes will become interface 2, alongside this
//! one. New trait items have defaults, so existing source code still compiles. Every kvd that
//! supports interface 1 loads a library built with any 1.x of this crate, whichever compiler built
//! either. Libraries are never unloaded: a new one takes effect when the node restarts.
//!
//! # In C
//!
//! `include/kvd_plugin.h` declares the same interface as a table of C functions. An engine in C
//! needs only that header. The host loads both kinds the same way.
//!
//! # Features
//!
//! An engine needs no feature. `testkit` adds the conformance suite for its tests. `host` is kvd's
//! side of the FFI boundary: it finds a library, validates it and opens engines from it.

#[doc(hidden)]
pub mod abi;
mod backend;
mod contents;
mod gen_dir;
#[cfg(feature = "host")]
pub mod host;
mod logging;
mod long_keys;
#[doc(hidden)]
pub mod manifest;
mod options;
#[cfg(unix)]
pub mod space;
#[cfg(any(test, feature = "testkit"))]
pub mod testkit;
pub mod tuning;
mod types;
mod write_out;

pub use backend::{Backend, Feed, Flow, Mark, NoView, Op, OpenContext, Range, View};
pub use contents::Contents;
pub use gen_dir::{GenDir, Generation};
pub use long_keys::{LongKeys, Stored, StoredMut};
pub use types::{Caps, Error, ErrorKind, Limits, OptionKind, OptionSpec, Options, Result};
pub use write_out::{begin_write_out, write_out, write_out_pieces, write_out_yielding};

#[doc(hidden)]
pub use abi_stable;

/// Exports an engine from a library. Call `export_backend!(MyEngine);` once per crate.
///
/// The crate type must be `cdylib`. The macro generates all the FFI code.
#[macro_export]
macro_rules! export_backend {
    ($engine:ty) => {
        const _: () = {
            use $crate::abi_stable::library;
            use $crate::manifest;

            extern "C" fn load() -> library::RootModuleResult {
                library::__call_root_module_loader(|| $crate::abi::v1::plugin::<$engine>())
            }

            #[allow(unsafe_code, reason = "the symbol that abi_stable's loader looks for")]
            // SAFETY: the constructor returns the module of the type that it is declared with.
            #[unsafe(export_name = "_1as_0lib_1header_0root_bmodule_bloader")]
            static HEADER: library::LibHeader = unsafe {
                library::LibHeader::from_constructor::<$crate::abi::v1::Plugin_Ref>(
                    load,
                    library::CheckTypeLayout::Yes,
                )
            };

            static NAME: [u8; 256] = manifest::text(<$engine as $crate::Backend>::NAME);
            static VERSION: [u8; 256] = manifest::text(<$engine as $crate::Backend>::VERSION);
            static ABOUT: [u8; 256] = manifest::text(<$engine as $crate::Backend>::ABOUT);

            #[allow(unsafe_code, reason = "the symbol that kvd looks for")]
            #[unsafe(no_mangle)]
            static KVD_PLUGIN_MANIFEST: manifest::Manifest = manifest::Manifest {
                magic: manifest::MAGIC,
                size: ::core::mem::size_of::<manifest::Manifest>() as u32,
                api_version: manifest::API_VERSION,
                flags: manifest::flags(),
                name: NAME.as_ptr().cast(),
                version: VERSION.as_ptr().cast(),
                plugin_api: manifest::PLUGIN_API.as_ptr().cast(),
                rustc: manifest::RUSTC.as_ptr().cast(),
                target: manifest::TARGET.as_ptr().cast(),
                about: ABOUT.as_ptr().cast(),
            };
        };
    };
}
