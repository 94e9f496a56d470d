//! The Redis protocol, RESP2 and RESP3, without I/O.
//!
//! [`RequestParser`] yields requests as slices of the connection's buffer, and [`write()`] encodes
//! a [`Reply`] into an [`OutputBuffer`]. [`ReplyDecoder`] is the client side. Results do not depend
//! on how the input is fragmented, and memory is allocated only for bytes received.

pub mod decode;
pub mod glob;
pub mod number;
pub mod parser;
pub mod reply;
pub mod writer;

#[doc(hidden)]
pub use decode::fuzz_replies;
pub use decode::{DecodeError, ReplyDecoder};
#[doc(hidden)]
pub use parser::fuzz_requests;
pub use parser::{Args, Limits, Parsed, ProtocolError, RequestParser};
pub use reply::{Reply, refusal};
pub use writer::{OutputBuffer, Protocol, write};
