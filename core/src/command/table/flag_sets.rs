//! Short names for the flags that the rows of several families share.

use crate::command::Flags;

pub(crate) const FAST: Flags = Flags::FAST;
pub(crate) const GROWS: Flags = Flags::DENYOOM;
pub(crate) const COSTLY: Flags = Flags::COSTLY;
pub(crate) const NOSCRIPT: Flags = Flags::NOSCRIPT;
/// Served in any state of the node, even while loading or without a leader.
pub(crate) const ALWAYS: Flags = Flags::LOADING.with(Flags::STALE);
pub(crate) const ADMIN: Flags = ALWAYS.with(NOSCRIPT).with(Flags::ADMIN);
pub(crate) const ONE_EDIT: Flags = Flags::ONE_EDIT;
pub(crate) const NOSCRIPT_IN_7_0: Flags = Flags::NOSCRIPT_IN_7_0;
