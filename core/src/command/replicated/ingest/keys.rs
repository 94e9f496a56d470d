//! The keys of a replicated command, for an importer that leaves some keys out.

use crate::command;

/// A key that a command names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeyUse<'a> {
    pub name: &'a [u8],
    pub is_written: bool,
}

/// The keys among `args`, in order; `None` if no member can apply such a command.
pub fn keys_of<'a>(args: &[&'a [u8]]) -> Option<Vec<KeyUse<'a>>> {
    let Ok(spec) = command::lookup(args) else {
        // Only a source can send it, so it has no row.
        let name = *args.get(1).filter(|_| {
            matches!(
                &*args[0].to_ascii_uppercase(),
                b"XNACK" | b"XDELEX" | b"XACKDEL"
            )
        })?;
        let is_written = true;
        return Some(vec![KeyUse { name, is_written }]);
    };
    let keys = spec
        .accepts(args.len())
        .then(|| spec.keys_with_flags(args))?;
    Some(Vec::from_iter(keys.map(|(position, flags)| KeyUse {
        name: args[position],
        is_written: flags.writes(),
    })))
}
