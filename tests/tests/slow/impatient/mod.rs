//! Clients that time out, close and reconnect while writes stall.

mod chains;
mod closed;
mod jobs;
mod pauses;
pub(crate) mod stall;
mod writes;
