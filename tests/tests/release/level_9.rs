//! The extended TTLs, streams and tokens that `write_level_9` in `tests/releases/data/create`
//! wrote.

use kvd_tests::{Node, until};

use super::level_4::Session;

/// Checks the keys that start with `prefix`. `token` is from ONCE.TOKENFOR.
pub(super) fn check(node: &Node, prefix: &str, token: &str) {
    let mut session = Session(node.client());
    session.expect("SELECT 9", "OK");
    // The expiry index has both keys at their first deadline, which has passed.
    until("the overdue key has expired", || {
        session.call(&format!("EXISTS {prefix}:overdue")) == "0"
    });
    session.expect(&format!("EXPIRETIME {prefix}:extended"), "32503680003");

    let (stream, ms) = (format!("{prefix}:stream"), "9000000000000");
    session.expect(
        &format!("XADD {stream} IDMP producer message * field again"),
        &format!("{ms}-1"),
    );
    session.expect(
        &format!("XRANGE {stream} - +"),
        &format!("{ms}-0 field first {ms}-1 field second"),
    );
    // The released entry has no consumer and no idle time.
    session.expect(
        &format!("XPENDING {stream} group - + 1"),
        &format!("{ms}-0  -1 7"),
    );
    let pending = session.call(&format!("XPENDING {stream} group"));
    assert!(
        pending.starts_with(&format!("2 {ms}-0 {ms}-1 ")),
        "{pending}"
    );

    session.expect(&format!("GET {prefix}:counter"), "3");
    session.expect(&format!("ONCE {token} 1 INCRBY {prefix}:once 5"), "5");
    session.expect(&format!("GET {prefix}:once"), "5");
}
