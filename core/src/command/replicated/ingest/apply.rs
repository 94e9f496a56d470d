//! Applies the records of one step. Any failure fails the whole step.

use super::records::{Change, Head, Reader, command_named};
use super::{IMPORT, keys, refusal, replica};
use crate::command::replicated::eval::{Catalog, Library};
use crate::command::{Failure, contained};
use crate::keyspace::{Expire, Kind, Ownership, Txn, slot};
use crate::level::DOCUMENTS_LEVEL;
use crate::rdb::{self, Bounds, Builder, Item, quoted};
use crate::resp::Reply;

/// Stores keys in the hidden spaces.
pub(super) fn keys(records: &[u8], txn: &mut Txn<'_>) -> Result<(), Failure> {
    txn.in_staging(|txn| store_all(records, txn))?
}

pub(super) fn store_all(records: &[u8], txn: &mut Txn<'_>) -> Result<(), Failure> {
    let (mut reader, ownership) = (Reader::new(records), txn.view().ownership()?);
    contained(&IMPORT, || {
        while let Some(head) = reader.key()? {
            // Earlier versions fail here too, because they do not know the type.
            rdb::ensure(head.kind != Kind::Json || txn.level() >= DOCUMENTS_LEVEL)?;
            check_owned(ownership.as_ref(), head.name)?;
            store(&head, &mut reader, txn).map_err(|error| {
                // As released, an error with an offset or a command does not name the setting.
                let exceeded = error.exceeded_limit().filter(|_| head.offset.is_none());
                txn.exceeded_limit.set(exceeded);
                let offset = head.offset.map(|offset| format!("offset {offset}, "));
                let (offset, key) = (offset.unwrap_or_default(), quoted(head.name));
                located(
                    error.into(),
                    &format!("{offset}key {key} in database {}", head.db),
                )
            })?;
        }
        Ok(())
    })
}

/// A key of another shard would be stored where no client finds it.
fn check_owned(ownership: Option<&Ownership>, key: &[u8]) -> Result<(), Failure> {
    match ownership.is_none_or(|it| it.owned.contains(slot(key))) {
        true => Ok(()),
        false => refusal(&format!("key {} belongs to another shard", quoted(key))),
    }
}

/// A new value overwrites an earlier one, since SCAN may return a key twice.
fn store(head: &Head<'_>, reader: &mut Reader<'_>, txn: &mut Txn<'_>) -> rdb::Result<()> {
    txn.select(head.db);
    if matches!(head.kind, Kind::String | Kind::Json) {
        let expire = head.expires_at_ms.map_or(Expire::Clear, Expire::At);
        return reader.items(&mut |item| match item {
            Item::Element(text) if head.kind == Kind::Json => {
                Ok(txn.set_document(head.name, &rdb::document::compact(text)?, expire)?)
            }
            Item::Element(value) => Ok(txn.set_string(head.name, value, expire)?),
            _ => Err(rdb::Error::Malformed),
        });
    }
    let (view, bounds) = (txn.view(), Bounds::importing(*txn.limits()));
    let collection = match head.continues {
        true => view.collection(head.name, head.kind)?,
        false => view.new_collection(head.kind),
    };
    let is_new = !collection.exists();
    let mut builder = Builder::new(&view, collection, txn.level())?;
    reader.items(&mut |item| {
        rdb::stored_bytes(&item, &bounds)?;
        builder.add(item)
    })?;
    txn.save(head.name, builder.finish()?, &[])?;
    if is_new && head.expires_at_ms.is_some() {
        txn.set_expiry(head.name, head.expires_at_ms)?;
    }
    Ok(())
}

/// Changes the visible keys and functions.
pub(super) fn changes(records: &[u8], mut seed: u64, txn: &mut Txn<'_>) -> Result<(), Failure> {
    let (mut reader, mut savepoint) = (Reader::new(records), txn.long_savepoint());
    let ownership = txn.view().ownership()?;
    while let Some(change) = reader.change()? {
        // Each version of a library needs its own, and those of a batch's commands are consecutive.
        seed = seed.wrapping_add(1 << 32);
        match change {
            Change::Libraries(libraries) => replace_libraries(&libraries, seed, txn)?,
            Change::Command(db, now_ms, args) => txn.as_replica(now_ms, |txn| {
                txn.select(db);
                if ownership.is_some() {
                    for key in keys::keys_of(&args).unwrap_or_default() {
                        check_owned(ownership.as_ref(), key.name)?;
                    }
                }
                contained(&IMPORT, || replica::execute(&args, txn))
                    .inspect_err(|_| txn.exceeded_limit.set(None))
                    .map_err(|failure| located(failure, &command_named(db.number().into(), &args)))
            })?,
        }
        txn.compact_undo(&mut savepoint);
    }
    Ok(())
}

fn replace_libraries(
    libraries: &[(Library, &[u8])],
    version: u64,
    txn: &mut Txn<'_>,
) -> Result<(), Failure> {
    let unobserved = &mut |_: &str, _: Option<&[u8]>| {};
    let mut catalog = Catalog::new(txn, unobserved);
    // All old libraries go first, because a function may have moved from one to another.
    for (library, _) in libraries {
        catalog.remove_library(&library.name)?;
    }
    for (library, code) in libraries {
        rdb::ensure(!catalog.remove_library(&library.name)?)?;
        catalog.add_library(library, version, code)?;
    }
    Ok(())
}

fn located(failure: Failure, place: &str) -> Failure {
    match failure {
        Failure::Answer(Reply::Error(text)) => {
            Reply::error(format!("ERR {place}: {}", text.trim_start_matches("ERR "))).into()
        }
        other => other,
    }
}
