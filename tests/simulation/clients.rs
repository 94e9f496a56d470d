//! Simulated clients, which call any node and record a history.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use kvd::env::{Net, Random, Stream};
use kvd::resp::{Reply, ReplyDecoder};
use kvd_tests::history::{self, Op, PAIR, Record};
use kvd_tests::lease::Lease;
use kvd_tests::request;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A call times out after this long, with an unknown outcome.
const PATIENCE: Duration = Duration::from_secs(20);

/// A connection to a node.
pub(crate) struct Client {
    stream: Stream,
    decoder: ReplyDecoder,
}

impl Client {
    pub(crate) async fn connect(net: &Arc<dyn Net>, addr: &str) -> Option<Self> {
        let stream = timeout(Duration::from_secs(1), net.connect(addr)).await;
        Some(Client {
            stream: stream.ok()?.ok()?,
            decoder: ReplyDecoder::new(),
        })
    }

    /// `None` if the connection is lost or the call times out.
    pub(crate) async fn call(&mut self, args: &[&str]) -> Option<Reply> {
        self.send(&request(args)).await?;
        self.receive().await
    }

    /// Sends requests without waiting for their replies.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Option<()> {
        timeout(PATIENCE, self.stream.write_all(bytes))
            .await
            .ok()?
            .ok()
    }

    /// The next reply; `None` if the connection is lost or stays silent.
    pub(crate) async fn receive(&mut self) -> Option<Reply> {
        timeout(PATIENCE, async {
            let mut buffer = [0; 4096];
            loop {
                if let Some(reply) = self.decoder.next().ok()? {
                    return Some(reply);
                }
                let count = self.stream.read(&mut buffer).await.ok()?;
                if count == 0 {
                    return None;
                }
                self.decoder.feed(&buffer[..count]);
            }
        })
        .await
        .ok()?
    }
}

/// Makes one call on a new connection to `addr`, and fails unless it gets a reply that is no error.
pub(crate) async fn succeed(
    net: &Arc<dyn Net>,
    addr: &str,
    args: &[&str],
) -> Result<Reply, String> {
    let reply = match Client::connect(net, addr).await {
        Some(mut client) => client.call(args).await,
        None => None,
    };
    match reply {
        Some(reply) if !reply.is_error() => Ok(reply),
        other => Err(format!("{} at {addr}: {other:?}", args[0])),
    }
}

/// Makes one call and records it. Returns `false` if the connection is unusable.
pub(crate) async fn call(
    client: &mut Client,
    record: &Mutex<Record>,
    key: &'static str,
    op: Op,
) -> bool {
    let began = record.lock().unwrap().begin();
    let reply = client.call(&op.command(key)).await;
    let fate = history::fate(reply.as_ref());
    let mut record = record.lock().unwrap();
    record.end(key, op, began, reply.as_ref(), fate);
    reply.is_some()
}

/// Increments both keys of the pair in a transaction, or reads both. Returns `false` if the
/// connection is unusable.
async fn call_pair(client: &mut Client, record: &Mutex<Record>, counts: bool) -> bool {
    let began = record.lock().unwrap().begin();
    let [p, q] = PAIR;
    let (op, reply) = if counts {
        for part in [&["MULTI"][..], &["INCR", p], &["INCR", q]] {
            // The transaction has no effect before EXEC is sent.
            if client.call(part).await.is_none() {
                return false;
            }
        }
        (Op::Incr, client.call(&["EXEC"]).await)
    } else {
        (Op::Get, client.call(&["MGET", p, q]).await)
    };
    let fate = history::fate(reply.as_ref());
    let mut record = record.lock().unwrap();
    record.end_pair(op, began, reply.as_ref(), fate);
    reply.is_some()
}

/// Sets this client's lease with an expiry. Returns `false` if the connection is unusable.
async fn set_lease(client: &mut Client, lease: &mut Lease, value: String, ms: u64) -> bool {
    let ms = ms.to_string();
    let reply = client.call(&["SET", lease.key(), &value, "PX", &ms]).await;
    lease.set(value, history::fate(reply.as_ref()));
    reply.is_some()
}

async fn see_lease(client: &mut Client, lease: &mut Lease, record: &Mutex<Record>) -> bool {
    let reply = client.call(&["GET", lease.key()]).await;
    if let Err(broken) = lease.seen(reply.as_ref()) {
        record.lock().unwrap().broken(broken);
    }
    reply.is_some()
}

/// Reads from each member as soon as it is reachable again: a deposed leader that has not noticed
/// yet must not serve stale data.
pub(crate) async fn ask_who_is_back(
    mut back: watch::Receiver<usize>,
    net: Arc<dyn Net>,
    addrs: Vec<String>,
    record: Arc<Mutex<Record>>,
) {
    // The sender lives as long as the run.
    while back.changed().await.is_ok() {
        let addr = &addrs[*back.borrow_and_update()];
        let reads = history::keys().map(|key| {
            let (net, record) = (&net, &record);
            async move {
                if let Some(mut client) = Client::connect(net, addr).await {
                    call(&mut client, record, key, Op::Get).await;
                }
            }
        });
        join_all(reads).await;
    }
}

/// Makes calls through one node after another until stopped.
pub(crate) async fn run(
    id: usize,
    net: Arc<dyn Net>,
    addrs: Vec<String>,
    record: Arc<Mutex<Record>>,
    stop: Arc<AtomicBool>,
    random: Random,
) {
    let mut n = 0;
    let mut lease = Lease::new(id);
    while !stop.load(Ordering::Relaxed) {
        let addr = &addrs[random.next() as usize % addrs.len()];
        let Some(mut client) = Client::connect(&net, addr).await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        for _ in 0..random.next() % 40 {
            if stop.load(Ordering::Relaxed) {
                return;
            }
            n += 1;
            let chance = random.next() % 12;
            if chance < 4 {
                let went = match chance {
                    0 | 1 => call_pair(&mut client, &record, chance == 0).await,
                    2 => {
                        let ms = 50 + random.next() % 3000;
                        set_lease(&mut client, &mut lease, format!("{id}.{n}"), ms).await
                    }
                    _ => see_lease(&mut client, &mut lease, &record).await,
                };
                if !went {
                    break;
                }
                continue;
            }
            let (key, op) = Op::pick(random.next(), format!("{id}.{n}"));
            if !call(&mut client, &record, key, op).await {
                break;
            }
            sleep(Duration::from_micros(random.next() % 60_000)).await;
        }
    }
}
