//! Read-only scripts that run long, and those that wait for them.

use kvd::resp::Reply;
use kvd_tests::{Node, join, shared, until};

use crate::dialogue::{Dialogue as _, shown};

#[test]
fn slow_and_queued_read_only_scripts_stop_neither_reads_nor_flushes() {
    const RUNNING_MAX: usize = 4;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    // This engine has no views, so it is not flushed beyond what a reader has pinned.
    let mut nodes = [Node::new(temp.path(), "node", "sled")];
    join(&mut nodes);
    let (node, mut client, mut monitor) = (&nodes[0], nodes[0].client(), nodes[0].client());
    let body = "if not redis.call('get', 'k') then while true do end end return 'late'";
    let sha = shown(&client.call(&["SCRIPT", "LOAD", body]));
    client.asks("CONFIG SET busy-reply-threshold 600000", "OK");
    monitor.asks("MONITOR", "OK");
    let mut readers: Vec<_> = (0..5 * RUNNING_MAX).map(|_| node.client()).collect();
    for reader in &mut readers {
        reader.say(&format!("EVALSHA_RO {sha} 0"));
    }
    for _ in 0..RUNNING_MAX {
        while !shown(&monitor.receive().unwrap()).contains(" lua]") {}
    }
    client.asks("SET k v", "OK");
    client.asks("GET k; KEYS *", "v; [k]");
    until("the write is flushed", || {
        node.info_number("backend_waiting_changes") == 0
    });
    // Those that waited take their views only now, and see the write.
    until("all scripts have ended", || {
        client.call(&["SCRIPT", "KILL"]).error_prefix() == Some("NOTBUSY")
    });
    let replies: Vec<_> = readers.iter_mut().map(|r| r.receive().unwrap()).collect();
    let killed = Reply::error("ERR Script killed by user with SCRIPT KILL...");
    let expected = |reply| reply == &killed || reply == &Reply::bulk("late");
    assert!(replies.contains(&Reply::bulk("late")), "{replies:?}");
    assert!(replies.iter().all(expected), "{replies:?}");
}
