//! The addresses in settings, and their classification.

use std::net::{IpAddr, Ipv6Addr};

pub(crate) use kvd_core::address::join;
use kvd_core::address::{self, bare, split_port};

use super::syntax::Invalid;

/// The value that turns a client port off. It reads as port 0 of the default host.
pub(super) const OFF: &str = "off";

/// Whether the host is `0.0.0.0` or `::`, which can be listened on but not advertised.
pub fn is_wildcard(addr: &str) -> bool {
    ip(addr).is_some_and(|ip| ip.is_unspecified())
}

/// Whether an address can only be reached from this machine.
pub fn is_loopback(addr: &str) -> bool {
    split(addr).0.eq_ignore_ascii_case("localhost") || ip(addr).is_some_and(|ip| ip.is_loopback())
}

/// The client address to advertise: `addr`, with the host of `raft_addr` in place of a wildcard.
pub fn reachable(addr: &str, raft_addr: &str) -> String {
    match (split_port(raft_addr), split_port(addr)) {
        (Some((host, _)), Some((_, port))) if is_wildcard(addr) => format!("{host}:{port}"),
        _ => addr.to_owned(),
    }
}

/// Checks a `HOST:PORT`. An empty host means all interfaces.
pub(super) fn parse(text: &str) -> Result<String, Invalid> {
    let text = text.trim();
    let (host, port) = address::parse(text).ok_or(Invalid::Form)?;
    if host.contains(['/', ' ', ',']) {
        return Err(Invalid::Form);
    }
    Ok(match host {
        "" | "*" => join("0.0.0.0", port),
        _ => text.to_owned(),
    })
}

/// Checks the address of a client port, which may be off.
pub(super) fn parse_or_off(text: &str) -> Result<String, Invalid> {
    match &*text.trim().to_ascii_lowercase() {
        OFF | "no" | "none" | "false" => Ok(OFF.to_owned()),
        _ => parse(text),
    }
}

pub(super) fn is_off(addr: &str) -> bool {
    split(addr).1 == "0"
}

/// Checks the hosts of Redis's `bind`, and puts the first one that is not optional in front.
pub(super) fn parse_hosts(text: &str) -> Result<String, Invalid> {
    let mut hosts = Vec::new();
    for word in text.split_whitespace() {
        hosts.push(match word.strip_prefix('-') {
            Some(optional) => format!("-{}", parse_host(optional)?),
            None => parse_host(word)?,
        });
    }
    if let Some(first) = hosts.iter().position(|host| !host.starts_with('-')) {
        hosts[..=first].rotate_right(1);
    }
    match hosts.join(" ").trim_start_matches('-') {
        "" => Err(Invalid::Form),
        hosts => Ok(hosts.to_owned()),
    }
}

fn parse_host(text: &str) -> Result<String, Invalid> {
    let invalid = |reason: &str| Err(Invalid::Other(reason.to_owned()));
    let host = bare(text.trim());
    let without_zone = host.split('%').next().unwrap_or(host);
    match host {
        "" => Err(Invalid::Form),
        "*" => Ok("0.0.0.0".to_owned()),
        "::*" => Ok("::".to_owned()),
        _ if host.contains(',') => invalid("separate the hosts with spaces"),
        _ if host.contains(':') && without_zone.parse::<Ipv6Addr>().is_err() => {
            invalid("give a host without a port, or use addr for HOST:PORT")
        }
        _ => Ok(host.to_owned()),
    }
}

/// The host, without brackets, and the port.
pub(crate) fn split(addr: &str) -> (&str, &str) {
    let addr = if addr == OFF { "localhost" } else { addr };
    let (host, port) = split_port(addr).unwrap_or((addr, "0"));
    (bare(host), port)
}

fn ip(addr: &str) -> Option<IpAddr> {
    Some(split(addr).0.parse::<IpAddr>().ok()?.to_canonical())
}
