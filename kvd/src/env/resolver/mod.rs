//! Resolves host names, and falls back to their last addresses when the system's resolver is slow
//! or fails.
//!
//! Every use of a name starts a look-up or joins the running one, so a changed address is followed
//! without an expiry time. `getaddrinfo` cannot be cancelled. Each call therefore has a thread of its
//! own, which no pool or shutdown waits for, and its answer counts however late it comes.

mod file;
mod name;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use kvd_core::address;
use kvd_core::lock::Locked as _;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use self::file::{AddressFile, Contents};
use self::name::{Known, Name, OVERDUE};
use super::net::{connect_any, is_local, listen_any};
use super::{BoxFuture, Listener, Net, Stream, Threads, Wake, Workers as _};

/// How long a connection waits for a look-up before it uses the last address. An election may be
/// waiting for that connection.
const CONNECT_PATIENCE: Duration = Duration::from_millis(50);

/// How long a command waits for a name without a known address.
const COMMAND_PATIENCE: Duration = Duration::from_secs(16);

/// The look-ups that may run at once.
const THREADS_MAX: usize = 128;

/// More than the members of all shards together.
const NAMES_MAX: usize = 2048;

/// Its addresses are always known, so they are not saved.
const LOCALHOST: &str = "localhost";

/// A node's host names. As a [`Net`], it is TCP to their addresses.
#[derive(Clone, Default)]
pub struct Resolver(Arc<Shared>);

#[derive(Default)]
struct Shared {
    names: Mutex<BTreeMap<String, Name>>,
    answered: Notify,
    saver: OnceLock<Arc<dyn Wake>>,
}

impl Resolver {
    /// Starts with the addresses in the file at `path`, if there is one. The returned function
    /// begins to keep that file current, on a thread that nothing waits for.
    pub fn load(path: &Path) -> (Self, impl FnOnce() + use<>) {
        let (resolver, mut file) = (Resolver::default(), AddressFile::read(path));
        let loopback = Known {
            resolved: vec![
                (Ipv4Addr::LOCALHOST, 0).into(),
                (Ipv6Addr::LOCALHOST, 0).into(),
            ],
            connected: None,
        };
        let mut known = file.saved.clone();
        known.insert(LOCALHOST.to_owned(), loopback);
        let names = known.into_iter().map(|(host, it)| (host, Name::new(it)));
        resolver.0.names.locked().extend(names);
        let (this, source) = (resolver.clone(), resolver.clone());
        let save = Box::new(move || {
            file.save(source.contents());
            true
        });
        let start = move || Threads.start("kvd-addresses", save);
        (resolver, move || this.0.saver.get_or_init(start).wake())
    }

    /// The addresses to listen on for `addr`. A last known one is used only if this machine still
    /// has it.
    pub async fn local_addresses(&self, addr: &str) -> io::Result<Vec<SocketAddr>> {
        let found = self.resolve(addr, OVERDUE).await?;
        if found.iter().copied().any(is_local) {
            return Ok(found);
        }
        self.resolve(addr, Duration::MAX).await
    }

    /// The addresses of `addr`, a `HOST:PORT`. They are the last known ones if the look-up fails, or
    /// has taken `patience`. If none are known, the caller bounds the time.
    pub(crate) async fn resolve(
        &self,
        addr: &str,
        patience: Duration,
    ) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse() {
            return Ok(vec![literal]);
        }
        let (host, port) = address::parse(addr).ok_or(io::ErrorKind::InvalidInput)?;
        let ended = self.begin(host);
        let mut addresses = loop {
            let answered = self.0.answered.notified();
            let deadline = {
                let mut names = self.0.names.locked();
                let name = names.entry(host.to_owned()).or_default();
                name.warn_if_slow(host);
                match name.pending().filter(|_| name.ended == ended) {
                    Some(_) if name.known.resolved.is_empty() => None,
                    Some(began) if began.elapsed() < patience => began.checked_add(patience),
                    _ => break name.addresses(host)?,
                }
            };
            match deadline {
                Some(deadline) => timeout_at(deadline, answered).await.unwrap_or_default(),
                None => answered.await,
            }
        };
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }

    /// Starts a look-up if the name needs one. Returns when the previous one ended.
    fn begin(&self, host: &str) -> Option<Instant> {
        let mut names = self.0.names.locked();
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            let idle = names.iter().filter(|(_, name)| name.running.is_empty());
            let oldest = idle.min_by_key(|(_, name)| name.ended);
            if let Some(oldest) = oldest.map(|(host, _)| host.clone()) {
                names.remove(&oldest);
            }
        }
        let threads: usize = names.values().map(|name| name.running.len()).sum();
        let name = names.entry(host.to_owned()).or_default();
        name.warn_if_slow(host);
        if name.needs_look_up() && threads < THREADS_MAX {
            let (this, asked, began) = (self.clone(), host.to_owned(), Instant::now());
            #[expect(clippy::disallowed_methods, reason = "a hung call must hold no worker")]
            let thread = std::thread::Builder::new()
                .name("kvd-resolve".to_owned())
                .spawn(move || this.ask_system(&asked, began));
            match thread {
                Ok(_) => name.running.push(began),
                Err(error) => name.finish(host, began, Err(error)),
            }
        }
        name.ended
    }

    fn ask_system(&self, host: &str, began: Instant) {
        let answer = (address::bare(host), 0).to_socket_addrs();
        self.change(host, |name| {
            name.finish(host, began, answer.map(Iterator::collect))
        });
        self.0.answered.notify_waiters();
    }

    fn change(&self, host: &str, change: impl FnOnce(&mut Name)) {
        if let Some(name) = self.0.names.locked().get_mut(host) {
            change(name);
        }
        if let Some(saver) = self.0.saver.get() {
            saver.wake();
        }
    }

    fn contents(&self) -> Contents {
        self.0
            .names
            .locked()
            .iter()
            .filter(|(host, name)| *host != LOCALHOST && !name.known.resolved.is_empty())
            .map(|(host, name)| (host.clone(), name.known.clone()))
            .collect()
    }
}

/// The host of `addr`, unless it is an IP address.
fn host_name(addr: &str) -> Option<&str> {
    let (host, _) = address::parse(addr)?;
    addr.parse::<SocketAddr>().is_err().then_some(host)
}

impl Net for Resolver {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { listen_any(self.local_addresses(addr).await?) })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let addresses = self.resolve(addr, CONNECT_PATIENCE).await?;
            let (stream, mut address) = connect_any(addresses).await?;
            if let Some(host) = host_name(addr) {
                address.set_port(0);
                self.change(host, |name| name.known.connected = Some(address));
            }
            Ok(stream)
        })
    }

    fn look_up<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        Box::pin(async move {
            let found = timeout(COMMAND_PATIENCE, self.resolve(addr, OVERDUE)).await;
            found.ok().and_then(Result::ok).unwrap_or_default()
        })
    }

    fn prefetch(&self, addr: &str) {
        if let Some(host) = host_name(addr) {
            self.begin(host);
        }
    }
}
