//! Simulated engines: their state after a power loss, and the bugs injected into them.

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use kvd::env::Clock;
use kvd::keyspace::encoding;
use kvd::storage::{
    Call, Caps, Costs, Engine, EngineView, Feed, Flow, Limits, Mark, MemoryEngine, Op, Range, Read,
    Result,
};

use crate::bugs::{Plant, planted};
use crate::world::MEMBERS;

/// One member's engine takes deltas, and counts as slow, so only that member fetches ahead.
/// Another's is volatile, so it relies on its snapshots and log.
/// All engines support views: without them a reader blocks writers, and here both share one thread.
pub(crate) fn of_member(n: usize) -> MemoryEngine {
    match n % MEMBERS {
        1 => MemoryEngine::new().with_deltas(2).with_slow_reads(),
        2 => MemoryEngine::with_caps(Caps::VIEW.with(Caps::FAST_READ)),
        _ => MemoryEngine::new(),
    }
}

/// The engine as it is given to a node, which finds its running calls in `costs`.
pub(crate) fn opened(
    engine: &Arc<MemoryEngine>,
    costs: Arc<Costs>,
    clock: Arc<dyn Clock>,
) -> Arc<dyn Engine> {
    Arc::new(OpenEngine {
        engine: engine.clone(),
        costs,
        expiry_clock: planted(Plant::LocalExpiry).then_some(clock),
    })
}

/// A write that is inside the engine, as a node's watchdog sees it, until this is dropped.
///
/// A real call takes no simulated time. So a thread stays in the call, and does nothing else.
pub(crate) struct RunningWrite {
    release: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl RunningWrite {
    pub(crate) fn begin(costs: Arc<Costs>) -> Self {
        let (enter, entered) = mpsc::channel();
        let (release, released) = mpsc::channel();
        let thread = thread::spawn(move || {
            costs.count(Call::Write, || {
                enter.send(()).expect("the caller waits");
                released.recv().expect("the drop releases it");
            });
        });
        entered.recv().expect("the thread enters the call");
        RunningWrite {
            release,
            thread: Some(thread),
        }
    }
}

impl Drop for RunningWrite {
    fn drop(&mut self) {
        self.release.send(()).expect("the thread waits");
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the thread does not panic");
        }
    }
}

/// Simulates a power loss.
pub(crate) fn crash(engine: &MemoryEngine) {
    let mut kept = Vec::new();
    if planted(Plant::LostMark) {
        let all = Range {
            from: b"",
            to: None,
            reverse: false,
        };
        let kept = &mut kept;
        let read = engine.scan(all, &mut |key, value| {
            kept.push((key.to_vec(), value.to_vec()));
            Flow::Continue
        });
        read.expect("a read from memory cannot fail");
    }
    engine.crash();
    let batch: Vec<Op<'_>> = kept
        .iter()
        .map(|(key, value)| Op::Put(key, value))
        .collect();
    let mark = engine.mark().expect("a read from memory cannot fail");
    engine
        .write(&batch, &mark)
        .expect("a write to memory cannot fail");
}

/// Whether the engine has a key with the deltas' first byte.
pub(crate) fn has_deltas(engine: &MemoryEngine) -> bool {
    let theirs = Range {
        from: &[0xff],
        to: None,
        reverse: false,
    };
    let mut found = false;
    let read = engine.scan(theirs, &mut |_, _| {
        found = true;
        Flow::Stop
    });
    read.expect("a read from memory cannot fail");
    found
}

struct OpenEngine {
    engine: Arc<MemoryEngine>,
    costs: Arc<Costs>,
    /// An injected bug: a record disappears as soon as it has expired by the node's own clock.
    expiry_clock: Option<Arc<dyn Clock>>,
}

impl OpenEngine {
    /// Whether the record has expired by this node's clock; see the layout in kvd's `keyspace`.
    fn due(&self, key: &[u8], record: &[u8]) -> bool {
        let Some(clock) = &self.expiry_clock else {
            return false;
        };
        let expires = || {
            let at: [u8; 8] = record.get(14..22)?.try_into().ok()?;
            (record[1] & 1 == 1).then_some(u64::from_le_bytes(at))
        };
        key.first() == Some(&encoding::RECORD) && expires().is_some_and(|at| at <= clock.wall_ms())
    }
}

impl Read for OpenEngine {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let mut due = false;
        let found = self.engine.get(key, &mut |value| {
            due = self.due(key, value);
            if !due {
                out(value);
            }
        })?;
        Ok(found && !due)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.engine.scan(range, &mut |key, value| {
            if self.due(key, value) {
                return Flow::Continue;
            }
            out(key, value)
        })
    }
}

impl Engine for OpenEngine {
    fn name(&self) -> &str {
        self.engine.name()
    }

    fn version(&self) -> &str {
        self.engine.version()
    }

    fn caps(&self) -> Caps {
        self.engine.caps()
    }

    fn limits(&self) -> Limits {
        self.engine.limits()
    }

    fn mark(&self) -> Result<Mark> {
        self.engine.mark()
    }

    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        self.engine.write(batch, mark)
    }

    fn sync(&self) -> Result<Mark> {
        self.engine.sync()
    }

    fn view(&self) -> Result<Box<dyn EngineView>> {
        self.engine.view()
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        self.engine.replace(feed, mark)
    }

    fn property(&self, name: &str) -> Option<String> {
        self.engine.property(name)
    }

    fn properties(&self) -> Vec<String> {
        self.engine.properties()
    }

    fn compact(&self) -> Result<()> {
        self.engine.compact()
    }

    fn verify(&self) -> Result<()> {
        self.engine.verify()
    }

    fn close(&self) -> Result<()> {
        self.engine.close()
    }

    fn costs(&self) -> Option<&Costs> {
        Some(&self.costs)
    }

    fn is_slow(&self) -> bool {
        self.engine.is_slow()
    }
}
