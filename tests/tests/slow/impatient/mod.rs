//! Clients that time out, close and reconnect while writes stall.

mod chains;
mod closed;
mod jobs;
mod links;
mod pauses;
pub(crate) mod stall;
mod writes;
