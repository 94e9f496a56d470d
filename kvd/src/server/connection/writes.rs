//! Executes requests that include a write by proposing them as one command batch, or as several
//! if they are too much work for one entry.

use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::Connection;
use super::batch::Batch;
use super::indexes::finish_index_change;
use super::slots::Hold;
use super::socket::Disconnected;
use crate::server::host::internal;
use crate::server::proposed::{BatchError, Extent};
use crate::server::replies::OWN_BYTES;
use crate::server::session::Watched;
use crate::server::stats::failures;
use crate::server::writes::Division;

impl Connection {
    pub(super) async fn execute_writes(&mut self, batch: Batch) -> Result<(), Disconnected> {
        let (mut requests, mut order) = (batch.requests, batch.order);
        let (mut next, mut hold) = (0, Hold::default());
        let (mut is_heavy, mut has_fitted) = (requests.len() > self.window, false);
        while !requests.is_empty() {
            let started = Instant::now();
            let mut replies = loop {
                let part = &requests[..requests.len().min(self.window)];
                let (writer, session) = (&self.shared.writer, &mut self.session);
                let (division, watched) = (Division::Allowed { is_heavy }, &Watched::new());
                let proposed = writer.propose_as(session, division, part.iter(), watched);
                let mut proposed = proposed.await;
                if let Err(BatchError::DiskFull(error)) = &proposed {
                    let retried = writer.retry_without_growth(session, division, part, error);
                    proposed = Ok(Box::pin(retried).await);
                }
                break match proposed {
                    Ok((Extent::Part, replies)) => {
                        self.window = replies.len();
                        (is_heavy, has_fitted) = (true, false);
                        replies
                    }
                    Ok((Extent::Whole, mut replies)) => {
                        // If two parts in a row fit, the cut was due to other clients.
                        is_heavy &= !has_fitted;
                        let growth = part.len() / if has_fitted { 1 } else { 4 };
                        self.window = self.window.max(part.len() + growth + 1);
                        has_fitted = true;
                        // No request may be proposed twice, whatever a host has answered.
                        replies.resize_with(part.len(), internal);
                        replies
                    }
                    Err(BatchError::Misplaced) => {
                        Box::pin(hold.back_off()).await;
                        let (placer, order) = (self.placer(), &mut order[next..]);
                        Box::pin(placer.place_all(&mut requests, order, &mut hold)).await;
                        if !requests.is_empty() {
                            continue;
                        }
                        Vec::new()
                    }
                    Err(error) => vec![error.into_reply(); requests.len()],
                };
            };
            let done = &requests[..replies.len()];
            if let (Some(last), Some(reply @ Reply::Ok)) = (done.last(), replies.last_mut())
                && last.changes_index()
            {
                let (session, reader) = (&mut self.session, &self.shared.reader);
                *reply = Box::pin(finish_index_change(session, reader, last)).await;
            }
            self.count(done, failures(&replies), started);
            // The replies go out before the next part, because they may be large.
            let is_large = replies.iter().map(Reply::bytes).sum::<usize>() > OWN_BYTES;
            let protocol = self.session.protocol;
            let answered = requests.drain(..replies.len()).zip(replies);
            let replies = answered.map(|(request, reply)| request.shaped(reply, protocol));
            if is_large {
                next += Box::pin(self.send_large(replies.collect(), &order[next..])).await?;
            } else {
                for reply in replies {
                    next += self.put_known(&order[next..]) + 1;
                    self.put(&reply);
                }
                self.socket.flush_if_large().await?;
            }
            hold = Hold::default();
        }
        self.put_known(&order[next..]);
        self.socket.flush_if_large().await
    }
}
