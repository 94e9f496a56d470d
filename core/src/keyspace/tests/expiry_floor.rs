//! The search for expired keys resumes where the last entry has ended.

use super::*;
use crate::command::test_client::{TestClient, words};
use crate::command::{Call, lookup, run_write};
use crate::level::FEATURE_LEVEL;

/// Returns the number of removals.
fn expire(txn: &mut Txn<'_>, floor: &mut ExpiryFloor, max: usize) -> usize {
    let (removed, next) = txn.remove_due_while(floor, max, &mut |_| Ok(true)).unwrap();
    *floor = next;
    removed
}

#[test]
fn keys_with_one_deadline_are_passed_once_in_every_database() {
    let engine = MemoryEngine::new();
    entry(&engine, 1, 1, |txn| {
        for n in 0..3000_u32 {
            txn.select(Db::new(n % 3).unwrap());
            txn.set_string(&n.to_be_bytes(), b"v", Expire::At(50))
                .unwrap();
        }
    });
    // The engine keeps the rows that the transaction has removed, as it does until a flush.
    let meter = Meter::default();
    let base = Metered(&engine, &meter);
    let mut txn = Txn::new(&base, 2, 100, 0, Limits::default()).unwrap();
    let mut floor = ExpiryFloor::default();
    for _ in 0..60 {
        assert_eq!(expire(&mut txn, &mut floor, 50), 50);
    }
    assert!(
        meter.scanned_entries.get() < 3200,
        "{:?}",
        meter.scanned_entries
    );
}

#[test]
fn an_overdue_hash_that_moves_behind_the_floor_still_expires() {
    let mut client = TestClient::at_level(FEATURE_LEVEL);
    for n in 0..40 {
        client.run(&format!("HSET h{n} due 1 kept 1"));
        client.run(&format!("HPEXPIRE h{n} 10 FIELDS 1 due"));
    }
    client.now_ms += 20;
    let mut floor = ExpiryFloor::default();
    client.transact(|txn| {
        assert_eq!(expire(txn, &mut floor, 20), 20);
        for n in 0..40 {
            let line = format!("RENAME h{n} renamed{n}");
            let args = words(&line);
            run_write(lookup(&args).unwrap(), &Call::new(&args, 0), txn).unwrap();
        }
        txn.lower_expiry_floor(&mut floor);
    });
    assert_eq!(client.transact(|txn| expire(txn, &mut floor, 100)), 20);
}
