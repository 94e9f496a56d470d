//! What a socket does while its connection waits for something else: it reads ahead, and notices a
//! client that has gone.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::{ARRIVAL_GRACE, Activity, Disconnected, INPUT_KEPT, INPUT_STEP, InputMode, Socket};
use crate::admission::limits::{
    BATCH_BYTES_MAX, CLOSE_SEARCH_BYTES, HIGH_DELAY, LARGE_BYTES, SENDER_TIME, WATCH_AFTER,
};
use crate::admission::{Grant, Ticket, WorkClass};
use crate::server::clients::{ClientEntry, Clients};
use crate::server::connection::request_memory::RequestKind;

/// Reading ahead copies the input once more, which does not pay during shorter work.
const SLOW_WORK: Duration = Duration::from_millis(1);

impl Socket {
    /// Waits until the connection may hold `bytes` of requests. Fails if the client is killed.
    pub(in crate::server::connection) async fn reserve_for_input(
        &mut self,
        kind: RequestKind,
        bytes: usize,
    ) -> Result<(), Disconnected> {
        if let Some(mut wait) = self.memory.reserve(kind, bytes) {
            self.set_activity(Activity::Waiting);
            tokio::select! {
                biased;
                () = wait.until_granted() => {}
                () = until(&self.entry, ClientEntry::is_killed) => return Err(Disconnected),
            }
            self.set_activity(Activity::Planning);
            self.memory.end_wait(wait);
        }
        // The grant covers what is left of that input.
        self.searched = None;
        Ok(())
    }

    /// Reserves for the copy of requests that have been read. A refusal cancels the client's work.
    pub(crate) async fn reserve_for_proposal(&mut self, bytes: usize) {
        if bytes >= LARGE_BYTES
            && let Some(mut wait) = self.memory.reserve(RequestKind::Write, bytes)
        {
            let departed = self.report.departed.clone();
            let client = self.entry.clone();
            let may_go_on = async {
                tokio::select! {
                    biased;
                    is_granted = wait.unless_refused() => is_granted,
                    () = departed.until_first(&client) => true,
                }
            };
            if !self.watching(pin!(may_go_on)).await {
                self.entry.cancellation.cancel();
            }
            self.memory.end_wait(wait);
        }
        if self.memory.waited() >= HIGH_DELAY {
            // Lets the runtime notice a close that has followed the last byte.
            tokio::task::yield_now().await;
            if self.read_ahead_to(INPUT_STEP).now_or_never().is_some()
                && self.may_search()
                && let Some(grant) = self.close_searches.try_take(CLOSE_SEARCH_BYTES)
            {
                self.search_close(grant).await;
            }
        }
    }

    /// Keeps data moving in both directions while a command blocks. Returns when the client has
    /// closed its writing side, and fails when it is gone or its input has overflowed.
    pub(crate) async fn pump_until_eof(&mut self) -> Result<(), Disconnected> {
        self.release_grants();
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
                // Other writers wait for the writes behind this command.
                let is_in_the_way = self.has_given_up() && self.has_pending_writes();
                sleep(if is_in_the_way {
                    grace.min(ARRIVAL_GRACE)
                } else {
                    grace
                })
                .await;
            }
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = gone => None,
        }
    }

    /// Drops the `work` of a blocking pop at once if the client has given up, and otherwise as
    /// [`unless_gone`](Self::unless_gone) does.
    pub(crate) async fn unless_given_up<T>(
        &mut self,
        work: impl Future<Output = T>,
        grace: Duration,
    ) -> Option<T> {
        let gone = async {
            // The kernel may have reported the close before the stream does.
            if !self.has_given_up() && self.pump_until_eof().await.is_ok() && !self.has_given_up() {
                sleep(grace).await;
            }
        };
        tokio::select! {
            biased;
            () = gone => None,
            done = work => Some(done),
        }
    }

    /// Completes `work`. If that takes long, watches for the client's close meanwhile.
    pub(crate) async fn watching<T>(&mut self, work: impl Future<Output = T> + Unpin) -> T {
        let watch = async {
            if self.is_close_reported {
                tokio::select! {
                    biased;
                    () = until(&self.entry, needs_watch) => {}
                    () = self.watch_timer.wait() => {}
                }
            }
            Box::pin(self.watch_client()).await
        };
        let done = tokio::select! {
            biased;
            done = work => done,
            never = watch => match never {},
        };
        self.entry.cancellation.end_watch();
        done
    }

    /// Completes `work`, and reads the next batch meanwhile. The kernel's buffer alone may hold only a
    /// small part of it.
    pub(crate) async fn reading_ahead<T>(&mut self, work: impl Future<Output = T>) -> T {
        let read = async {
            sleep(SLOW_WORK).await;
            self.read_ahead_to(BATCH_BYTES_MAX).await;
            self.watch_client().await
        };
        tokio::select! {
            biased;
            done = work => done,
            never = read => match never {},
        }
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
            let is_urgent =
                |entry: &ClientEntry| entry.cancellation.is_closed() || entry.is_killed();
            let _ = timeout(WATCH_AFTER, until(&self.entry, is_urgent)).await;
            // Read only a little ahead, so that a long pipeline keeps its backpressure.
            let bytes_max = INPUT_KEPT.min(self.query_bytes_max / 2);
            while !self.is_broken {
                let read_ahead = self.unprocessed_bytes() < bytes_max
                    || self.entry.cancellation.is_closed()
                        && self.may_read_ahead(CLOSE_SEARCH_BYTES);
                self.is_broken |= self.transfer(read_ahead).await.is_err();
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

    /// Notices the client's close. After a long wait it also looks behind much input, oldest client first.
    async fn watch_client(&mut self) -> Infallible {
        self.read_ahead_to(INPUT_STEP).await;
        if self.may_search() {
            let closed = until(&self.entry, |entry| entry.cancellation.is_closed());
            let _ = timeout(HIGH_DELAY.saturating_sub(self.memory.waited()), closed).await;
            let ticket = Ticket::new(WorkClass::Long, CLOSE_SEARCH_BYTES, None);
            if let Ok(grant) = self.close_searches.take(&ticket, ticket.bytes).await {
                self.search_close(grant).await;
                self.read_ahead_to(self.unprocessed_bytes() + 1).await;
            }
        }
        pending().await
    }

    fn may_search(&self) -> bool {
        self.searched.is_none() && self.may_read_ahead(CLOSE_SEARCH_BYTES)
    }

    /// Reads all that the client has sent so far, within `grant`.
    async fn search_close(&mut self, grant: Grant) {
        self.searched = Some(grant);
        while self.may_read_ahead(CLOSE_SEARCH_BYTES) {
            if timeout(
                SENDER_TIME,
                self.read_ahead_to(self.unprocessed_bytes() + 1),
            )
            .await
            .is_err()
            {
                break;
            }
        }
        if let Some(grant) = &mut self.searched {
            grant.shrink(self.read_ahead_bytes);
        }
    }

    /// Reads until `bytes_max` are unprocessed, or the input ends.
    async fn read_ahead_to(&mut self, bytes_max: usize) {
        while self.may_read_ahead(bytes_max) {
            // An error counts as a close. The next wait for input finds the broken stream again.
            let _ = poll_fn(|cx| self.poll_read_ahead(cx)).await;
        }
    }

    fn may_read_ahead(&self, bytes_max: usize) -> bool {
        self.mode == InputMode::Keep
            && !self.has_input_ended
            && self.unprocessed_bytes() < bytes_max.min(self.query_bytes_max / 2)
    }
}

/// After a close, other writers wait to learn what the rest of the input holds.
fn needs_watch(entry: &ClientEntry) -> bool {
    entry.cancellation.is_watched() || entry.cancellation.is_closed()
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
