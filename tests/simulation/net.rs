//! The simulated network: streams that can be delayed, partitioned and reset.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use kvd::env::{BoxFuture, Listener, Net, Random, Stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};

/// The size of a socket's buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// The chunks that travel on a long link at a time. Other links carry one.
const CHUNKS_IN_FLIGHT: usize = 32;

/// A network endpoint: a node or a client.
pub(crate) type Place = usize;

/// The place that asks for INFO, which has figures of the real machine and so is not hashed.
pub(crate) const MONITOR: Place = 99;

type Door = mpsc::UnboundedSender<(Stream, String)>;

/// Is called for each new connection with its dialer and acceptor. It may return an observer of the
/// bytes that the acceptor receives.
pub(crate) type Tap = Box<dyn Fn(Place, Place) -> Option<Observer> + Send + Sync>;
pub(crate) type Observer = Box<dyn FnMut(&[u8]) + Send>;

/// A fault of one direction of a link that lets some traffic pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkFault {
    Latency(Duration),
    /// Each connection carries this many bytes in a millisecond.
    Bandwidth(u32),
    /// This percentage of the chunks is lost, and sent again after [`RETRANSMISSION`].
    Loss(u64),
    /// A connection stops at its first chunk of this many bytes, as with a wrong MTU.
    LosesFrom(usize),
    /// Connections that are open go on.
    NoNewConnections,
}

const RETRANSMISSION: Duration = Duration::from_millis(200);

/// The whole network.
pub(crate) struct Wires {
    doors: Mutex<BTreeMap<String, (Place, Door)>>,
    /// The blocked directions, as (from, to).
    cut: watch::Sender<BTreeSet<(Place, Place)>>,
    /// The additional delay of each long link, by (from, to).
    latencies: Mutex<BTreeMap<(Place, Place), Duration>>,
    /// By (from, to).
    faults: Mutex<BTreeMap<(Place, Place), LinkFault>>,
    /// The tasks that carry each connection's bytes.
    carriers: Mutex<Vec<(Place, Place, AbortHandle)>>,
    random: Random,
    /// A hash of all traffic and its timing.
    pub(crate) hash: Mutex<u64>,
    began: Instant,
    pub(crate) tap: OnceLock<Tap>,
}

impl Wires {
    pub(crate) fn new(random: Random) -> Arc<Self> {
        Arc::new(Wires {
            doors: Mutex::default(),
            cut: watch::Sender::new(BTreeSet::new()),
            latencies: Mutex::default(),
            faults: Mutex::default(),
            carriers: Mutex::default(),
            random,
            hash: Mutex::new(0xcbf2_9ce4_8422_2325),
            began: Instant::now(),
            tap: OnceLock::new(),
        })
    }

    /// The network as `place` sees it.
    pub(crate) fn at(self: &Arc<Self>, place: Place) -> Arc<dyn Net> {
        Arc::new(Socket {
            wires: self.clone(),
            place,
        })
    }

    /// Delays both directions of all later connections among the first `places`.
    pub(crate) fn lengthen(&self, places: usize, latency: Duration) {
        let mut latencies = self.latencies.lock().unwrap();
        for from in 0..places {
            latencies.extend((0..places).map(|to| ((from, to), latency)));
        }
    }

    /// Blocks one direction until it is healed. Bytes sent meanwhile are held.
    pub(crate) fn cut(&self, from: Place, to: Place) {
        self.cut.send_modify(|cut| {
            cut.insert((from, to));
        });
    }

    /// Heals all links from and to `place`.
    pub(crate) fn heal_at(&self, place: Place) {
        self.cut.send_modify(|cut| {
            cut.retain(|(from, to)| *from != place && *to != place);
        });
    }

    /// Unblocks one direction.
    pub(crate) fn heal_link(&self, from: Place, to: Place) {
        self.cut.send_modify(|cut| {
            cut.remove(&(from, to));
        });
    }

    /// Heals all links.
    pub(crate) fn heal(&self) {
        self.faults.lock().unwrap().clear();
        self.cut.send_modify(BTreeSet::clear);
    }

    /// Gives one direction a fault until all links are healed.
    pub(crate) fn impair(&self, from: Place, to: Place, fault: LinkFault) {
        self.faults.lock().unwrap().insert((from, to), fault);
    }

    fn fault(&self, from: Place, to: Place) -> Option<LinkFault> {
        self.faults.lock().unwrap().get(&(from, to)).copied()
    }

    /// Waits until a chunk has passed the link's fault.
    async fn pass_fault(&self, from: Place, to: Place, bytes: usize) {
        loop {
            match self.fault(from, to) {
                Some(LinkFault::Latency(delay)) => return sleep(delay).await,
                Some(LinkFault::Bandwidth(rate)) => {
                    return sleep(Duration::from_millis(bytes as u64) / rate).await;
                }
                Some(LinkFault::Loss(percent)) if self.random.next() % 100 < percent => {}
                Some(LinkFault::LosesFrom(size)) if bytes >= size => {}
                _ => return,
            }
            sleep(RETRANSMISSION).await;
        }
    }

    /// Breaks all connections between two places.
    pub(crate) fn reset(&self, a: Place, b: Place) {
        let mut carriers = self.carriers.lock().unwrap();
        carriers.retain(|(from, to, carrier)| {
            let broken = (*from, *to) == (a, b) || (*from, *to) == (b, a);
            if broken {
                carrier.abort();
            }
            !broken && !carrier.is_finished()
        });
    }

    fn delay(&self) -> Duration {
        // Mostly low latency, with occasional spikes.
        let us = match self.random.next() % 100 {
            0 => 20_000 + self.random.next() % 60_000,
            1..=9 => 1000 + self.random.next() % 5000,
            _ => 50 + self.random.next() % 450,
        };
        Duration::from_micros(us)
    }

    async fn open(&self, from: Place, to: Place) {
        let mut cut = self.cut.subscribe();
        // `self` keeps the sender alive, so this cannot fail.
        drop(cut.wait_for(|cut| !cut.contains(&(from, to))).await);
    }

    fn note(&self, from: Place, to: Place, bytes: &[u8]) {
        let mut hash = self.hash.lock().unwrap();
        let us = self.began.elapsed().as_micros() as u64;
        let head = [us, from as u64, to as u64].into_iter();
        let head = head.flat_map(u64::to_le_bytes);
        for byte in head.chain(bytes.iter().copied()) {
            *hash = (*hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    async fn carry(
        self: Arc<Self>,
        from: Place,
        to: Place,
        mut source: ReadHalf<tokio::io::DuplexStream>,
        mut sink: WriteHalf<tokio::io::DuplexStream>,
        mut observer: Option<Observer>,
        hashes_bytes: bool,
    ) {
        let mut buffer = vec![0; BUFFER_BYTES];
        let latency = self.latencies.lock().unwrap().get(&(from, to)).copied();
        let chunks_max = latency.map_or(1, |_| CHUNKS_IN_FLIGHT);
        let mut in_flight = VecDeque::new();
        let mut is_open = true;
        while is_open || !in_flight.is_empty() {
            let arrival = in_flight.front().map(|(arrival, _)| *arrival);
            tokio::select! {
                biased;
                () = sleep_until(arrival.unwrap_or(self.began)), if arrival.is_some() => {}
                read = source.read(&mut buffer), if is_open && in_flight.len() < chunks_max => {
                    if let Ok(count @ 1..) = read {
                        let arrival = Instant::now() + latency.unwrap_or_default() + self.delay();
                        in_flight.push_back((arrival, buffer[..count].to_vec()));
                    } else {
                        is_open = false;
                    }
                    continue;
                }
            }
            let (_, chunk) = in_flight.pop_front().expect("a chunk has arrived");
            self.pass_fault(from, to, chunk.len()).await;
            self.open(from, to).await;
            self.note(from, to, if hashes_bytes { &chunk } else { &[] });
            if let Some(observer) = &mut observer {
                observer(&chunk);
            }
            if sink.write_all(&chunk).await.is_err() {
                return;
            }
        }
        self.open(from, to).await;
        drop(sink.shutdown().await);
    }

    fn join(self: &Arc<Self>, from: Place, to: Place) -> (Stream, Stream) {
        let (near, near_wire) = tokio::io::duplex(BUFFER_BYTES);
        let (far_wire, far) = tokio::io::duplex(BUFFER_BYTES);
        let (near_read, near_write) = tokio::io::split(near_wire);
        let (far_read, far_write) = tokio::io::split(far_wire);
        let observer = self.tap.get().and_then(|tap| tap(from, to));
        // Only the connections between shards are tapped. Their answers hold the free space of the real
        // disk, so just their timing is reproducible.
        let hashes_answers = observer.is_none() && from != MONITOR;
        // These tasks belong to no node, so that they survive a crash.
        let there = tokio::spawn(
            self.clone()
                .carry(from, to, near_read, far_write, observer, true),
        );
        let back =
            tokio::spawn(
                self.clone()
                    .carry(to, from, far_read, near_write, None, hashes_answers),
            );
        let mut carriers = self.carriers.lock().unwrap();
        carriers.push((from, to, there.abort_handle()));
        carriers.push((to, from, back.abort_handle()));
        (Box::new(near), Box::new(far))
    }
}

struct Socket {
    wires: Arc<Wires>,
    place: Place,
}

impl Net for Socket {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (door, comers) = mpsc::unbounded_channel();
            let mut doors = self.wires.doors.lock().unwrap();
            doors.insert(addr.to_owned(), (self.place, door));
            let addr = addr.to_owned();
            Ok(Box::new(Bound { addr, comers }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            sleep(self.wires.delay()).await;
            let place = {
                let doors = self.wires.doors.lock().unwrap();
                doors.get(addr).map(|(place, _)| *place)
            };
            let Some(place) = place else {
                return Err(io::ErrorKind::ConnectionRefused.into());
            };
            while self.wires.fault(self.place, place) == Some(LinkFault::NoNewConnections) {
                sleep(RETRANSMISSION).await;
            }
            self.wires.open(self.place, place).await;
            self.wires.open(place, self.place).await;
            let (near, far) = self.wires.join(self.place, place);
            let doors = self.wires.doors.lock().unwrap();
            let heard = match doors.get(addr) {
                Some((_, door)) => door.send((far, format!("10.0.0.{}:1", self.place))).is_ok(),
                None => false,
            };
            match heard {
                true => Ok(near),
                false => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        })
    }
}

struct Bound {
    addr: String,
    comers: mpsc::UnboundedReceiver<(Stream, String)>,
}

impl Listener for Bound {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async {
            let comer = self.comers.recv().await;
            comer.ok_or_else(|| io::ErrorKind::NotConnected.into())
        })
    }

    fn local_addr(&self) -> String {
        self.addr.clone()
    }
}
