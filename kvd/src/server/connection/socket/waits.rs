//! What a socket does while its connection waits for something else: it reads ahead, and notices a
//! client that has gone.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;

use super::{Disconnected, INPUT_KEPT, INPUT_STEP, InputMode, READ_AHEAD_AFTER, Socket};
use crate::admission::limits::{BATCH_BYTES_MAX, LARGE_BYTES};
use crate::server::clients::{ClientEntry, Clients};

/// Reading ahead copies the input once more, which does not pay during shorter work.
const SLOW_WORK: Duration = Duration::from_millis(1);

impl Socket {
    /// Waits until the connection may hold `bytes` of requests. Fails if the client is killed.
    pub(crate) async fn reserve(&mut self, bytes: usize) -> Result<(), Disconnected> {
        tokio::select! {
            biased;
            () = self.memory.reserve(bytes) => Ok(()),
            () = until(&self.entry, ClientEntry::is_killed) => Err(Disconnected),
        }
    }

    /// Reserves for the copy of requests that have been read, unless they are small.
    pub(crate) async fn reserve_for_proposal(&mut self, bytes: usize) -> Result<(), Disconnected> {
        if bytes >= LARGE_BYTES {
            self.reserve(bytes).await?;
        }
        if self.entry.cancellation.is_watched() {
            // Lets the runtime notice a close that has followed the last byte.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Keeps data moving in both directions while a command blocks. Returns when the client has
    /// closed its writing side, and fails when it is gone or its input has overflowed.
    pub(crate) async fn pump_until_eof(&mut self) -> Result<(), Disconnected> {
        self.memory.release();
        while !self.eof {
            if self.has_overflowed() {
                return Err(Disconnected);
            }
            self.transfer_within_limit().await?;
        }
        Ok(())
    }

    /// Like [`unless_gone`](Self::unless_gone), and also drops `work` when the server stops.
    pub(crate) async fn while_served<T>(
        &mut self,
        clients: &Clients,
        work: impl Future<Output = T>,
        grace: Duration,
    ) -> Option<T> {
        tokio::select! {
            biased;
            done = self.unless_gone(work, grace) => done,
            () = clients.stopped() => None,
        }
    }

    /// Drops `work` if the client is killed, or `grace` after it has closed its writing side.
    pub(crate) async fn unless_gone<T>(
        &mut self,
        work: impl Future<Output = T>,
        grace: Duration,
    ) -> Option<T> {
        let gone = async {
            if self.pump_until_eof().await.is_ok() {
                tokio::time::sleep(grace).await;
            }
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = gone => None,
        }
    }

    /// Completes `work`. If a queue asks for it, reads a little ahead to notice the client's close.
    pub(crate) async fn watching<T>(&mut self, mut work: impl Future<Output = T> + Unpin) -> T {
        let watched = poll_fn(|cx| {
            self.entry.waker.register(cx.waker());
            if self.entry.cancellation.is_watched() {
                self.read_ahead_to(cx, INPUT_STEP);
            }
            work.poll_unpin(cx)
        });
        let done = watched.await;
        self.entry.cancellation.end_watch();
        done
    }

    /// Completes `work`, and reads the next batch meanwhile. The kernel's buffer alone may hold only a
    /// small part of it.
    pub(crate) async fn reading_ahead<T>(
        &mut self,
        mut work: impl Future<Output = T> + Unpin,
    ) -> T {
        if let Ok(done) = tokio::time::timeout(SLOW_WORK, self.watching(&mut work)).await {
            return done;
        }
        poll_fn(|cx| {
            let polled = work.poll_unpin(cx);
            if polled.is_pending() {
                self.read_ahead_to(cx, BATCH_BYTES_MAX);
            }
            polled
        })
        .await
    }

    /// Drops `work` once its reply cannot be delivered. A kill is an error. A broken stream gives
    /// `None`, since the requests that have arrived must still be executed.
    ///
    /// An end of input drops nothing: TCP does not show whether that client still reads.
    pub(crate) async fn while_connected<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<Option<T>, Disconnected> {
        let gone = async {
            until(&self.entry, |entry| {
                entry.cancellation.is_watched() || entry.is_killed()
            })
            .await;
            tokio::time::sleep(READ_AHEAD_AFTER).await;
            // Read only a little ahead, so that a long pipeline keeps its backpressure.
            let bytes_max = INPUT_KEPT.min(self.query_bytes_max / 2);
            while !self.is_broken {
                let read_ahead = self.unprocessed_bytes() < bytes_max;
                self.is_broken = self.transfer(read_ahead).await.is_err();
            }
        };
        let done = tokio::select! {
            biased;
            done = work => Some(done),
            () = gone => None,
        };
        self.entry.cancellation.end_watch();
        if self.entry.is_killed() {
            return Err(Disconnected);
        }
        Ok(done)
    }

    /// Reads what has arrived, until `bytes_max` are unprocessed.
    fn read_ahead_to(&mut self, cx: &mut Context<'_>, bytes_max: usize) {
        let bytes_max = bytes_max.min(self.query_bytes_max / 2);
        while self.mode == InputMode::Keep && !self.eof && self.unprocessed_bytes() < bytes_max {
            // The next wait for input finds a broken stream again.
            if !matches!(self.poll_read_ahead(cx), Poll::Ready(Ok(()))) {
                break;
            }
        }
    }
}

/// Waits for a `condition` whose change wakes the connection.
async fn until(entry: &ClientEntry, condition: fn(&ClientEntry) -> bool) {
    poll_fn(|cx| {
        entry.waker.register(cx.waker());
        if condition(entry) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}
