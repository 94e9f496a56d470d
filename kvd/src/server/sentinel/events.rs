//! The events that a Sentinel publishes on the way from one view to the next.

use super::view::{Instance, View};

/// A channel and its message.
pub(super) type Event = (&'static str, String);

pub(super) fn between(old: &View, new: &View) -> Vec<Event> {
    let (name, from, to) = (
        &new.name,
        old.master.host_and_port(),
        new.master.host_and_port(),
    );
    let master = format!("master {name} {to}");
    let has_switched = from != to && !new.master.is_down();
    let mut events = Vec::new();
    match (old.master.is_down(), new.master.is_down()) {
        _ if has_switched => events.extend([
            ("+new-epoch", new.epoch.to_string()),
            ("+switch-master", format!("{name} {from} {to}")),
        ]),
        (false, true) => {
            let quorum = format!("{master} #quorum {0}/{0}", new.quorum);
            events.extend([("+sdown", master.clone()), ("+odown", quorum)]);
        }
        (true, false) => events.extend([("-sdown", master.clone()), ("-odown", master.clone())]),
        _ => {}
    }
    let is_gone = |replica: &Instance| {
        replica.run_id != new.master.run_id && find(&new.replicas, replica).is_none()
    };
    if old.replicas.iter().any(is_gone) {
        events.push(("+reset-master", master));
    }
    // A Sentinel discovers the replicas of a new master afresh.
    let known: &[Instance] = if has_switched { &[] } else { &old.replicas };
    for replica in &new.replicas {
        let text = format!(
            "slave {} {} @ {name} {to}",
            replica.addr(),
            replica.host_and_port()
        );
        push_changes(&mut events, "+slave", known, replica, &text);
    }
    for peer in &new.sentinels {
        let text = format!(
            "sentinel {} {} @ {name} {to}",
            peer.run_id,
            peer.host_and_port()
        );
        push_changes(&mut events, "+sentinel", &old.sentinels, peer, &text);
    }
    events
}

fn push_changes(
    events: &mut Vec<Event>,
    discovered: &'static str,
    known: &[Instance],
    instance: &Instance,
    text: &str,
) {
    // Clients would dial the address.
    if instance.port == 0 {
        return;
    }
    let old = find(known, instance).filter(|old| old.addr() == instance.addr());
    if old.is_none() {
        events.push((discovered, text.to_owned()));
    }
    match (old.is_some_and(Instance::is_down), instance.is_down()) {
        (false, true) => events.push(("+sdown", text.to_owned())),
        (true, false) => events.push(("-sdown", text.to_owned())),
        _ => {}
    }
}

fn find<'a>(instances: &'a [Instance], wanted: &Instance) -> Option<&'a Instance> {
    instances
        .iter()
        .find(|instance| instance.run_id == wanted.run_id)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;

    /// One word per member, the master first: its port, with `!` if it is down. Port 1 is this node.
    fn view(members: &str) -> View {
        let instance = |word: &str| Instance {
            run_id: format!("id{}", &word[..1]),
            host: "h".to_owned(),
            port: word[..1].parse().unwrap(),
            down_since: word.ends_with('!').then(Instant::now),
            is_voter: true,
            offset: 0,
        };
        let members: Vec<Instance> = members.split(' ').map(instance).collect();
        View {
            name: "m".to_owned(),
            master: members[0].clone(),
            replicas: members[1..].to_vec(),
            sentinels: members.into_iter().filter(|peer| peer.port != 1).collect(),
            epoch: 7,
            quorum: 2,
            voters_up: 3,
            down_after: Duration::ZERO,
        }
    }

    fn events(old: &str, new: &str) -> Vec<String> {
        let events = between(&view(old), &view(new)).into_iter();
        events
            .map(|(channel, text)| format!("{channel} {text}"))
            .collect()
    }

    #[test]
    fn a_failover_is_announced_in_sentinels_words() {
        assert_eq!(
            events("2 1 3", "2! 1 3"),
            [
                "+sdown master m h 2",
                "+odown master m h 2 #quorum 2/2",
                "+sdown sentinel id2 h 2 @ m h 2"
            ]
        );
        assert_eq!(
            events("2! 1 3", "3 1 2!"),
            [
                "+new-epoch 7",
                "+switch-master m h 2 h 3",
                "+slave slave h:1 h 1 @ m h 3",
                "+slave slave h:2 h 2 @ m h 3",
                "+sdown slave h:2 h 2 @ m h 3"
            ]
        );
    }

    #[test]
    fn a_returning_master_is_no_switch() {
        assert_eq!(
            events("1! 2", "1 2"),
            ["-sdown master m h 1", "-odown master m h 1"]
        );
    }

    #[test]
    fn added_and_removed_members_are_announced_unless_they_have_no_port() {
        assert_eq!(
            events("1", "1 2 0!"),
            [
                "+slave slave h:2 h 2 @ m h 1",
                "+sentinel sentinel id2 h 2 @ m h 1"
            ]
        );
        assert_eq!(events("1 2", "1"), ["+reset-master master m h 1"]);
        assert!(events("1 2! 3", "1 2! 3").is_empty());
    }
}
