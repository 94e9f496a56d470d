//! Short names for the flags that the rows of several families share.

use crate::command::Flags;

pub(super) const FAST: Flags = Flags::FAST;
pub(super) const GROWS: Flags = Flags::DENYOOM;
pub(super) const COSTLY: Flags = Flags::COSTLY;
pub(super) const NOSCRIPT: Flags = Flags::NOSCRIPT;
/// Served in any state of the node, even while loading or without a leader.
pub(super) const ALWAYS: Flags = Flags::LOADING.with(Flags::STALE);
pub(super) const ADMIN: Flags = ALWAYS.with(NOSCRIPT).with(Flags::ADMIN);
pub(super) const ONE_EDIT: Flags = Flags::ONE_EDIT;
