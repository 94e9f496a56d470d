//! Executes requests that include a write by proposing them as one command batch.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;

use super::batch::Batch;
use super::socket::Disconnected;
use crate::command::Flags;
use crate::raft::entry::{GroupBuilder, Rule};
use crate::resp::Reply;
use crate::server::Service;
use crate::server::connection::{Connection, internal};
use crate::server::request::Request;

impl<S: Service> Connection<S> {
    pub(super) async fn execute_writes(&mut self, batch: Batch) -> Result<(), Disconnected> {
        let (requests, started) = (&batch.requests, Instant::now());
        let replies = match self.propose(requests.iter(), &BTreeMap::new()).await {
            Ok(replies) => replies,
            Err(error) if error.error_prefix() == Some("MISCONF") => {
                Box::pin(self.retry_without_growth(requests, &error)).await
            }
            Err(error) => vec![error; requests.len()],
        };
        self.count(requests, &replies, started);
        let mut replies = replies.into_iter();
        for known in batch.order {
            let reply = known.or_else(|| replies.next()).unwrap_or_else(internal);
            self.put(&reply);
            self.socket.flush_if_large().await?;
        }
        Ok(())
    }

    /// Returns one reply per request, or a single null array if a watched key has changed. An error
    /// is the outcome of the whole command batch.
    pub(super) async fn propose<'r>(
        &mut self,
        requests: impl Iterator<Item = &'r Request> + Clone,
        watched: &BTreeMap<Bytes, u64>,
    ) -> Result<Vec<Reply>, Reply> {
        let mut group = GroupBuilder::new(Rule::Each);
        group.reserve(requests.clone().map(Request::bytes).sum());
        for (key, modified) in watched {
            group.require(key, *modified);
        }
        for request in requests {
            group.command(&request.args.slices());
        }
        let written = self.shared.service.propose(group.finish(), None).await?;
        // A leader that refuses a batch before the log, as on a full disk, reports index 0 and
        // repeats the error for each command.
        if written.index == 0 && written.replies.iter().all(Reply::is_error) {
            return Err(written.replies.into_iter().next().unwrap_or_else(internal));
        }
        self.last_write = self.last_write.max(written.index);
        Ok(written.replies)
    }

    /// A pipeline is not atomic, so a full disk must refuse only its commands that may grow the
    /// data. Proposes the others again.
    async fn retry_without_growth(&mut self, requests: &[Request], refusal: &Reply) -> Vec<Reply> {
        fn is_allowed(request: &&Request) -> bool {
            !request.spec.has(Flags::DENYOOM)
        }
        let allowed = requests.iter().filter(is_allowed);
        let retried = match allowed.clone().count() {
            0 => Vec::new(),
            count => {
                let proposed = self.propose(allowed, &BTreeMap::new()).await;
                proposed.unwrap_or_else(|error| vec![error; count])
            }
        };
        let mut retried = retried.into_iter();
        let reply = |request| match is_allowed(&request) {
            true => retried.next().unwrap_or_else(internal),
            false => refusal.clone(),
        };
        requests.iter().map(reply).collect()
    }
}
