//! The keys of a replicated command, for an importer that leaves some keys out.

use crate::command;

/// A key that a command names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeyUse<'a> {
    pub name: &'a [u8],
    pub is_written: bool,
    /// Its new value does not depend on the old one.
    pub is_overwritten: bool,
}

/// The keys among `args`, in order; `None` if no member can apply such a command.
pub fn keys_of<'a>(args: &[&'a [u8]]) -> Option<Vec<KeyUse<'a>>> {
    let spec = command::lookup(args).ok()?;
    let keys = spec
        .accepts(args.len())
        .then(|| spec.keys_with_flags(args))?;
    Some(Vec::from_iter(keys.map(|(position, flags)| KeyUse {
        name: args[position],
        is_written: flags.writes(),
        is_overwritten: flags.overwrites(),
    })))
}
