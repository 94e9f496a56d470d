//! A server for unit tests, which gives every connection the same replies.

#![expect(clippy::disallowed_methods, reason = "the subcommands have no runtime")]

use std::io::{self, Write as _};
use std::net::TcpListener;

use super::Endpoint;

/// Starts it on a free port of the loopback.
pub(crate) fn server(replies: String) -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = Endpoint::new(&listener.local_addr().unwrap().to_string());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            drop(stream.write_all(replies.as_bytes()));
            drop(io::copy(&mut stream, &mut io::sink()));
        }
    });
    endpoint
}
