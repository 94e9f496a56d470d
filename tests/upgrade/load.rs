//! The clients that run through every member during an upgrade.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::workloads::{Request, Workloads};
use kvd_tests::{Client, Node, history, pause, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::USERS_LEVEL;

const LOGIN: [&str; 3] = ["AUTH", "app", "password"];

/// String writes, and from [`USERS_LEVEL`] on also collections and scripts, all as an ACL user.
pub(crate) struct Load {
    shared: Arc<Shared>,
    /// Each client, with its number of acknowledged steps.
    clients: Vec<(JoinHandle<()>, Arc<AtomicU64>)>,
    /// The feature level of the release.
    pub(crate) level: u64,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The acknowledged keys. Each is its own value.
    keys: Mutex<Vec<String>>,
    workloads: Mutex<Workloads>,
}

impl Load {
    pub(crate) fn start(nodes: &[Node], level: u64) -> Self {
        let mut load = Load {
            shared: Arc::default(),
            clients: Vec::new(),
            level,
        };
        if level >= USERS_LEVEL {
            let mut client = nodes[0].client();
            let user = "ACL SETUSER app on >password ~* +@all -@admin";
            let user: Vec<&str> = user.split(' ').collect();
            assert_eq!(client.call(&user), Reply::Ok);
            load.shared.send_all(&mut client, &Workloads::setup());
            // Client 0 only waits in blocking pops.
            for (id, node) in nodes[..1].iter().chain(nodes).enumerate() {
                let mut random = StdRng::seed_from_u64(id as u64);
                load.spawn(node, move |shared, client| {
                    pause(
                        "keeps the history short enough to check",
                        Duration::from_millis(20),
                    );
                    let request = shared.workloads.lock().unwrap().next(id, random.next_u64());
                    history::fate(shared.send(client, &request).as_ref()).is_none()
                });
            }
        }
        for node in nodes {
            let (addr, mut n) = (node.addr(), 0_u64);
            load.spawn(node, move |shared, client| {
                n += 1;
                let key = format!("{addr}:{n}");
                let written = write(client, &key);
                if written {
                    shared.keys.lock().unwrap().push(key);
                }
                written
            });
        }
        load
    }

    /// Repeats `step` through one node, and reconnects after each that is not acknowledged.
    fn spawn(
        &mut self,
        node: &Node,
        mut step: impl FnMut(&Shared, &mut Client) -> bool + Send + 'static,
    ) {
        let count = Arc::<AtomicU64>::default();
        let (addr, shared, counted) = (node.addr(), self.shared.clone(), count.clone());
        let logs_in = self.level >= USERS_LEVEL;
        let thread = thread::spawn(move || {
            let mut client = None;
            while !shared.stop.load(SeqCst) {
                if client.as_mut().is_some_and(|client| step(&shared, client)) {
                    counted.fetch_add(1, SeqCst);
                    continue;
                }
                pause("the node may be restarting", Duration::from_millis(20));
                client = Client::connect(&addr).ok().and_then(|mut client| {
                    (!logs_in || client.try_call(&LOGIN).ok()? == Reply::Ok).then_some(client)
                });
            }
        });
        self.clients.push((thread, count));
    }

    /// Waits until every client has made progress.
    pub(crate) fn advance(&self) {
        let counts = self.clients.iter().map(|(_, count)| count);
        let wanted: Vec<_> = counts
            .map(|count| (count, count.load(SeqCst) + 10))
            .collect();
        until("every client's commands are acknowledged", || {
            wanted
                .iter()
                .all(|(count, wanted)| count.load(SeqCst) >= *wanted)
        });
    }

    /// Stops the clients, and checks everything that was acknowledged to them.
    pub(crate) fn finish(mut self, nodes: &[Node]) {
        self.shared.stop.store(true, SeqCst);
        for (thread, _) in self.clients.drain(..) {
            thread.join().unwrap();
        }
        let keys = self.shared.keys.lock().unwrap();
        for node in nodes {
            let expected = keys.iter().cloned().map(Reply::bulk).collect();
            let request = [&["MGET".to_owned()], &keys[..]].concat();
            assert!(
                node.client().call(&request) == Reply::Array(expected),
                "an acknowledged write is lost"
            );
        }
        println!("{} acknowledged keys are on every node", keys.len());
        if self.level >= USERS_LEVEL {
            let reads = Workloads::final_reads();
            self.shared.send_all(&mut nodes[0].client(), &reads);
            let counts = self.shared.workloads.lock().unwrap().check().unwrap();
            println!("collections and scripts are consistent: {counts:?}");
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, SeqCst);
    }
}

impl Shared {
    fn send(&self, client: &mut Client, request: &Request) -> Option<Reply> {
        let selected = client.try_call(&request.select()).ok()?;
        if selected.is_error() {
            return Some(selected);
        }
        let began = self.workloads.lock().unwrap().begin();
        let reply = client.try_call(&request.args()).ok();
        let mut workloads = self.workloads.lock().unwrap();
        workloads.end(request, began, reply.as_ref());
        reply
    }

    fn send_all(&self, client: &mut Client, requests: &[Request]) {
        for request in requests {
            let reply = self.send(client, request).expect("the node answers");
            assert!(!reply.is_error(), "{request:?}: {reply:?}");
        }
    }
}

/// Sets `key`, after a transaction whose outcome depends on the feature level.
fn write(client: &mut Client, key: &str) -> bool {
    let requests = [
        &["WATCH", "{t}absent"][..],
        &["SET", "{t}other", "1"],
        &["DEL", "{t}other"],
        &["MULTI"],
        &["INCR", "transactions"],
        &["EXEC"],
        &["SET", "short", "1", "PX", "2"],
        &["SET", key, key, "EX", "86400"],
    ];
    let mut replies = requests.into_iter().map(|request| client.try_call(request));
    replies.all(|reply| reply.is_ok_and(|reply| !reply.is_error()))
}
