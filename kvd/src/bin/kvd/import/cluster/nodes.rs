//! The reply of CLUSTER NODES.

use std::net::IpAddr;

use kvd_core::address;

use super::SlotSet;

/// One node, as the node that was asked sees it.
pub(super) struct Node {
    pub(super) id: String,
    pub(super) addr: String,
    /// It is the node that was asked.
    pub(super) is_myself: bool,
    pub(super) epoch: String,
    /// Empty for a replica.
    pub(super) slots: SlotSet,
    /// A slot that it is migrating or importing. Only a node's own line has those.
    pub(super) open_slot: Option<String>,
}

/// `seed` is the address that the user gave. If that has a host name, announced host names are preferred,
/// since certificates name them.
pub(super) fn parse(reply: &str, seed: &str) -> Option<Vec<Node>> {
    let seed_host = address::bare(address::split_port(seed)?.0);
    let lines = reply.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| node(line, seed_host)).collect()
}

fn node(line: &str, seed_host: &str) -> Option<Node> {
    let words = Vec::from_iter(line.split_whitespace());
    let [id, addr, flags, _, _, _, epoch, _, ranges @ ..] = &words[..] else {
        return None;
    };
    let has = |wanted| flags.split(',').any(|flag| flag == wanted);
    // IP:PORT@BUS_PORT,HOST_NAME,...
    let (ip, port) = addr.split(['@', ',']).next()?.rsplit_once(':')?;
    let host = match (
        address::bare(ip),
        addr.split(',').nth(1).unwrap_or_default(),
    ) {
        (_, name) if !name.is_empty() && seed_host.parse::<IpAddr>().is_err() => name,
        ("", _) => seed_host,
        (ip, _) => ip,
    };
    let (mut slots, mut open_slot) = (SlotSet::default(), None);
    for range in ranges {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match first.strip_prefix('[') {
            Some(slot) => open_slot = Some(slot.to_owned()),
            None if has("master") => slots.add(first.as_bytes(), last.as_bytes())?,
            None => {}
        }
    }
    Some(Node {
        id: (*id).to_owned(),
        addr: address::join(host, port),
        is_myself: has("myself"),
        epoch: (*epoch).to_owned(),
        slots,
        open_slot,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_follow_the_form_of_the_seed() {
        let reply = "a :1@11 myself,master - 0 0 1 connected 0-9 12 [10-<-b]\r\n\
                     b ::1:2@12,b.test,shard-id=x master - 0 0 2 connected 10-11\n\
                     c 10.0.0.3:3@13,,tls-port=0 slave b 0 0 2 connected\n";
        let addrs = |seed| Vec::from_iter(parse(reply, seed).unwrap().into_iter().map(|n| n.addr));
        assert_eq!(addrs("10.0.0.1:1"), ["10.0.0.1:1", "[::1]:2", "10.0.0.3:3"]);
        assert_eq!(addrs("a.test:1"), ["a.test:1", "b.test:2", "10.0.0.3:3"]);
        let first = parse(reply, "a:1").unwrap().remove(0);
        assert_eq!(
            (first.slots.len(), first.open_slot),
            (11, Some("10".into()))
        );
        assert!(parse("a :1@1 master - 0 0 1 connected 0-99999999999", "a:1").is_none());
    }
}
