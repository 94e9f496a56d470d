//! Drives the workloads on collections and scripts over the simulated network.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::env::{Net, Random};
use kvd::resp::Reply;
use kvd_tests::workloads::{Request, Workloads};
use tokio::time::sleep;

use crate::clients::Client;
use crate::world::{MEMBERS, client_addr};

/// Attempts at a final read, which may meet an election.
const ATTEMPTS: usize = 10;

#[derive(Clone, Default)]
pub(crate) struct Collections(Arc<Mutex<Workloads>>);

impl Collections {
    /// Creates the data on a healthy node.
    pub(crate) async fn create(net: &Arc<dyn Net>, member: usize) -> Result<Self, String> {
        let collections = Collections::default();
        collections
            .send_all(net, member, Workloads::setup(), 1)
            .await?;
        Ok(collections)
    }

    /// Sends requests through one node after another until told to stop.
    pub(crate) async fn run(
        self,
        id: usize,
        net: Arc<dyn Net>,
        stop: Arc<AtomicBool>,
        random: Random,
    ) {
        let mut connection = None;
        while !stop.load(Ordering::Relaxed) {
            sleep(Duration::from_micros(random.next() % 60_000)).await;
            let Some(client) = &mut connection else {
                let addr = client_addr(random.next() as usize % MEMBERS);
                connection = Client::connect(&net, &addr).await;
                continue;
            };
            let request = self.0.lock().unwrap().next(id, random.next());
            let reply = self.send(client, &request).await;
            if reply.is_none_or(|reply| reply.is_error()) || random.next().is_multiple_of(20) {
                connection = None;
            }
        }
    }

    /// Reads what is left and checks the histories; see [`Workloads::check`].
    pub(crate) async fn check(
        &self,
        net: &Arc<dyn Net>,
        member: usize,
    ) -> Result<Vec<(&'static str, usize)>, String> {
        self.send_all(net, member, Workloads::final_reads(), ATTEMPTS)
            .await?;
        self.0.lock().unwrap().check()
    }

    async fn send_all(
        &self,
        net: &Arc<dyn Net>,
        member: usize,
        requests: Vec<Request>,
        attempts: usize,
    ) -> Result<(), String> {
        let client = Client::connect(net, &client_addr(member)).await;
        let mut client = client.ok_or("a healthy node does not answer")?;
        for request in requests {
            for attempt in 1.. {
                match self.send(&mut client, &request).await {
                    Some(reply) if !reply.is_error() => break,
                    Some(_) if attempt < attempts => {}
                    reply => return Err(format!("{request:?}: {reply:?}")),
                }
            }
        }
        Ok(())
    }

    async fn send(&self, client: &mut Client, request: &Request) -> Option<Reply> {
        let selected = client.call(&request.select()).await?;
        if selected.is_error() {
            return Some(selected);
        }
        let began = self.0.lock().unwrap().begin();
        let reply = client.call(&request.args()).await;
        self.0.lock().unwrap().end(request, began, reply.as_ref());
        reply
    }
}
