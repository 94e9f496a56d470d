//! Reads the hashes of Redis 8.10 that keep their field names in a template. `[x]` is a count followed
//! by that many `x`.
//!
//! ```text
//! record of a file  id | [name]
//! names             0 | listpack of names, or 1 | [name]
//! packed hash       names, unless shared | listpack of the template's id and the values
//! other hash        names, or the id if shared | one value per name
//! ```

use std::collections::BTreeMap;

use super::decode::counted;
use super::listpack::Listpack;
use super::{Elements, Error, Input, Item, Result, Visitor, ensure};

type Names = Vec<Vec<u8>>;

/// The templates of a file, by id.
#[derive(Default)]
pub(super) struct Templates(BTreeMap<u64, Names>);

impl Templates {
    /// Reads a record after its opcode.
    pub(super) fn add(&mut self, input: &mut Input<'_>) -> Result<()> {
        let id = input.length()?;
        ensure(self.0.insert(id, listed_names(input)?).is_none())
    }
}

pub(super) fn decode(
    input: &mut Input<'_>,
    is_shared: bool,
    is_packed: bool,
    visit: &mut Visitor<'_>,
) -> Result<()> {
    let own = (!is_shared).then(|| own_names(input)).transpose()?;
    let templates = input.templates;
    let names = |id: u64| {
        let names = own.as_ref().or_else(|| templates?.0.get(&id));
        names
            .filter(|names| !names.is_empty())
            .ok_or(Error::Malformed)
    };
    if is_packed {
        let node = input.node()?;
        let mut values = Listpack::open(&node)?;
        for name in names(values.integer()? as u64)? {
            visit(Item::Field(name, &values.required()?.bytes(), None))?;
        }
        return ensure(values.advance()?.is_none());
    }
    let id = if is_shared { input.length()? } else { 0 };
    names(id)?
        .iter()
        .try_for_each(|name| visit(Item::Field(name, &input.string()?, None)))
}

fn own_names(input: &mut Input<'_>) -> Result<Names> {
    match input.length()? {
        0 => {
            let (node, mut names) = (input.node()?, Names::new());
            let mut packed = Listpack::open(&node)?;
            while let Some(name) = packed.advance()? {
                names.push(name.bytes().into_owned());
                input.bounds.check_buffered(names.len())?;
            }
            Ok(names)
        }
        1 => listed_names(input),
        _ => Err(Error::Malformed),
    }
}

fn listed_names(input: &mut Input<'_>) -> Result<Names> {
    let mut names = Names::new();
    counted(input, |input| {
        names.push(input.node()?);
        input.bounds.check_buffered(names.len())
    })?;
    Ok(names)
}
