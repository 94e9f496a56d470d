//! Changes of the catalog: indexes are created, altered, dropped and given aliases.

use std::sync::Arc;

use bytes::Bytes;

use super::arguments::at_most;
use super::catalog::{Catalog, Definition, Status};
use super::error::SearchError;
use super::index::Index;
use super::schema::{Format, Schema};
use super::{refill, upkeep};
use crate::keyspace::{Db, Failure, Txn, View};
use crate::level::SEARCH_LEVEL;
use crate::resp::refusal;

/// The most indexes of a database, and the most aliases of an index. Every write to a key of the
/// database is compared with the prefixes of each index.
const INDEXES_MAX: usize = 10_000;

/// The most bytes of a database's definitions. A change rewrites them all.
const CATALOG_BYTES_MAX: u64 = 16 << 20;

/// The most dropped indexes of a database that are kept up to date.
const DROPPED_MAX: usize = 8;

pub(crate) const UNKNOWN_INDEX: &str = "Unknown index name";
/// FT.DROPINDEX spells it differently, and clients match the text.
pub(crate) const UNKNOWN_TO_DROP: &str = "Unknown Index name";
pub(crate) const UNKNOWN_TARGET: &str = "Unknown index name (or name is an alias itself)";
pub(crate) const UNKNOWN_ALIAS: &str = "Alias does not exist";
pub(crate) const NEEDS_ONE_SHARD: &str = "ERR search indexes need a cluster without shards";

/// Creates an index and takes the first step of its fill, or revives an equal one that was dropped.
pub(crate) fn create(txn: &mut Txn<'_>, name: &[u8], schema: &Schema) -> Result<(), SearchError> {
    if txn.slot_state().is_shared {
        return refusal(NEEDS_ONE_SHARD);
    }
    let mut catalog = Catalog::edit(txn)?;
    if catalog.position(name).is_some() {
        return refusal("Index already exists");
    }
    at_most(catalog.visible().count() + 1, INDEXES_MAX, "indexes")?;
    let is_revived = |index: &Definition| {
        matches!(index.status, Status::Dropped { .. })
            && index.name == name
            && !schema.skips_initial_scan
            && index.schema.to_args() == schema.to_args()
    };
    let at = catalog
        .indexes
        .iter()
        .position(is_revived)
        .unwrap_or_else(|| {
            let schema = schema.in_format(Format::at_level(txn.level()));
            catalog.indexes.push(Definition {
                is_filling: !schema.skips_initial_scan,
                ..Definition::new(txn.new_index_number(), Bytes::copy_from_slice(name), schema)
            });
            catalog.indexes.len() - 1
        });
    catalog.indexes[at].status = Status::Visible;
    upkeep::fill(txn, &mut catalog.indexes[at])?;
    grow(txn, catalog)
}

/// Adds the fields in `args` to an index, and begins to fill them.
pub(crate) fn alter(txn: &mut Txn<'_>, name: &[u8], args: &[&[u8]]) -> Result<(), SearchError> {
    let mut catalog = Catalog::edit(txn)?;
    let Some(at) = catalog.position(name) else {
        return refusal(UNKNOWN_INDEX);
    };
    let definition = &mut catalog.indexes[at];
    refill::abandon(txn, definition)?;
    // An index that has skipped its first scan gains documents by this one.
    if !definition.is_filling
        && !definition.schema.skips_initial_scan
        && txn.level() >= SEARCH_LEVEL
    {
        definition.ready_fields = definition.schema.fields.len();
    }
    Arc::make_mut(&mut definition.schema).add_fields(args)?;
    definition.is_filling = true;
    let mut index = Index::open(&txn.view(), definition.number)?;
    index.counters.fill_cursor = 0;
    txn.save_index(definition.number, index.finish());
    upkeep::fill(txn, definition)?;
    grow(txn, catalog)
}

/// Hides an index. With `deletes` it also takes the first step of deleting its documents.
pub(crate) fn drop_index(txn: &mut Txn<'_>, name: &[u8], deletes: bool) -> Result<(), SearchError> {
    let mut catalog = Catalog::edit(txn)?;
    let Some(at) = catalog.position(name) else {
        return refusal(UNKNOWN_TO_DROP);
    };
    let mut dropped = catalog.indexes.remove(at);
    refill::abandon(txn, &mut dropped)?;
    // An import's next command must find the documents gone, so it cannot wait for steps.
    while deletes && dropped.is_filling && txn.is_replica() {
        upkeep::fill(txn, &mut dropped)?;
    }
    if deletes && dropped.is_filling {
        return refusal("TRYAGAIN the index is still being filled, so DD would miss documents");
    }
    let at_ms = txn.replicated_ms();
    dropped.status = if deletes {
        Status::Deleting
    } else {
        Status::Dropped { at_ms }
    };
    dropped.aliases.clear();
    let number = catalog.indexes.push_mut(dropped).number;
    let is_kept = |index: &&Definition| matches!(index.status, Status::Dropped { .. });
    let oldest = catalog.indexes.iter().filter(is_kept).nth_back(DROPPED_MAX);
    let oldest = oldest.map(|index| index.number);
    catalog.write(txn);
    if let Some(oldest) = oldest {
        upkeep::discard(txn, oldest)?;
    }
    while deletes && upkeep::delete_documents(txn, number)? && txn.is_replica() {}
    Ok(())
}

/// Points `alias` at the index `name`. With `replaces` it may have pointed at another.
pub(crate) fn set_alias(
    txn: &mut Txn<'_>,
    alias: &[u8],
    name: &[u8],
    replaces: bool,
) -> Result<(), SearchError> {
    let mut catalog = Catalog::edit(txn)?;
    let Some(at) = catalog
        .position(name)
        .filter(|at| catalog.indexes[*at].name == name)
    else {
        return refusal(UNKNOWN_TARGET);
    };
    if let Some(owner) = catalog
        .position(alias)
        .map(|owner| &mut catalog.indexes[owner])
    {
        if owner.name == alias {
            return refusal("Alias conflicts with an existing index name");
        }
        if !replaces {
            return refusal("Alias already exists");
        }
        owner.aliases.retain(|known| known != alias);
    }
    let aliases = &mut catalog.indexes[at].aliases;
    at_most(aliases.len() + 1, INDEXES_MAX, "aliases")?;
    aliases.push(Bytes::copy_from_slice(alias));
    aliases.sort_unstable();
    grow(txn, catalog)
}

pub(crate) fn delete_alias(txn: &mut Txn<'_>, alias: &[u8]) -> Result<(), SearchError> {
    let mut catalog = Catalog::edit(txn)?;
    let Some(at) = catalog
        .position(alias)
        .filter(|at| catalog.indexes[*at].name != alias)
    else {
        return refusal(UNKNOWN_ALIAS);
    };
    catalog.indexes[at].aliases.retain(|known| known != alias);
    catalog.write(txn);
    Ok(())
}

/// Writes a catalog that a client has made larger.
fn grow(txn: &mut Txn<'_>, catalog: Catalog) -> Result<(), SearchError> {
    let bytes_max = CATALOG_BYTES_MAX.min(txn.limits().value_bytes_max) as usize;
    Ok(at_most(
        catalog.write(txn),
        bytes_max,
        "bytes of index definitions",
    )?)
}

/// The visible indexes of all databases.
pub(crate) fn definitions(view: &View<'_>) -> Result<Vec<(Db, Definition)>, Failure> {
    let mut all = Vec::new();
    for view in view.databases_in_use()? {
        all.extend(
            Catalog::read(&view)?
                .visible()
                .map(|index| (view.db(), index.clone())),
        );
    }
    Ok(all)
}

/// What a client needs to create an index again elsewhere.
#[derive(Debug, Clone)]
pub struct Recipe {
    pub db: Db,
    pub name: Bytes,
    /// The arguments of FT.CREATE after the name, as [`create_args`](super::create_args) gives them.
    pub args: Vec<Bytes>,
    pub aliases: Vec<Bytes>,
}

/// The recipes of all visible indexes. They lack SKIPINITIALSCAN, since the documents exist first.
pub fn recipes(view: &View<'_>) -> Result<Vec<Recipe>, Failure> {
    let recipe = |(db, mut index): (Db, Definition)| {
        Arc::make_mut(&mut index.schema).skips_initial_scan = false;
        Recipe {
            db,
            args: index.schema.to_args(),
            name: index.name,
            aliases: index.aliases,
        }
    };
    Ok(definitions(view)?.into_iter().map(recipe).collect())
}

/// Creates those of `definitions` that are missing, with their aliases.
pub(crate) fn restore(
    txn: &mut Txn<'_>,
    definitions: Vec<(Db, Definition)>,
) -> Result<(), SearchError> {
    for (db, definition) in definitions {
        txn.in_database(db, |txn| {
            let mut catalog = Catalog::edit(txn)?;
            if catalog.position(&definition.name).is_none() {
                let schema = definition.schema.in_format(Format::at_level(txn.level()));
                catalog.indexes.push(Definition {
                    aliases: definition.aliases,
                    ..Definition::new(txn.new_index_number(), definition.name, schema)
                });
                catalog.write(txn);
            }
            Ok::<_, SearchError>(())
        })?;
    }
    Ok(())
}
