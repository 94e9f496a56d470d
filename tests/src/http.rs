//! A minimal HTTP client, and nodes with an HTTP listener.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use crate::{Node, PATIENCE, free_port, until};

/// A member's name that would do harm as HTML or as an unescaped label value.
pub const MARKUP_NAME: &str = "x<img/src=\"\\\"/onerror=alert(1)>";

/// An HTTP response.
#[derive(Debug, Default)]
pub struct Response {
    /// The status code; 0 if there was no response.
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    /// The body.
    pub body: String,
}

/// GET from a loopback port.
pub fn get(port: u16, path: &str) -> Response {
    send(port, &format!("GET {path} HTTP/1.0\r\n\r\n"))
}

/// Sends raw text to a loopback port.
pub fn send(port: u16, request: &str) -> Response {
    let Ok(stream) = TcpStream::connect(("127.0.0.1", port)) else {
        return Response::default();
    };
    stream
        .set_read_timeout(Some(PATIENCE))
        .expect("a timeout can be set");
    exchange(stream, request)
}

/// Sends raw text, and reads until the server closes the stream.
pub fn exchange(mut stream: impl Read + Write, request: &str) -> Response {
    // A server that refuses a request may reset the connection after its response.
    let mut bytes = Vec::new();
    drop(stream.write_all(request.as_bytes()));
    drop(stream.read_to_end(&mut bytes));
    let text = String::from_utf8_lossy(&bytes);
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Response {
        status: status.unwrap_or(0),
        head: head.to_owned(),
        body: body.to_owned(),
    }
}

/// Gives a node an HTTP listener on `host`. Returns its port too.
pub fn listening(node: Node, host: &str) -> (Node, u16) {
    let port = free_port();
    (node.with(&["--http-addr", &format!("{host}:{port}")]), port)
}

/// Starts `node0` on redb, `node1` on fjall and [`MARKUP_NAME`] on sled. Returns their HTTP ports too.
pub fn cluster(root: &Path) -> (Vec<Node>, Vec<u16>) {
    let members = [("node0", "redb"), ("node1", "fjall"), ("node2", "sled")].into_iter();
    let (mut nodes, ports): (Vec<_>, Vec<_>) = members
        .map(|(name, engine)| Node::new(root, name, engine).with(&[crate::QUICK_TIMEOUTS]))
        .map(|node| listening(node, "127.0.0.1"))
        .unzip();
    crate::join(&mut nodes[..2]);
    nodes[2].start();
    let joined = nodes[0]
        .client()
        .call(&["JOIN", MARKUP_NAME, &nodes[2].raft_addr()]);
    assert!(!joined.is_error(), "{joined:?}");
    until("all nodes are ready", || {
        ports.iter().all(|port| get(*port, "/readyz").status == 200)
    });
    (nodes, ports)
}
