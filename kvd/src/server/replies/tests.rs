//! Where replies are held, with and without disk space.

use std::path::Path;

use kvd_core::storage::{MemoryEngine, Store};

use super::*;
use crate::admission::limits::OWN_REPLY_BYTES;
use crate::node::Reading;

const MIB: usize = 1 << 20;

/// Replies may take 1 MiB, or 8 MiB without the spool.
fn store(dir: &Path, has_space: bool) -> Arc<ReplyStore> {
    let floor = if has_space { 0 } else { u64::MAX / 4 };
    let spool = ReplySpool::with_floor(dir, floor);
    Arc::new(ReplyStore::new(Some(spool), Admission::new(16 * MIB)))
}

fn reading() -> Reading {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    Reading::new(store.read().unwrap(), 0, 0)
}

/// An array of about this size.
fn array(bytes: usize) -> Reply {
    let element = |n: usize| Reply::bulk(format!("{n:01000}"));
    Reply::Array((0..bytes / 1000).map(element).collect())
}

fn keep(store: &Arc<ReplyStore>, reply: Reply, may_block: bool) -> Option<HeldReply> {
    Collector::new(store, None, Protocol::Resp2, may_block).keep(reply)
}

fn bytes_of(held: HeldReply) -> Vec<u8> {
    let mut out = OutputBuffer::new();
    match held {
        HeldReply::Built(reply, _) => resp::write(&reply, Protocol::Resp2, &mut out),
        HeldReply::Encoded(pieces) => pieces.for_each(|piece| match piece {
            Piece::Memory(bytes, _) => out.append(bytes),
            Piece::Spooled(spooled) => out.put(&spooled.take().blocking_recv().unwrap().unwrap()),
        }),
    }
    out.chunks().collect::<Vec<_>>().concat()
}

#[test]
fn clients_share_the_memory_and_the_rest_is_spooled() {
    let temp = tempfile::tempdir().unwrap();
    let store = store(temp.path(), true);
    let first = keep(&store, array(900_000), true).unwrap();
    assert_eq!(store.spooled_bytes(), 0);
    let second = keep(&store, array(900_000), true).unwrap();
    assert!(store.admission.replies.used() <= MIB && store.spooled_bytes() > 400_000);
    assert!(bytes_of(first) == bytes_of(second));
    assert_eq!(
        (store.admission.replies.used(), store.spooled_bytes()),
        (0, 0)
    );
}

#[test]
fn a_thread_that_must_not_block_spools_nothing() {
    let temp = tempfile::tempdir().unwrap();
    let store = store(temp.path(), true);
    assert!(keep(&store, array(MIB / 2), false).is_some());
    assert!(keep(&store, array(2 * MIB), false).is_none());
    assert_eq!(
        (store.admission.replies.used(), store.spooled_bytes()),
        (0, 0)
    );
}

#[test]
fn a_built_reply_stays_in_memory_on_a_full_disk() {
    let temp = tempfile::tempdir().unwrap();
    let store = store(temp.path(), false);
    for bytes in [2 * MIB, 9 * MIB] {
        let held = keep(&store, array(bytes), true).unwrap();
        assert!(
            store.admission.replies.used() > bytes - OWN_REPLY_BYTES && store.spooled_bytes() == 0
        );
        assert!(bytes_of(held) == bytes_of(array(bytes).into()));
        assert_eq!(store.admission.replies.used(), 0);
    }
}

#[test]
fn a_batch_ends_before_its_small_replies_need_the_spool() {
    let temp = tempfile::tempdir().unwrap();
    let (store, reading) = (store(temp.path(), true), reading());
    for held_by_others in [0, MIB] {
        let _others = store.admission.replies.charge(held_by_others);
        let mut collector = Collector::new(&store, Some(&reading), Protocol::Resp2, true);
        let mut held = Vec::new();
        while !collector.is_full() {
            held.push(collector.keep(array(50_000)).unwrap());
        }
        assert!(held.len() > 1 && store.spooled_bytes() == 0);
    }
}
