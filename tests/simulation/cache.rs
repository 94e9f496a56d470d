//! Drives the workload of a full cache over the simulated network, and gives its checker the log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::env::{Net, Random};
use kvd::raft::entry;
use kvd::resp::Reply;
use kvd_core::eviction::{Policy, Victim};
use kvd_core::wire::Wire as _;
use kvd_tests::workloads::cache::{CacheHistory, LIMIT_BYTES};
use openraft::EntryPayload;
use tokio::time::sleep;

use crate::clients::Client;
use crate::disk::TracedAppend;
use crate::world::{MEMBERS, client_addr};

/// Attempts at a final request, which may meet an election.
const ATTEMPTS: usize = 10;

/// How often, and at which interval, the count is read until eviction has caught up.
const POLLS_MAX: usize = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct CacheLoad(Arc<Mutex<CacheHistory>>);

impl CacheLoad {
    pub(crate) fn new(seed: u64) -> Self {
        CacheLoad(Arc::new(Mutex::new(CacheHistory::new(seed))))
    }

    pub(crate) fn policy(&self) -> Policy {
        let name = self.0.lock().unwrap().policy();
        let mut policies = [Policy::AllKeysLru, Policy::VolatileLru].into_iter();
        policies.find(|policy| policy.name() == name).expect(name)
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
            sleep(Duration::from_micros(random.next() % 30_000)).await;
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

    /// Takes entries that have reached a log. Those that never commit only make the checker milder.
    pub(crate) fn add_appends(&self, appends: Vec<TracedAppend>) {
        let mut history = self.0.lock().unwrap();
        for append in appends {
            let EntryPayload::Normal(proposal) = append.body.payload().unwrap() else {
                continue;
            };
            let (_, groups) = entry::decode(proposal.bytes).expect("kvd has written it");
            for group in groups {
                let mut commands = group.commands();
                let mut args = Vec::new();
                while commands.next_into(&mut args).expect("kvd has written it") {
                    for command in as_text(&args) {
                        let words: Vec<_> = command.iter().map(String::as_str).collect();
                        history.add_logged(append.id.index, &words);
                    }
                }
            }
        }
    }

    /// Fills the cache of a healed cluster, and checks the count of each of its `members`.
    pub(crate) async fn check_counts(
        &self,
        net: &Arc<dyn Net>,
        members: &[usize],
    ) -> Result<(), String> {
        let mut writes = self.0.lock().unwrap().final_writes();
        for member in members {
            let client = Client::connect(net, &client_addr(*member)).await;
            let mut client = client.ok_or("a healthy node does not answer")?;
            self.send_all(&mut client, std::mem::take(&mut writes))
                .await?;
            // A follower's count is that of the state which its last read has seen.
            self.send_all(&mut client, CacheHistory::final_reads())
                .await?;
            let used_bytes = count_within_limit(&mut client).await?;
            self.send_all(&mut client, CacheHistory::final_reads())
                .await?;
            self.0.lock().unwrap().check_count(used_bytes)?;
        }
        Ok(())
    }

    /// See [`CacheHistory::misses`].
    pub(crate) fn misses(&self) -> usize {
        self.0.lock().unwrap().misses()
    }

    /// See [`CacheHistory::check`].
    pub(crate) fn check(&self) -> Result<(), String> {
        self.0.lock().unwrap().check()
    }

    async fn send_all(
        &self,
        client: &mut Client,
        requests: Vec<Vec<String>>,
    ) -> Result<(), String> {
        for request in requests {
            for attempt in 1.. {
                match self.send(client, &request).await {
                    Some(reply) if !reply.is_error() => break,
                    Some(_) if attempt < ATTEMPTS => {}
                    reply => return Err(format!("{request:?}: {reply:?}")),
                }
            }
        }
        Ok(())
    }

    async fn send(&self, client: &mut Client, request: &[String]) -> Option<Reply> {
        let args: Vec<_> = request.iter().map(String::as_str).collect();
        let reply = client.call(&args).await;
        self.0.lock().unwrap().record(request, reply.as_ref());
        reply
    }
}

/// A logged command as words. A batch of evictions gives a command for each victim.
fn as_text(args: &[&[u8]]) -> Vec<Vec<String>> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let [b"META.EVICT", victims] = args else {
        return vec![args.iter().map(|arg| text(arg)).collect()];
    };
    let victims = Vec::<Victim>::decode(victims).expect("kvd has written it");
    let words = |victim: Victim| {
        let key = text(&victim.key);
        let index = victim.index.to_string();
        vec!["EVICT".to_owned(), key, "WRITTEN".to_owned(), index]
    };
    victims.into_iter().map(words).collect()
}

async fn count_within_limit(client: &mut Client) -> Result<u64, String> {
    let mut used_bytes = None;
    for _ in 0..POLLS_MAX {
        let info = match client.call(&["INFO", "memory"]).await {
            Some(Reply::Bulk(info)) => String::from_utf8_lossy(&info).into_owned(),
            other => return Err(format!("INFO: {other:?}")),
        };
        let field = info
            .lines()
            .find_map(|line| line.strip_prefix("used_memory_dataset:"));
        used_bytes = field.and_then(|bytes| bytes.parse().ok());
        if let Some(bytes @ ..=LIMIT_BYTES) = used_bytes {
            return Ok(bytes);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!(
        "the count stays at {used_bytes:?}, above the limit"
    ))
}
