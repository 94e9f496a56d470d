//! Users and permissions. The golden scripts `server/acl*` cover the rule language.

mod enforcement;
mod passwords;
mod replication;
mod revocation;

use std::io::ErrorKind;

use kvd_tests::{Client, Node, until};

use crate::dialogue::{Dialogue as _, shown};

#[track_caller]
fn login(node: &Node, credentials: &str) -> Client {
    let mut client = node.client();
    client.asks(&format!("AUTH {credentials}"), "OK");
    client
}

fn answer(client: &mut Client, request: &str) -> String {
    client.say(request);
    shown(&client.receive().unwrap())
}

/// Starts a node, and returns the earliest connection that it accepts.
fn first_client(node: &mut Node) -> Client {
    node.spawn();
    let mut client = None;
    until("the node listens", || {
        client = Client::connect(&node.addr()).ok();
        client.is_some()
    });
    client.unwrap()
}

#[track_caller]
pub(crate) fn assert_closed(mut client: Client) {
    let error = client.receive().unwrap_err();
    assert!(
        matches!(
            error.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
        ),
        "{error}"
    );
}
