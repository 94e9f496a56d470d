//! Spawns async tasks in the scope of a node, so that a simulation can pause or crash all of them.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use kvd_core::lock::Locked as _;
use rand::{SeedableRng, rngs::StdRng};

use super::{BoxFuture, Random};

/// The tasks and the random source of one node.
pub struct NodeScope {
    random: Random,
    /// Abort handles for simulating a crash; `None` outside simulations.
    tasks: Option<Mutex<Vec<tokio::task::AbortHandle>>>,
    pause: Arc<Mutex<Pause>>,
}

/// Whether a node is paused, and the tasks to wake when it resumes.
#[derive(Default)]
struct Pause {
    paused: bool,
    waiting: Vec<Waker>,
}

/// A task that does nothing while its node is paused.
struct Pausable<F> {
    future: Pin<Box<F>>,
    pause: Arc<Mutex<Pause>>,
}

impl<F: Future> Future for Pausable<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        {
            let mut pause = self.pause.locked();
            if pause.paused {
                pause.waiting.push(context.waker().clone());
                return Poll::Pending;
            }
        }
        self.future.as_mut().poll(context)
    }
}

impl NodeScope {
    /// A node's scope. With `crashable`, its tasks are tracked so that [`crash`](Self::crash) can
    /// abort them.
    pub fn new(random: Random, crashable: bool) -> Arc<Self> {
        Arc::new(NodeScope {
            random,
            tasks: crashable.then(Mutex::default),
            pause: Arc::default(),
        })
    }

    /// Spawns a task of the node on a runtime.
    pub fn spawn_on<F>(
        self: &Arc<Self>,
        runtime: &tokio::runtime::Handle,
        future: F,
    ) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_boxed(runtime, boxed(future))
    }

    fn spawn_boxed<T: Send + 'static>(
        self: &Arc<Self>,
        runtime: &tokio::runtime::Handle,
        future: BoxFuture<'static, T>,
    ) -> tokio::task::JoinHandle<T> {
        let future = NODE.scope(self.clone(), future);
        let Some(tasks) = &self.tasks else {
            return runtime.spawn(future);
        };
        let handle = runtime.spawn(boxed(Pausable {
            future: Box::pin(future),
            pause: self.pause.clone(),
        }));
        tasks.locked().push(handle.abort_handle());
        handle
    }

    /// Suspends the node's tasks until [`resume`](Self::resume), like SIGSTOP. Needs a `crashable`
    /// scope.
    pub fn pause(&self) {
        self.pause.locked().paused = true;
    }

    /// Resumes the node's tasks.
    pub fn resume(&self) {
        let waiting = {
            let mut pause = self.pause.locked();
            pause.paused = false;
            std::mem::take(&mut pause.waiting)
        };
        for waker in waiting {
            waker.wake();
        }
    }

    /// Aborts the node's tasks and waits until they have ended.
    pub async fn crash(&self) {
        let Some(tasks) = &self.tasks else { return };
        loop {
            let left = std::mem::take(&mut *tasks.locked());
            if left.iter().all(tokio::task::AbortHandle::is_finished) {
                return;
            }
            for task in &left {
                task.abort();
            }
            while !left.iter().all(tokio::task::AbortHandle::is_finished) {
                tokio::task::yield_now().await;
            }
        }
    }
}

tokio::task_local! {
    static NODE: Arc<NodeScope>;
}

/// Runs `future` as a part of `node`: tasks it spawns belong to the node too.
pub fn in_scope<F: Future>(node: Arc<NodeScope>, future: F) -> impl Future<Output = F::Output> {
    NODE.scope(node, future)
}

/// Spawns a task that belongs to the caller's node.
pub fn spawn<F>(future: F) -> tokio::task::JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_in_scope(&tokio::runtime::Handle::current(), boxed(future))
}

/// Spawns a task of the caller's node on another runtime.
pub fn spawn_on<F>(runtime: &tokio::runtime::Handle, future: F)
where
    F: Future<Output = ()> + Send + 'static,
{
    drop(spawn_in_scope(runtime, boxed(future)));
}

fn spawn_in_scope<T: Send + 'static>(
    runtime: &tokio::runtime::Handle,
    future: BoxFuture<'static, T>,
) -> tokio::task::JoinHandle<T> {
    match NODE.try_with(Clone::clone) {
        Ok(node) => node.spawn_boxed(runtime, future),
        Err(_) => runtime.spawn(future),
    }
}

/// tokio compiles its task code again for each type of future. Without a common type, those hundreds
/// of copies are a large part of this crate's build.
fn boxed<F: Future + Send + 'static>(future: F) -> BoxFuture<'static, F::Output> {
    Box::pin(future)
}

/// A generator from the caller's node, or one seeded by the operating system outside any node.
pub(crate) fn scoped_rng() -> StdRng {
    match NODE.try_with(|node| node.random.next()) {
        Ok(seed) => StdRng::seed_from_u64(seed),
        Err(_) => StdRng::seed_from_u64(rand::random()),
    }
}
