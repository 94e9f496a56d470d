//! A storage engine for kvd: engine-name.
//!
//! This engine is in-memory and passes its tests as it is. Replace it with your own, using the
//! questions below as a checklist. The contract is on the first page of `kvd_plugin_api`'s
//! documentation, and `cargo test` reports violations.

use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use kvd_plugin_api::{
    Backend, Caps, Contents, Feed, Flow, Limits, Mark, Op, OpenContext, OptionSpec, Range, Result,
    View as _,
};

/// The opened engine.
#[derive(Debug, Default)]
pub struct Engine(RwLock<Contents>);

kvd_plugin_api::export_backend!(Engine);

impl Backend for Engine {
    const NAME: &'static str = "engine-name";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    // Shown below the name by `kvd plugin list`: the engine's purpose, or a caveat.
    const ABOUT: &'static str = "";

    // Question 1: which capabilities does it have? Claim DURABLE if a mark that `sync` returned
    // survives a power loss, VIEW if a read can be isolated from later writes, FAST_READ if a `get`
    // usually takes a few microseconds, FAST_DELETE_RANGE, COMPACT and VERIFY if they are
    // implemented, RECONFIGURE if options can change while it is open. kvd uses only what is
    // claimed. If you claim DURABLE, update the README's table too.
    const CAPS: Caps = Caps::VIEW.with(Caps::FAST_READ);

    // Question 2: how large may keys and values be? `write` rejects the whole batch with TooLarge
    // if one exceeds the limits, which must be at least kvd's own. kvd cannot bound the size of a
    // batch.
    const LIMITS: Limits = Limits::UNBOUNDED;

    // Question 3: what may an operator set? Each option has a kind, a default and a help text; kvd
    // has checked names and values when `open` is called.
    const OPTIONS: &'static [OptionSpec] = &[];

    type View = Contents;

    // Question 4: how does it recognise and lock its directory? Initialise an empty directory,
    // return Incompatible for a foreign one and Locked for one that is open elsewhere.
    // `kvd_plugin_api::GenDir` does all of this.
    fn open(_cx: &OpenContext<'_>) -> Result<Self> {
        Ok(Engine::default())
    }

    // Question 5: which write was the last to survive? kvd replays its log from this mark.
    fn mark(&self) -> Result<Mark> {
        Ok(self.contents().mark().clone())
    }

    // Question 6: are reads safe from many threads during a write? They must never see part of it.
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.contents().get(key, out)
    }

    // Question 7: are keys visited in byte order, in both directions, and does the scan end when
    // `out` returns `Flow::Stop`?
    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.contents().scan(range, out)
    }

    // Question 8: are batch and mark applied atomically, for readers and after a crash? It need not
    // be durable: kvd's log is the write-ahead log. It may be lost, together with all later writes.
    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let mut contents = self.0.write().unwrap_or_else(PoisonError::into_inner);
        contents.write(batch, mark);
        Ok(())
    }

    // Question 9: what is on the disk, not only in the page cache, when this returns? kvd purges
    // its log up to the mark. An engine without DURABLE returns the default one.
    fn sync(&self) -> Result<Mark> {
        Ok(Mark::default())
    }

    // Question 10: what does a view cost while it is held? kvd holds one for minutes, to send a
    // snapshot. Without VIEW, `type View = NoView<Self>`, and this returns Unsupported.
    fn view(&self) -> Result<Contents> {
        Ok(self.contents().clone())
    }

    // Question 11: what does a crash during this call leave? It must be the old contents, the new
    // ones, or an empty engine with the default mark. Earlier views must be unaffected.
    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        let contents = Contents::from_feed(feed, mark)?;
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = contents;
        Ok(())
    }

    // Question 12: what should an operator be able to inspect or change at run time? See
    // `properties`, `property`, `compact`, `verify`, `reconfigure` and `close`, which have
    // defaults.
}

impl Engine {
    /// The current contents; writes block until the guard is dropped.
    fn contents(&self) -> RwLockReadGuard<'_, Contents> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}
