//! Executes requests that include a write by proposing them as one command batch.

use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::Connection;
use super::batch::{Batch, resolve};
use super::indexes::finish_index_change;
use super::slots::Hold;
use super::socket::Disconnected;
use crate::server::host::internal;
use crate::server::proposed::{BatchError, Extent};
use crate::server::session::Watched;
use crate::server::stats::failures;
use crate::server::writes::Division;

impl Connection {
    pub(super) async fn execute_writes(&mut self, mut batch: Batch) -> Result<(), Disconnected> {
        let (requests, started, mut hold) = (&mut batch.requests, Instant::now(), Hold::default());
        let mut replies = loop {
            let watched = &Watched::new();
            let proposed = self.shared.writer.propose_as(
                &mut self.session,
                Division::Allowed,
                requests.iter(),
                watched,
            );
            break match proposed.await {
                Ok((Extent::Part, replies)) => {
                    let (done, protocol) = (&requests[..replies.len()], self.session.protocol);
                    self.count(done, failures(&replies), started);
                    let mut replies = replies.into_iter();
                    resolve(requests, &mut batch.order, |request| {
                        Some(request.shaped(replies.next()?, protocol))
                    });
                    continue;
                }
                Ok((Extent::Whole, replies)) => replies,
                Err(BatchError::Misplaced) => {
                    Box::pin(hold.back_off()).await;
                    Box::pin(
                        self.placer()
                            .place_all(requests, &mut batch.order, &mut hold),
                    )
                    .await;
                    if !requests.is_empty() {
                        continue;
                    }
                    Vec::new()
                }
                Err(BatchError::DiskFull(error)) => {
                    Box::pin(self.shared.writer.retry_without_growth(
                        &mut self.session,
                        requests,
                        &error,
                    ))
                    .await
                }
                Err(error) => vec![error.into_reply(); requests.len()],
            };
        };
        if let (Some(last), Some(reply @ Reply::Ok)) = (requests.last(), replies.last_mut())
            && last.changes_index()
        {
            *reply = Box::pin(finish_index_change(
                &mut self.session,
                &self.shared.reader,
                last,
            ))
            .await;
        }
        self.count(requests, failures(&replies), started);
        let protocol = self.session.protocol;
        let mut replies = requests.iter().zip(replies);
        for known in batch.order {
            let executed = || {
                replies
                    .next()
                    .map(|(request, reply)| request.shaped(reply, protocol))
            };
            let reply = known.or_else(executed).unwrap_or_else(internal);
            self.put(&reply);
            self.socket.flush_if_large().await?;
        }
        Ok(())
    }
}
