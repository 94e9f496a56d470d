//! Proxies between the Raft ports of real nodes. Each direction of each link can be cut, slowed or
//! made lossy.
//!
//! A node is reached through its proxy, which it announces as its own address. The proxy reads the
//! dialer's id from the first frame of a connection (see docs/internals/peer-protocol.md), so that
//! faults can be keyed by both ends. TLS hides that frame, so a TLS node dials from its own
//! [`source_address`].

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::{Duration, Instant};

/// A node's identity, as INFO shows it.
pub type Id = u64;

/// The length of a frame header.
const HEAD_BYTES: usize = 20;

/// The offset of the dialer's id in the first frame's body: after magic, version, kind, group,
/// target and cluster.
const ID_AT: usize = 8 + 2 + 1 + 4 + 8 + 16;

/// Where in the first frame the kind of the connection is, and its value for requests.
const KIND_AT: usize = HEAD_BYTES + 8 + 2;
const REQUESTS: u8 = 3;

/// A fault on the link from one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The link is blocked, and sent bytes are held.
    Cut,
    /// The same for Raft's own connections. Other requests, such as forwarded writes, get through.
    CutRaft,
    /// Each chunk of up to [`CHUNK_BYTES`] is delayed by this long.
    Slow(Duration),
    /// A fixed delay, at full bandwidth.
    Latency(Duration),
    /// One in this many chunks is lost, which breaks the connection.
    Lossy(u32),
    /// A connection stops at its first chunk of this many bytes, as with a wrong MTU.
    LosesFrom(usize),
    /// The node can open no connection on this link. Those that are open go on.
    NoNewConnections,
    /// The connections that the node opens on this link fail, old and new. The peer's own go on.
    ClosedPort,
}

/// The most bytes that are forwarded at a time.
pub const CHUNK_BYTES: usize = 64 << 10;

/// The chunks that a link buffers in each direction.
const CHUNKS_IN_FLIGHT: usize = 32;

/// What follows a lost chunk, such as the close, arrives this much later than that chunk.
const RETRANSMISSION_TIME: Duration = Duration::from_millis(200);

/// The loopback address that identifies the node with this Raft port, for `preload/source.c`.
pub fn source_address(port: u16) -> IpAddr {
    let [high, low] = port.to_be_bytes();
    [127, 1, high, low].into()
}

/// All links of a cluster.
#[derive(Default)]
pub struct Wires {
    troubles: Mutex<BTreeMap<(Id, Id), Trouble>>,
    sources: Mutex<BTreeMap<IpAddr, Arc<Mutex<Id>>>>,
    changed: Condvar,
    latency: Mutex<Duration>,
}

impl Wires {
    /// Delays each direction of every link. This is no fault, so healing keeps it.
    pub fn set_latency(&self, latency: Duration) {
        *self.latency.lock().unwrap() = latency;
    }

    /// Injects a fault on the link from one node to another until it is healed.
    pub fn trouble(&self, from: Id, to: Id, trouble: Trouble) {
        self.troubles.lock().unwrap().insert((from, to), trouble);
        self.changed.notify_all();
    }

    /// Blocks the link from one node to another.
    pub fn cut(&self, from: Id, to: Id) {
        self.trouble(from, to, Trouble::Cut);
    }

    /// Heals all links.
    pub fn heal(&self) {
        self.troubles.lock().unwrap().clear();
        self.changed.notify_all();
    }

    /// Waits while the link is cut, and returns its remaining fault.
    fn wait(&self, from: Id, to: Id, is_raft: bool) -> Option<Trouble> {
        let mut troubles = self.troubles.lock().unwrap();
        loop {
            match troubles.get(&(from, to)) {
                Some(Trouble::Cut) => troubles = self.changed.wait(troubles).unwrap(),
                Some(Trouble::CutRaft) if is_raft => {
                    troubles = self.changed.wait(troubles).unwrap();
                }
                other => return other.copied(),
            }
        }
    }

    /// Starts a proxy for the node that listens on `port`, and returns the proxy's port. Links to
    /// the node cannot be cut until it runs and its id is known.
    pub fn proxy(self: &Arc<Self>, port: u16, node: Arc<Mutex<Id>>) -> io::Result<u16> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let own = listener.local_addr()?.port();
        self.proxy_on(listener, port, node);
        Ok(own)
    }

    /// As [`Self::proxy`], on a given socket. It ends when that is shut down.
    pub fn proxy_on(self: &Arc<Self>, listener: TcpListener, port: u16, node: Arc<Mutex<Id>>) {
        self.sources
            .lock()
            .unwrap()
            .insert(source_address(port), node.clone());
        let wires = self.clone();
        std::thread::spawn(move || {
            for dialer in listener.incoming().map_while(Result::ok) {
                let (wires, node) = (wires.clone(), node.clone());
                std::thread::spawn(move || drop(wires.connect(dialer, port, &node)));
            }
        });
    }

    fn connect(
        self: &Arc<Self>,
        mut dialer: TcpStream,
        port: u16,
        node: &Mutex<Id>,
    ) -> io::Result<()> {
        let mut first = [0; HEAD_BYTES + ID_AT + 8];
        dialer.read_exact(&mut first)?;
        let id = first[HEAD_BYTES + ID_AT..].try_into().expect("eight bytes");
        let from = match self.sources.lock().unwrap().get(&dialer.peer_addr()?.ip()) {
            Some(source) => *source.lock().unwrap(),
            None => Id::from_le_bytes(id),
        };
        let to = *node.lock().unwrap();
        // The first frame of a connection is never delayed or lost.
        let is_raft = first[KIND_AT] != REQUESTS;
        if let Some(Trouble::NoNewConnections | Trouble::ClosedPort) = self.wait(from, to, is_raft)
        {
            return Ok(());
        }
        let mut acceptor = TcpStream::connect(("127.0.0.1", port))?;
        dialer.set_nodelay(true)?;
        acceptor.set_nodelay(true)?;
        acceptor.write_all(&first)?;
        let (back_from, back_to) = (acceptor.try_clone()?, dialer.try_clone()?);
        let wires = self.clone();
        std::thread::spawn(move || wires.carry(back_from, back_to, to, from, is_raft, false));
        self.carry(dialer, acceptor, from, to, is_raft, true);
        Ok(())
    }

    fn carry(
        &self,
        source: TcpStream,
        mut sink: TcpStream,
        from: Id,
        to: Id,
        is_raft: bool,
        is_dialer: bool,
    ) {
        let (arrivals, arrived) = mpsc::sync_channel(CHUNKS_IN_FLIGHT);
        std::thread::scope(|scope| {
            let mut reader = &source;
            scope.spawn(move || {
                let mut buffer = vec![0; CHUNK_BYTES];
                while let Ok(count @ 1..) = reader.read(&mut buffer) {
                    // Waiting here, not after the queue, lets a slow link fill whole chunks.
                    let trouble = self.wait(from, to, is_raft);
                    if let Some(Trouble::Slow(delay)) = trouble {
                        std::thread::sleep(delay);
                    }
                    let chunk = (trouble, Instant::now(), buffer[..count].to_vec());
                    if arrivals.send(chunk).is_err() {
                        break;
                    }
                }
            });
            for (number, (trouble, at, chunk)) in (1_u32..).zip(arrived) {
                let mut was_lost = false;
                match trouble {
                    Some(Trouble::Latency(delay)) => {
                        std::thread::sleep(delay.saturating_sub(at.elapsed()))
                    }
                    Some(Trouble::Lossy(of)) if number.is_multiple_of(of) => break,
                    Some(Trouble::ClosedPort) if is_dialer => break,
                    Some(Trouble::LosesFrom(size)) if chunk.len() >= size => {
                        was_lost = true;
                        let troubles = self.troubles.lock().unwrap();
                        drop(
                            self.changed.wait_while(troubles, |now| {
                                now.get(&(from, to)).copied() == trouble
                            }),
                        );
                    }
                    _ => {}
                }
                let latency = *self.latency.lock().unwrap();
                std::thread::sleep(latency.saturating_sub(at.elapsed()));
                if sink.write_all(&chunk).is_err() {
                    break;
                }
                if was_lost {
                    std::thread::sleep(RETRANSMISSION_TIME);
                }
            }
            // Either end may have gone already.
            drop(sink.shutdown(Shutdown::Both));
            drop(source.shutdown(Shutdown::Both));
        });
    }
}
