//! Starting a node, forming or joining a cluster, and announcing its addresses.

pub(super) mod announce;
pub(super) mod bootstrap;
pub(super) mod fence;
pub(super) mod startup;
