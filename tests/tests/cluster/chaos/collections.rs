//! Drives the workloads on collections and scripts against real nodes.

use std::sync::Mutex;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::workloads::{Request, Workloads};
use kvd_tests::{Client, history, pause, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::clients::{PATIENCE, Shared};

/// One of them only waits in blocking pops.
pub(super) const CLIENTS: usize = 4;

#[derive(Default)]
pub(super) struct Collections(Mutex<Workloads>);

impl Collections {
    /// Creates the data on a healthy cluster.
    pub(super) fn create(client: &mut Client) -> Self {
        let collections = Collections::default();
        for request in Workloads::setup() {
            collections.send_until_answered(client, &request);
        }
        collections
    }

    /// Sends requests through one node after another until told to stop.
    pub(super) fn run(&self, shared: &Shared<'_>, id: usize, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut connection = None::<Client>;
        while !shared.stopped() {
            pause(
                "limits the rate of writes",
                Duration::from_millis(random.next_u64() % 20),
            );
            let Some(client) = &mut connection else {
                let addr = &shared.addrs[random.next_u64() as usize % shared.addrs.len()];
                connection = Client::connect(addr).ok();
                continue;
            };
            client.set_patience(PATIENCE);
            let request = self.0.lock().unwrap().next(id, random.next_u64());
            let reply = self.send(client, &request);
            let fate = history::fate(reply.as_ref());
            shared.note(request.workload(), false, fate);
            if fate.is_some() || random.next_u64().is_multiple_of(30) {
                connection = None;
            }
        }
    }

    /// Reads what is left and checks the histories; see [`Workloads::check`].
    pub(super) fn check(&self, client: &mut Client) -> Result<Vec<(&'static str, usize)>, String> {
        for request in Workloads::final_reads() {
            self.send_until_answered(client, &request);
        }
        self.0.lock().unwrap().check()
    }

    pub(super) fn lines(&self) -> String {
        self.0.lock().unwrap().lines()
    }

    fn send_until_answered(&self, client: &mut Client, request: &Request) {
        until("the cluster has a leader", || {
            let reply = self.send(client, request).expect("the node answers");
            let leaderless = reply.error_prefix() == Some("CLUSTERDOWN");
            assert!(leaderless || !reply.is_error(), "{request:?}: {reply:?}");
            !leaderless
        });
    }

    fn send(&self, client: &mut Client, request: &Request) -> Option<Reply> {
        let selected = client.try_call(&request.select()).ok()?;
        if selected.is_error() {
            return Some(selected);
        }
        let began = self.0.lock().unwrap().begin();
        let reply = client.try_call(&request.args()).ok();
        self.0.lock().unwrap().end(request, began, reply.as_ref());
        reply
    }
}
