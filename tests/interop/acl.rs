//! Compares the ACL categories and key flags of every command with those of redis-server.

use kvd::command;
use kvd::resp::Reply;
use kvd_tests::{Client, cluster, shared};

use crate::programs::Redis;

fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        _ => &[],
    }
}

/// The categories and the flags of each key specification; `None` for an unknown command.
fn permissions(client: &mut Client, name: &str) -> Option<(Reply, Vec<Reply>)> {
    let reply = client.call(&["COMMAND", "INFO", name]);
    let info = items(&items(&reply)[0]);
    let flags = items(info.get(8)?).iter().map(|fields| {
        let mut fields = items(fields)
            .iter()
            .skip_while(|field| **field != Reply::bulk("flags"));
        fields.nth(1).unwrap().clone()
    });
    let mut flags: Vec<_> = flags.collect();
    flags.dedup();
    Some((info[6].clone(), flags))
}

#[test]
fn categories_and_key_flags_equal_those_of_redis() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (redis, nodes) = (Redis::start(temp.path()), cluster(temp.path(), &["memory"]));
    let (mut theirs, mut ours) = (Client::connect(&redis.addr).unwrap(), nodes[0].client());
    let (mut compared, mut differences) = (0, Vec::new());
    for name in command::all().map(|spec| spec.name) {
        let Some(expected) = permissions(&mut theirs, name) else {
            continue;
        };
        let found = permissions(&mut ours, name).unwrap();
        compared += 1;
        // kvd refuses MIGRATE, and lists no keys for it.
        if found.0 != expected.0 || found.1 != expected.1 && name != "migrate" {
            differences.push(format!("{name}: {found:?}, expected {expected:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(compared > 300, "{compared} commands were compared");
}
