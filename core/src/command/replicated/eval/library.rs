//! The replicated libraries of functions, in system keys:
//!
//! ```text
//! lua:c:LIBRARY    its code
//! lua:l:LIBRARY    (flags u8 | name length u8 | name | description length + 1 u32 | description)*
//! lua:f:FUNCTION   the library's version u64 | its name; FUNCTION is in lower case
//! ```

use bytes::{Buf as _, Bytes};

use super::{Catalog, damaged};
use crate::command::Failure;
use crate::keyspace::libraries::CODE;
use crate::keyspace::{View, What};
use crate::resp::refusal;

/// Begins the name of the system value that describes a library.
pub const LIBRARY_PREFIX: &str = "lua:l:";
const OWNER: &str = "lua:f:";

/// The flags of a script or function, as stored: one bit for each of [`Self::NAMES`].
#[derive(Debug, Clone, Copy, Default)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    const NAMES: [&str; 5] = [
        "no-writes",
        "allow-oom",
        "allow-stale",
        "no-cluster",
        "allow-cross-slot-keys",
    ];

    /// `None` for an unknown flag.
    pub fn with(self, name: &[u8]) -> Option<Self> {
        let bit = Self::NAMES
            .iter()
            .position(|known| known.as_bytes() == name)?;
        Some(ScriptFlags(self.0 | 1 << bit))
    }

    pub fn no_writes(self) -> bool {
        self.0 & 1 == 1
    }

    pub(super) fn names(self) -> impl Iterator<Item = &'static str> {
        (0..Self::NAMES.len())
            .filter(move |bit| self.0 >> bit & 1 == 1)
            .map(|bit| Self::NAMES[bit])
    }
}

pub struct FunctionInfo {
    pub name: String,
    pub description: Option<Bytes>,
    pub flags: ScriptFlags,
}

impl FunctionInfo {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.flags.0, self.name.len() as u8]);
        out.extend(self.name.as_bytes());
        out.extend(
            self.description
                .as_ref()
                .map_or(0, |text| text.len() as u32 + 1)
                .to_le_bytes(),
        );
        out.extend(self.description.as_deref().unwrap_or_default());
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let (flags, len) = (
            ScriptFlags(rest.try_get_u8().ok()?),
            rest.try_get_u8().ok()?,
        );
        let name = parse_name(rest.split_off(..usize::from(len))?)
            .ok()?
            .to_owned();
        let description = match rest.try_get_u32_le().ok()? as usize {
            0 => None,
            len => Some(Bytes::copy_from_slice(rest.split_off(..len - 1)?)),
        };
        Some(FunctionInfo {
            name,
            description,
            flags,
        })
    }
}

pub struct Library {
    pub name: String,
    pub functions: Vec<FunctionInfo>,
}

impl Library {
    /// Its functions, as they are stored.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.functions
            .iter()
            .for_each(|function| function.encode(&mut bytes));
        bytes
    }

    pub(crate) fn decode(name: &str, mut rest: &[u8]) -> Result<Self, Failure> {
        let mut functions = Vec::new();
        while !rest.is_empty() {
            functions.push(FunctionInfo::decode(&mut rest).ok_or_else(damaged)?);
        }
        Ok(Library {
            name: name.to_owned(),
            functions,
        })
    }
}

/// Checks the name of a library or function.
pub fn parse_name(name: &[u8]) -> Result<&str, &'static str> {
    if name.len() > usize::from(u8::MAX) {
        return Err("Library and function names can be at most 255 characters long");
    }
    std::str::from_utf8(name)
        .ok()
        .filter(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_'))
        .ok_or("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
}

fn owner_key(function: &str) -> String {
    [OWNER, function].concat().to_ascii_lowercase()
}

/// The name and version of the library that has this function.
pub fn function_owner(view: &View<'_>, function: &str) -> Result<Option<(String, u64)>, Failure> {
    let Some(stored) = view.system(&owner_key(function))? else {
        return Ok(None);
    };
    let (version, name) = stored.split_first_chunk().ok_or_else(damaged)?;
    Ok(Some((
        String::from_utf8_lossy(name).into_owned(),
        u64::from_le_bytes(*version),
    )))
}

/// The flags of a function, if it exists.
pub fn function_flags(view: &View<'_>, name: &[u8]) -> Result<Option<ScriptFlags>, Failure> {
    let name = parse_name(name).unwrap_or_default();
    let Some((library, _)) = function_owner(view, name)? else {
        return Ok(None);
    };
    let stored = view
        .system(&[LIBRARY_PREFIX, &library].concat())?
        .ok_or_else(damaged)?;
    let functions = Library::decode(&library, &stored)?.functions;
    let named = functions
        .iter()
        .find(|function| function.name.eq_ignore_ascii_case(name));
    Ok(named.map(|function| function.flags))
}

/// The code of a library that exists.
pub fn library_code(view: &View<'_>, name: &str) -> Result<Bytes, Failure> {
    view.system(&[CODE, name].concat())?.ok_or_else(damaged)
}

/// All libraries, by name.
pub fn libraries(view: &View<'_>) -> Result<Vec<Library>, Failure> {
    let stored = view.systems(LIBRARY_PREFIX)?;
    stored
        .iter()
        .map(|(key, value)| Library::decode(&key[LIBRARY_PREFIX.len()..], value))
        .collect()
}

impl Catalog<'_, '_> {
    /// Adds a library whose name is free. `version` tells interpreters whether their copy is current.
    pub fn add_library(
        &mut self,
        library: &Library,
        version: u64,
        code: &[u8],
    ) -> Result<(), Failure> {
        let owner = [&version.to_le_bytes(), library.name.as_bytes()].concat();
        let functions = library.encode();
        for function in &library.functions {
            if function_owner(&self.txn.view(), &function.name)?.is_some() {
                return refusal(format!("ERR Function {} already exists", function.name));
            }
            self.set(&owner_key(&function.name), Some(&owner));
        }
        self.txn
            .check(What::Value, functions.len().max(code.len()))?;
        self.set(&[LIBRARY_PREFIX, &library.name].concat(), Some(&functions));
        self.set(&[CODE, &library.name].concat(), Some(code));
        Ok(())
    }

    /// Returns whether the library existed.
    pub fn remove_library(&mut self, name: &str) -> Result<bool, Failure> {
        let key = [LIBRARY_PREFIX, name].concat();
        let Some(stored) = self.txn.view().system(&key)? else {
            return Ok(false);
        };
        for function in Library::decode(name, &stored)?.functions {
            self.set(&owner_key(&function.name), None);
        }
        self.set(&key, None);
        self.set(&[CODE, name].concat(), None);
        Ok(true)
    }

    pub fn remove_libraries(&mut self) -> Result<(), Failure> {
        for library in libraries(&self.txn.view())? {
            self.remove_library(&library.name)?;
        }
        Ok(())
    }
}
