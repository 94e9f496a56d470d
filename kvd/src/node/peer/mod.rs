//! The parts that keep in touch with other nodes. They send `messages` through the `Core`.

pub(super) mod client_addrs;
pub(super) mod greeting;
pub(super) mod names;
pub(super) mod publish;
pub(super) mod status;
