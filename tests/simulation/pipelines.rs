//! Drives mixed pipelines over the simulated network.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::env::{Net, Random};
use kvd::resp::Reply;
use kvd_tests::request;
use kvd_tests::workloads::pipelines::{Pipeline, Pipelines};
use tokio::time::{Instant, sleep};

use crate::clients::Client;
use crate::world::{MEMBERS, client_addr};

/// Attempts at the final reads, which may meet an election.
const ATTEMPTS: usize = 10;

/// How long a healthy leader may take to notice that its links are long.
const OVERLAP_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, Default)]
pub(crate) struct PipelineLoad(Arc<Mutex<Pipelines>>);

impl PipelineLoad {
    /// Creates the data on a healthy node.
    pub(crate) async fn create(net: &Arc<dyn Net>, member: usize) -> Result<Self, String> {
        match last_reply(net, member, &[Pipelines::setup()]).await {
            Some(Reply::Int(_)) => Ok(PipelineLoad::default()),
            reply => Err(format!("the setup of the pipelines got {reply:?}")),
        }
    }

    /// Sends pipelines through one node after another until told to stop.
    pub(crate) async fn run(
        self,
        id: usize,
        net: Arc<dyn Net>,
        stop: Arc<AtomicBool>,
        random: Random,
    ) {
        while !stop.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(20)).await;
            self.visit_node(id, &net, &stop, &random).await;
        }
    }

    /// Returns `None` if it loses a connection.
    async fn visit_node(
        &self,
        id: usize,
        net: &Arc<dyn Net>,
        stop: &AtomicBool,
        random: &Random,
    ) -> Option<()> {
        let addr = client_addr(random.next() as usize % MEMBERS);
        let mut client = Client::connect(net, &addr).await?;
        let mut listener = Client::connect(net, &addr).await?;
        let channel = self.0.lock().unwrap().new_channel();
        let mut goes_on = !listener.call(&["SUBSCRIBE", &channel]).await?.is_error();
        while goes_on && !stop.load(Ordering::Relaxed) {
            let mut pipeline = self.0.lock().unwrap().begin(id, &channel, || random.next());
            exchange(&mut client, &mut listener, &mut pipeline).await;
            goes_on = pipeline.is_complete() && !random.next().is_multiple_of(8);
            self.0.lock().unwrap().end(pipeline);
            sleep(Pipelines::pause(id, random.next())).await;
        }
        Some(())
    }

    /// Asks one node after another for its counters until told to stop.
    pub(crate) async fn monitor(self, net: Arc<dyn Net>, stop: Arc<AtomicBool>) {
        let info = [vec!["INFO".to_owned(), "raft".to_owned()]];
        for member in (0..MEMBERS)
            .cycle()
            .take_while(|_| !stop.load(Ordering::Relaxed))
        {
            sleep(Duration::from_millis(200)).await;
            if let Some(reply) = last_reply(&net, member, &info).await {
                self.0.lock().unwrap().add_info(&reply);
            }
        }
    }

    /// Waits until a leader has had several entries in flight.
    pub(crate) async fn await_overlap(&self) -> Result<(), String> {
        let deadline = Instant::now() + OVERLAP_TIME;
        while self.overlapped() == 0 {
            if Instant::now() > deadline {
                return Err("no entries overlap on long links".to_owned());
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// See [`Pipelines::overlapped`].
    pub(crate) fn overlapped(&self) -> usize {
        self.0.lock().unwrap().overlapped()
    }

    /// Reads the lists and checks the history; see [`Pipelines::check`].
    pub(crate) async fn check(
        &self,
        net: &Arc<dyn Net>,
        member: usize,
    ) -> Result<Vec<(&'static str, usize)>, String> {
        let reads = self.0.lock().unwrap().final_reads();
        for _ in 0..ATTEMPTS {
            if let Some(Reply::Array(results)) = last_reply(net, member, &reads).await {
                return self.0.lock().unwrap().check(&results);
            }
        }
        Err("the lists of the pipelines cannot be read".to_owned())
    }
}

async fn exchange(
    client: &mut Client,
    listener: &mut Client,
    pipeline: &mut Pipeline,
) -> Option<()> {
    client.send(&pipeline.bytes()).await?;
    while pipeline.awaits_reply() {
        pipeline.add_reply(client.receive().await?);
    }
    while pipeline.awaits_message() {
        pipeline.add_message(&listener.receive().await?);
    }
    Some(())
}

async fn last_reply(net: &Arc<dyn Net>, member: usize, commands: &[Vec<String>]) -> Option<Reply> {
    let mut client = Client::connect(net, &client_addr(member)).await?;
    let mut reply = None;
    for command in commands {
        client.send(&request(command)).await?;
        reply = Some(client.receive().await?);
    }
    reply
}
