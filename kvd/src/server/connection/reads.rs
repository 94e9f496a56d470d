//! Answers a batch of reads: inline if they are cheap, otherwise through the `Reader`.

use tokio::time::Instant;

use super::Connection;
use super::batch::Batch;
use super::slots::Hold;
use super::socket::Disconnected;
use crate::server::proposed::BatchError;
use crate::server::replies::OWN_BYTES;

impl Connection {
    pub(super) async fn execute_reads(&mut self, batch: Batch) -> Result<(), Disconnected> {
        let (mut requests, mut order) = (batch.requests, batch.order);
        let started = Instant::now();
        let (mut next, mut hold) = (0, Hold::default());
        while !requests.is_empty() {
            let (may_inline, pending) = (self.may_read_inline(&requests), self.socket.out.len());
            if may_inline
                && let Some(answered) = self.read_inline(&requests, &order[next..], started).await
            {
                next += answered.order;
                requests.drain(..answered.requests);
                let leased = (self.socket.out.len() - pending).checked_sub(OWN_BYTES);
                let _lease = leased.map(|bytes| self.shared.reader.replies().lease(bytes));
                self.socket.flush_if_large().await?;
                continue;
            }
            let has_query = requests.iter().any(|request| request.spec.is_query());
            let read = self
                .shared
                .reader
                .read_some(&mut self.session, requests, may_inline);
            let (mut left, replies) = if has_query {
                match Box::pin(self.socket.while_connected(read)).await? {
                    Some(answered) => answered,
                    None => return Ok(()),
                }
            } else {
                read.await
            };
            if matches!(replies, Err(BatchError::Misplaced)) {
                Box::pin(hold.back_off()).await;
                Box::pin(
                    self.placer()
                        .place_all(&mut left, &mut order[next..], &mut hold),
                )
                .await;
                requests = left;
                continue;
            }
            let replies = replies
                .map_err(BatchError::into_reply)
                .unwrap_or_else(|error| left.iter().map(|_| error.clone().into()).collect());
            let has_failed = |n: usize| replies[n].is_error();
            self.count(&left[..replies.len()], has_failed, started);
            left.drain(..replies.len());
            next += self.send_in_order(replies, &order[next..]).await?;
            requests = left;
        }
        self.put_known(&order[next..]);
        self.socket.flush_if_large().await
    }
}
