//! The steps that add and remove shards, and spread the map.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::state::Local;
use super::{Map, Member, Outcome, Shard, ShardId, ShardState};
use crate::command::replicated::acl::{USERS_KEY, adopt_users};
use crate::command::replicated::eval::{self, Catalog, Library};
use crate::command::replicated::ingest::has_data;
use crate::keyspace::libraries::library_codes;
use crate::keyspace::{Phase, SlotState, Txn, View};
use crate::resp::refusal;
use crate::search::upkeep::has_indexes;
use crate::wire_struct;

/// The most bytes of cached scripts that a new shard receives. Clients load any others on NOSCRIPT.
const SCRIPT_BYTES_MAX: usize = 16 << 20;

/// The users, functions and scripts that a new shard, or an empty replacement, receives from another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Definitions {
    users: Option<Bytes>,
    libraries: Vec<Code>,
    /// With whether SCRIPT LOAD has pinned it.
    scripts: Vec<(Code, bool)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Code {
    /// A library's name, or a script's SHA.
    name: String,
    /// The encoded functions of a library.
    functions: Bytes,
    text: Bytes,
}

wire_struct!(Definitions {
    users,
    libraries,
    scripts
});
wire_struct!(Code {
    name,
    functions,
    text
});

impl Definitions {
    pub fn read(view: &View<'_>) -> Outcome<Self> {
        let mut definitions = Definitions {
            users: view.system(USERS_KEY)?,
            ..Definitions::default()
        };
        for library in eval::libraries(view)? {
            definitions.libraries.push(Code {
                functions: library.encode().into(),
                text: eval::library_code(view, &library.name)?,
                name: library.name,
            });
        }
        let (mut scripts, mut bytes) = (eval::list_scripts(view)?, 0);
        scripts.sort_by_key(|(_, is_pinned)| !is_pinned);
        for (name, is_pinned) in scripts {
            let (text, functions) = (eval::script_body(view, name.as_bytes())?, Bytes::new());
            bytes += text.len();
            if bytes > SCRIPT_BYTES_MAX {
                break;
            }
            definitions.scripts.push((
                Code {
                    name,
                    functions,
                    text,
                },
                is_pinned,
            ));
        }
        Ok(definitions)
    }

    /// The stored value of the users.
    pub fn users(&self) -> Option<&Bytes> {
        self.users.as_ref()
    }

    pub(super) fn install(&self, txn: &mut Txn<'_>) -> Outcome {
        if let Some(theirs) = &self.users {
            let own = txn.view().system(USERS_KEY)?.unwrap_or_default();
            let Some(users) = adopt_users(&own, theirs) else {
                return refusal("ERR the users are malformed");
            };
            txn.set_system(USERS_KEY, Some(&users));
        }
        let (version, unobserved) = (txn.seed(), &mut |_: &str, _: Option<&[u8]>| {});
        let mut catalog = Catalog::new(txn, unobserved);
        catalog.remove_libraries()?;
        for code in &self.libraries {
            let Ok(library) = Library::decode(&code.name, &code.functions) else {
                return refusal("ERR a function library is malformed");
            };
            catalog.add_library(&library, version, &code.text)?;
        }
        for (code, is_pinned) in &self.scripts {
            catalog.add_script(code.name.as_bytes(), &code.text, *is_pinned)?;
        }
        Ok(())
    }
}

/// Equal for shards with the same function libraries.
pub fn libraries_digest(view: &View<'_>) -> Outcome<u128> {
    let mut hash = Xxh3::new();
    for code in library_codes(view)? {
        hash.update(&(code.len() as u64).to_le_bytes());
        hash.update(&code);
    }
    Ok(hash.digest128())
}

/// An import excludes moves.
pub fn is_importing(view: &View<'_>) -> Outcome<bool> {
    Ok(view.databases()?.imports.phase.is_running())
}

/// A query that covered one shard would be silently wrong.
pub(super) fn check_unindexed(view: &View<'_>) -> Outcome {
    if has_indexes(view)? {
        return refusal(
            "ERR search indexes need a cluster without shards; drop them first (FT._LIST, FT.DROPINDEX)",
        );
    }
    Ok(())
}

/// Refuses unless this cluster can become a new shard.
pub fn check_vacant(view: &View<'_>) -> Outcome {
    check_unindexed(view)?;
    match ShardState::read(view)? {
        // Its libraries came from its former set.
        Some(state) if state.is_removed() => match state.ownership.state.hidden {
            Some(_) => refusal("TRYAGAIN it is still deleting its former keys"),
            None => Ok(()),
        },
        Some(state) if state.is_shared() && !state.is_stand_in() => {
            refusal("ERR it is a shard of another cluster")
        }
        _ if is_importing(view)? => refusal("ERR an import is in progress on it"),
        _ if has_data(view)? => {
            refusal("ERR it is not empty; a new shard has no keys or functions")
        }
        _ => Ok(()),
    }
}

pub(super) fn found(set: u128, first: Shard, txn: &mut Txn<'_>) -> Outcome {
    if !txn.slot_state().is_shared {
        check_unindexed(&txn.view())?;
    }
    let state = ShardState::read(&txn.view())?;
    if state.is_some_and(|state| state.is_shared() || !state.is_copy_in(first.cluster)) {
        return Ok(());
    }
    let local = Local {
        id: first.id,
        cluster: first.cluster,
        ..Local::default()
    };
    txn.set_used();
    ShardState::new(Map::new(set, first), local, SlotState::default()).write(txn)
}

pub(super) fn enlist(
    id: ShardId,
    map: Map,
    definitions: &Definitions,
    txn: &mut Txn<'_>,
) -> Outcome {
    let is_of_set = |state: &ShardState| state.map.id == map.id && !state.is_stand_in();
    let before = ShardState::read(&txn.view())?.filter(is_of_set);
    if before
        .as_ref()
        .is_some_and(|state| state.map.shard(id).is_some())
    {
        return Ok(());
    }
    check_vacant(&txn.view())?;
    let Some(own) = map.shard(id).filter(|_| !map.has_slots(id)) else {
        return refusal("ERR the map is malformed");
    };
    let local = Local {
        id,
        cluster: own.cluster,
        newest: before.map_or(Vec::new(), |state| state.local.newest),
        ..Local::default()
    };
    txn.set_used();
    definitions.install(txn)?;
    ShardState::new(map, local, SlotState::default()).write(txn)
}

impl ShardState {
    pub(super) fn learn(&mut self, map: &Map) -> Outcome {
        if map.id != self.map.id {
            return refusal("ERR the map is of another cluster's shards");
        }
        self.map.merge(map, Some(self.local.id));
        self.forget_removed_target();
        Ok(())
    }

    pub(super) fn announce(&mut self, members: Vec<Member>) -> Outcome {
        if members != self.own().members && !self.is_superseded() {
            self.map.learn_shard(&Shard {
                version: self.own().version + 1,
                members,
                ..self.own().clone()
            });
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, id: ShardId) -> Outcome {
        let Some(shard) = self.map.shard(id).cloned() else {
            return refusal("ERR there is no such shard");
        };
        if self.map.has_slots(id) {
            return refusal(format!("ERR {} still has slots", shard.name));
        }
        let is_involved = |details: &super::Move| id == self.local.id || id == details.peer;
        if (self.moving()).is_some_and(|(phase, _, it)| phase != Phase::Aborted && is_involved(&it))
        {
            return refusal(format!("TRYAGAIN {} is part of a move", shard.name));
        }
        self.map.learn_shard(&Shard {
            is_removed: true,
            ..shard
        });
        self.forget_removed_target();
        Ok(())
    }

    /// A target that is gone for good never acknowledges an abort.
    fn forget_removed_target(&mut self) {
        if let Some((Phase::Aborted, _, details)) = self.moving()
            && self.map.live().all(|shard| shard.id != details.peer)
        {
            self.set_phase(None);
        }
    }
}
