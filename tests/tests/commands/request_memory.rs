//! Large requests, which share a small pool of memory.

use std::thread;

use kvd::resp::Reply;
use kvd_tests::{request, shared, until};

use super::heavy_writes::{assert_fits, small_node};
use crate::dialogue::Dialogue as _;

const MB: usize = 1_000_000;

#[test]
fn many_patient_senders_of_any_shape_fit_the_container() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    let piece = "x".repeat(MB / 20);
    let many_arguments = [vec!["MSET"], ["k", &piece].repeat(30)].concat();
    let pipeline = request(&["SET", "k", &piece]).repeat(30);
    let transaction = [&b"MULTI\r\n"[..], &pipeline, b"EXEC\r\n"].concat();
    for (shape, bytes, replies) in [
        ("one value", request(&["SET", "k", &piece.repeat(30)]), 1),
        ("many arguments", request(&many_arguments), 1),
        ("a pipeline", pipeline, 30),
        ("a transaction", transaction, 32),
    ] {
        thread::scope(|scope| {
            for _ in 0..200 {
                scope.spawn(|| {
                    let mut client = node.client();
                    client.send_raw(&bytes).unwrap();
                    assert!(
                        (0..replies).all(|_| !client.receive().unwrap().is_error()),
                        "{shape}"
                    );
                });
            }
        });
        assert_fits(&node, shape);
    }
}

#[test]
fn clients_that_keep_the_node_waiting_hold_up_no_large_request() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    for (size, count) in [(MB, 10), (6 * MB, 3)] {
        let value = "x".repeat(size);
        let set = request(&["SET", "k", &value]);
        let stalling = |bytes: &[&[u8]]| {
            let mut client = node.client();
            client.send_raw(&bytes.concat()).unwrap();
            client
        };
        let mut stalled = Vec::new();
        for _ in 0..count {
            stalled.push([
                stalling(&[&set[..size / 2]]),
                stalling(&[b"MULTI\r\n", &set]),
                stalling(&[&set, &b"GET k\r\n".repeat(10)]),
                stalling(&[&set, b"BLPOP none 0\r\n"]),
            ]);
        }
        assert_eq!(node.client().call(&["SET", "k", &value]), Reply::Ok);
        for [sender, transaction, ..] in &mut stalled {
            sender.send_raw(&set[size / 2..]).unwrap();
            sender.hears("OK");
            transaction.asks("EXEC", "OK; QUEUED; [OK]");
        }
        until("no grant is left", || {
            node.info_number("request_memory_bytes") == 0
        });
    }
}
