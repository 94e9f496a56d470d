//! Binds a node's addresses.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use kvd::config::NodeConfig;
use kvd::daemon::{ClientListeners, Listeners, OpenPorts};
use kvd::env::{Listener, Resolver, SocketFile, Tcp};
use kvd::exit;
use kvd::tls::Tls;
use tokio::runtime::Handle;

use crate::Failed;

/// The length of the Raft port's accept queue.
const RAFT_BACKLOG: u32 = 511;

/// The ports for clients and probes. Dropping it removes the file of the unix socket.
pub(crate) struct BoundPorts {
    /// Those for clients and for HTTP, until they are served.
    listeners: Option<(ClientListeners, Option<Listeners>)>,
    open: Option<OpenPorts>,
    socket_file: Option<SocketFile>,
}

impl BoundPorts {
    /// Binds every TCP address. Also returns the listener for peers.
    pub(crate) fn bind(
        resolver: &Resolver,
        config: &NodeConfig,
    ) -> Result<(Self, Box<dyn Listener>), Failed> {
        let backlog = config.values.tcp_backlog;
        let clients = bind_clients(resolver, config, backlog)?;
        let raft_addr = &config.values.raft_addr;
        let mut peers = bind(resolver, raft_addr, "--raft-addr", RAFT_BACKLOG)?;
        let http = config
            .http_addr()
            .map(|addr| bind(resolver, addr, "--http-addr", backlog))
            .transpose()?;
        let bound = BoundPorts {
            listeners: Some((clients, http)),
            open: None,
            socket_file: None,
        };
        // `localhost` may be two addresses; peers need only one of them.
        Ok((bound, peers.remove(0)))
    }

    /// Adds the unix socket, unless the ports are served already. It may lie in the data directory,
    /// which must exist.
    pub(crate) fn bind_socket(&mut self, config: &NodeConfig) -> Result<(), Failed> {
        let (Some((clients, _)), Some((path, permissions))) =
            (&mut self.listeners, config.unixsocket())
        else {
            return Ok(());
        };
        let bound = SocketFile::listen(path, permissions, config.values.tcp_backlog);
        let (file, listener) = Handle::current().block_on(bound).map_err(|error| {
            Failed::new(exit::ADDRESS, format!("{}: {error}", path.display()))
                .with_hint(Some("--unixsocket sets this path"))
        })?;
        clients.plain.push(listener);
        self.socket_file = Some(file);
        Ok(())
    }

    /// The first call begins to serve the ports.
    pub(crate) fn serve(&mut self, config: &NodeConfig, tls: Option<&Arc<Tls>>) -> OpenPorts {
        if let Some((clients, http)) = self.listeners.take() {
            self.open = Some(OpenPorts::serve(config, tls, clients, http));
        }
        self.open.clone().expect("the listeners are served")
    }
}

fn bind_clients(
    resolver: &Resolver,
    config: &NodeConfig,
    backlog: u32,
) -> Result<ClientListeners, Failed> {
    let bind = |addr: Option<&str>, flag| {
        addr.map_or(Ok(Vec::new()), |addr| {
            bind_all(
                resolver,
                addr,
                &config.values.other_addrs(addr),
                flag,
                backlog,
            )
        })
    };
    Ok(ClientListeners {
        plain: bind(config.plain_addr(), "--addr or --port")?,
        tls: bind(
            config.values.tls_addr.as_deref(),
            "--tls-addr or --tls-port",
        )?,
        sentinel: bind(config.values.sentinel_addr.as_deref(), "--sentinel-addr")?,
    })
}

/// Binds every address of `addr`; a name may have several, and one is enough.
fn bind(resolver: &Resolver, addr: &str, flag: &str, backlog: u32) -> Result<Listeners, Failed> {
    bind_all(resolver, addr, &[], flag, backlog)
}

/// Binds `addr` and `others`, each of which comes with whether this machine may lack it.
fn bind_all(
    resolver: &Resolver,
    addr: &str,
    others: &[(String, bool)],
    flag: &str,
    backlog: u32,
) -> Result<Listeners, Failed> {
    let mut binder = Binder {
        backlog,
        has_several: !others.is_empty(),
        bound: Vec::new(),
    };
    let others = others
        .iter()
        .map(|(addr, optional)| (&**addr, *optional, "--bind"));
    for (addr, is_optional, flag) in [(addr, false, flag)].into_iter().chain(others) {
        let found = Handle::current().block_on(resolver.local_addresses(addr));
        match found.and_then(|addresses| binder.add(addresses)) {
            Ok(()) => {}
            Err(error) if is_optional && error.kind() != io::ErrorKind::AddrInUse => {
                tracing::debug!(%addr, %error, "optional address not bound");
            }
            Err(error) => {
                let failed = Failed::new(exit::ADDRESS, format!("{addr}: {error}"));
                return Err(failed.with_hint(Some(&format!("{flag} sets this address"))));
            }
        }
    }
    Ok(binder
        .bound
        .into_iter()
        .map(|(_, listener)| listener)
        .collect())
}

struct Binder {
    backlog: u32,
    /// `::` must then leave IPv4 to the other hosts.
    has_several: bool,
    bound: Vec<(SocketAddr, Box<dyn Listener>)>,
}

impl Binder {
    fn add(&mut self, mut addresses: Vec<SocketAddr>) -> io::Result<()> {
        addresses.sort_by_key(|address| address.is_ipv6());
        let mut result = Err(io::Error::other("the name has no address"));
        for address in addresses {
            match self.listen(address) {
                Ok(()) => result = Ok(()),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    let text = format!("{address} is in use by another process");
                    return Err(io::Error::new(error.kind(), text));
                }
                // A machine without IPv6 still resolves `localhost` to its address.
                Err(error) if result.is_ok() => {
                    tracing::debug!(%address, %error, "address not bound");
                }
                Err(error) => result = Err(error),
            }
        }
        result
    }

    fn listen(&mut self, address: SocketAddr) -> io::Result<()> {
        let covers = |(known, _): &(SocketAddr, _)| {
            *known == address || known.ip().is_unspecified() && known.is_ipv4() == address.is_ipv4()
        };
        if !self.bound.iter().any(covers) {
            let listener = Tcp::listen_with(address, self.backlog, self.has_several)?;
            self.bound.push((address, listener));
        }
        Ok(())
    }
}
