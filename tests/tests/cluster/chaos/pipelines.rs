//! Drives mixed pipelines against real nodes.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::workloads::pipelines::{Pipeline, Pipelines};
use kvd_tests::{Client, pause, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::clients::{PATIENCE, Shared};

#[derive(Default)]
pub(super) struct PipelineLoad(Mutex<Pipelines>);

impl PipelineLoad {
    /// Creates the data on a healthy cluster.
    pub(super) fn create(client: &mut Client) -> Self {
        until("the cluster has a leader", || {
            !client.call(&Pipelines::setup()).is_error()
        });
        PipelineLoad::default()
    }

    /// Sends pipelines through one node after another until told to stop.
    pub(super) fn run(&self, shared: &Shared<'_>, id: usize, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        while !shared.stopped() {
            pause("the node may be restarting", Duration::from_millis(20));
            // Faults break connections all the time.
            drop(self.visit_node(shared, id, &mut random));
        }
    }

    fn visit_node(&self, shared: &Shared<'_>, id: usize, random: &mut StdRng) -> io::Result<()> {
        let addr = &shared.addrs[random.next_u64() as usize % shared.addrs.len()];
        let mut client = Client::connect(addr)?;
        let mut listener = Client::connect(addr)?;
        client.set_patience(PATIENCE);
        listener.set_patience(PATIENCE);
        let info = client.try_call(&["INFO", "raft"])?;
        self.0.lock().unwrap().add_info(&info);
        let channel = self.0.lock().unwrap().new_channel();
        let mut goes_on = !listener.try_call(&["SUBSCRIBE", &channel])?.is_error();
        while goes_on && !shared.stopped() {
            let mut pipeline = self
                .0
                .lock()
                .unwrap()
                .begin(id, &channel, || random.next_u64());
            let exchanged = exchange(&mut client, &mut listener, &mut pipeline);
            goes_on = pipeline.is_complete() && !random.next_u64().is_multiple_of(8);
            self.0.lock().unwrap().end(pipeline);
            exchanged?;
            pause(
                "limits the rate of writes",
                Pipelines::pause(id, random.next_u64()),
            );
        }
        Ok(())
    }

    /// See [`Pipelines::overlapped`].
    pub(super) fn overlapped(&self) -> usize {
        self.0.lock().unwrap().overlapped()
    }

    /// Reads the lists and checks the history; see [`Pipelines::check`].
    pub(super) fn check(&self, client: &mut Client) -> Result<Vec<(&'static str, usize)>, String> {
        let reads = self.0.lock().unwrap().final_reads();
        let mut results = Vec::new();
        until("the lists of the pipelines are read", || {
            for read in &reads {
                if let Reply::Array(lists) = client.call(read) {
                    results = lists;
                }
            }
            !results.is_empty()
        });
        self.0.lock().unwrap().check(&results)
    }

    pub(super) fn lines(&self) -> String {
        self.0.lock().unwrap().lines()
    }
}

fn exchange(client: &mut Client, listener: &mut Client, pipeline: &mut Pipeline) -> io::Result<()> {
    client.send_raw(&pipeline.bytes())?;
    while pipeline.awaits_reply() {
        pipeline.add_reply(client.receive()?);
    }
    while pipeline.awaits_message() {
        pipeline.add_message(&listener.receive()?);
    }
    Ok(())
}
