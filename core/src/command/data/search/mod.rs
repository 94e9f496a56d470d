//! The commands that change search indexes. `crate::search` does the work.

pub(crate) mod query;
pub mod session;
#[cfg(test)]
mod tests;
pub(crate) mod unsupported;
mod work;

pub use self::query::{ACCESS_CHECK, DELETION_WAIT, QueryContext, run_query, still_filling};
pub use self::work::may_index;
use crate::command::args::{error, is_word, syntax_error};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{GROWS, NOSCRIPT};
use crate::command::{Answer, Call, Failure, Flags, Role, Spec, contained};
use crate::keyspace::Txn;
use crate::level::DOCUMENTS_LEVEL;
use crate::resp::Reply;
use crate::search::catalog::Catalog;
use crate::search::schema::Schema;
use crate::search::{SearchError, StepScope, manage, upkeep};
use crate::storage;

const CREATE_SYNTAX: &str = "name [ON HASH | JSON] [PREFIX count prefix [prefix ...]] [option ...] SCHEMA field [field ...]";
const ALTER_SYNTAX: &str = "name SCHEMA ADD field [field ...]";
const BY_KEYS: &str = "O(N) with N keys in the database, in steps";

const CREATE: Spec = row(
    Spec::write("ft.create", -5, create),
    "1.0.0",
    CREATE_SYNTAX,
    "Creates an index of hashes or JSON documents",
)
.flags(GROWS)
.check(|args| Schema::parse(&args[2..]).map(drop))
.complexity(BY_KEYS);

pub(crate) const ROWS: &[Spec] = &Family::Search.rows([
    CREATE,
    row(
        Spec::write("ft.alter", -6, alter),
        "1.0.0",
        ALTER_SYNTAX,
        "Adds fields to an index",
    )
    .flags(GROWS)
    .complexity(BY_KEYS),
    row(
        Spec::write("ft.dropindex", -2, drop_index),
        "2.0.0",
        "name [DD]",
        "Drops an index, and with DD deletes its documents",
    )
    .flags(Flags::NO_MULTI)
    .complexity("O(1), or with DD O(N) with N documents, in steps"),
    row(
        Spec::write("ft.aliasadd", 3, |call, txn| set_alias(call, txn, false)),
        "1.0.0",
        "alias name",
        "Gives an index an alias",
    ),
    row(
        Spec::write("ft.aliasupdate", 3, |call, txn| set_alias(call, txn, true)),
        "1.0.0",
        "alias name",
        "Points an alias at an index",
    ),
    row(
        Spec::write("ft.aliasdel", 2, delete_alias),
        "1.0.0",
        "alias",
        "Removes an alias",
    ),
    // Redis replicates these forms, so an import receives them.
    row(
        Spec::write("ft._createifnx", -5, create_if_absent),
        "2.0.0",
        CREATE_SYNTAX,
        "Creates an index unless it exists",
    )
    .flags(GROWS)
    .complexity(BY_KEYS),
    row(
        Spec::write("ft._alterifnx", -6, alter_if_absent),
        "2.0.0",
        ALTER_SYNTAX,
        "Adds fields to an index unless it has the first",
    )
    .flags(GROWS)
    .complexity(BY_KEYS),
    row(
        Spec::write("ft._dropindexifx", -2, drop_if_present),
        "2.0.0",
        "name [DD]",
        "Drops an index if it exists",
    )
    .flags(Flags::NO_MULTI),
    row(
        Spec::write("ft._aliasaddifnx", 3, alias_if_absent),
        "2.0.0",
        "alias name",
        "Gives an index an alias unless that exists",
    ),
    row(
        Spec::write("ft._aliasdelifx", 2, delete_alias_if_present),
        "2.0.0",
        "alias",
        "Removes an alias if it exists",
    ),
]);

/// A script could not wait for the check of its user's access.
const fn row(spec: Spec, since: &'static str, syntax: &'static str, summary: &'static str) -> Spec {
    spec.role(Role::ChangeIndex)
        .flags(NOSCRIPT)
        .level(DOCUMENTS_LEVEL)
        .about(since, syntax, summary)
}

impl From<SearchError> for Failure {
    fn from(error: SearchError) -> Self {
        match error {
            SearchError::Refused(reply) => reply.into(),
            SearchError::Keyspace(failure) => failure.into(),
        }
    }
}

/// What a request that changes an index is about.
enum Change<'a> {
    Create(&'a [&'a [u8]]),
    /// The index with this name or alias, or else this error.
    Existing(&'a [u8], &'static str),
    /// The index that gains an alias, and the alias, which may be another's.
    Alias(&'a [u8], &'a [u8]),
}

impl<'a> Change<'a> {
    fn of(spec: &Spec, args: &'a [&'a [u8]]) -> Self {
        match spec.name {
            "ft.create" | "ft._createifnx" => Change::Create(&args[2..]),
            "ft.aliasadd" | "ft.aliasupdate" | "ft._aliasaddifnx" => {
                Change::Alias(args[2], args[1])
            }
            "ft.aliasdel" | "ft._aliasdelifx" => Change::Existing(args[1], manage::UNKNOWN_ALIAS),
            "ft.dropindex" | "ft._dropindexifx" => {
                Change::Existing(args[1], manage::UNKNOWN_TO_DROP)
            }
            _ => Change::Existing(args[1], manage::UNKNOWN_INDEX),
        }
    }
}

/// Whether a request drops an index with its documents.
pub fn deletes_documents(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.is(Role::ChangeIndex) && spec.has(Flags::NO_MULTI) && parse_drop(args) == Ok(true)
}

/// Takes one step of the work that indexes have left; see `search::IndexBacklog`.
pub fn step(txn: &mut Txn<'_>, scope: StepScope) -> Result<Reply, storage::Error> {
    let (savepoint, db) = (txn.savepoint(), txn.db());
    match contained(&CREATE, || Ok(upkeep::step(txn, scope)?)) {
        Ok(()) => Ok(Reply::Ok),
        Err(Failure::Answer(reply)) => {
            txn.select(db);
            txn.rollback(savepoint);
            Ok(reply)
        }
        Err(Failure::Engine(error)) => Err(error),
    }
}

fn create(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    manage::create(txn, call.args[1], &Schema::parse(&call.args[2..])?)?;
    Ok(Reply::Ok)
}

fn added_fields<'a>(args: &'a [&'a [u8]]) -> Result<&'a [&'a [u8]], Reply> {
    if is_word(args[2], "SKIPINITIALSCAN") {
        return error("ERR SKIPINITIALSCAN is not supported in FT.ALTER");
    }
    if !is_word(args[2], "SCHEMA") || !is_word(args[3], "ADD") {
        return error("ALTER must be followed by SCHEMA ADD");
    }
    Ok(&args[4..])
}

fn alter(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    manage::alter(txn, call.args[1], added_fields(call.args)?)?;
    Ok(Reply::Ok)
}

/// Whether the documents are deleted too. redis-py sends an empty argument in place of DD.
fn parse_drop(args: &[&[u8]]) -> Result<bool, Reply> {
    match *args.get(2..).unwrap_or_default() {
        [] | [b""] => Ok(false),
        [option] if is_word(option, "DD") => Ok(true),
        // Redis appends this to a drop that it replicates.
        [option] | [_, option] if is_word(option, "_FORCEKEEPDOCS") => Ok(false),
        _ => Err(syntax_error()),
    }
}

fn drop_index(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    manage::drop_index(txn, call.args[1], parse_drop(call.args)?)?;
    Ok(Reply::Ok)
}

fn set_alias(call: &Call<'_>, txn: &mut Txn<'_>, replaces: bool) -> Answer {
    manage::set_alias(txn, call.args[1], call.args[2], replaces)?;
    Ok(Reply::Ok)
}

fn delete_alias(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    manage::delete_alias(txn, call.args[1])?;
    Ok(Reply::Ok)
}

/// Whether the first argument is the name or an alias of an index.
fn is_known(call: &Call<'_>, txn: &Txn<'_>) -> Result<bool, Failure> {
    Ok(Catalog::read(&txn.view())?.find(call.args[1]).is_some())
}

fn create_if_absent(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    if is_known(call, txn)? {
        Ok(Reply::Ok)
    } else {
        create(call, txn)
    }
}

fn alter_if_absent(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let first = match added_fields(call.args)? {
        [_, keyword, name, ..] if is_word(keyword, "AS") => name,
        fields => fields[0],
    };
    let catalog = Catalog::read(&txn.view())?;
    let has_it = catalog
        .find(call.args[1])
        .is_some_and(|index| index.schema.find(first).is_some());
    if has_it {
        Ok(Reply::Ok)
    } else {
        alter(call, txn)
    }
}

fn drop_if_present(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    if is_known(call, txn)? {
        drop_index(call, txn)
    } else {
        Ok(Reply::Ok)
    }
}

fn alias_if_absent(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    if is_known(call, txn)? {
        Ok(Reply::Ok)
    } else {
        set_alias(call, txn, false)
    }
}

fn delete_alias_if_present(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    if is_known(call, txn)? {
        delete_alias(call, txn)
    } else {
        Ok(Reply::Ok)
    }
}
