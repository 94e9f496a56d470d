//! IMPORT: the server's side of `kvd import`.
//!
//! An importer begins a session, and then sends numbered steps. A step runs only directly after its
//! predecessor, and a repeated one does nothing, so the importer can resend whatever is unanswered.
//!
//! ```text
//! BEGIN  (STAGE  LOAD...  PUBLISH  APPLY...)...  END
//! ```

mod apply;
pub mod digest;
mod fuzz;
pub mod keys;
pub mod records;
mod replica;
mod replica_level_4;
pub mod scratch;
mod session;
#[cfg(test)]
mod tests;

pub use self::fuzz::fuzz_rdb;
pub use self::replica::KEEP_EMPTY;
use self::session::Session;
use super::eval;
use crate::command::args::{count, is_word, owned, syntax_error};
use crate::command::table::container::{self, help};
use crate::command::table::flag_sets::{COSTLY, GROWS, NOSCRIPT};
use crate::command::{Answer, Call, Failure, Flags, Group, Spec};
use crate::eviction::StoredRule;
use crate::keyspace::{ImportPhase, Txn, View};
use crate::level::OPERATIONS_LEVEL;
use crate::resp::Reply;
use crate::search::manage;

const SINCE: &str = "kvd 0.2.0";
const BY_RECORDS: &str = "O(N log M) with N records and M stored elements";

const IMPORT: Spec = container::row("import", SUBCOMMANDS)
    .flags(Flags::LINEARIZABLE)
    .docs(
        Group::Server,
        SINCE,
        "",
        "The commands that kvd import sends",
    );

pub(crate) const ROWS: &[Spec] = &[IMPORT];

const SUBCOMMANDS: &[Spec] = &Group::Server.rows([
    row(
        Spec::write("import|abort", 2, abort),
        "",
        "Discards an import's hidden keys, and restores writes and expiry",
    ),
    row(
        Spec::write("import|apply", -5, apply),
        "token sequence position [records ...]",
        "Executes replicated commands atomically, with expiry suspended",
    )
    .flags(GROWS)
    .complexity(BY_RECORDS),
    row(
        Spec::write("import|begin", -5, begin),
        "token number source [REPLACE | RESUME]",
        "Begins an import, during which clients cannot write",
    ),
    row(
        Spec::write("import|cutover", 2, cutover),
        "",
        "Asks the importer to catch up with its source and finish",
    ),
    row(
        Spec::read("import|digest", -5, digest::command),
        "db unix-time-milliseconds name [name ...]",
        "Returns the digest and expiry of keys, without fields that expire by that time",
    )
    .flags(COSTLY)
    .complexity("O(N) with N bytes of values"),
    row(
        Spec::write("import|end", 4, end),
        "token (FINISHED | FAILED)",
        "Ends the caller's import",
    ),
    row(
        Spec::write("import|load", -4, load),
        "token sequence [records ...]",
        "Adds keys to the hidden databases",
    )
    .flags(GROWS)
    .complexity(BY_RECORDS),
    row(
        Spec::write("import|publish", -5, publish),
        "token sequence position [records ...]",
        "Replaces all keys and functions by the imported ones",
    )
    .complexity(BY_RECORDS),
    row(
        Spec::write("import|stage", 4, stage),
        "token sequence",
        "Provides empty hidden databases",
    ),
    row(
        Spec::read("import|status", 2, status),
        "",
        "Describes the latest import",
    )
    .flags(COSTLY),
    help("import|help", SINCE),
]);

/// The rows reach every key without naming it, so the ACL categories @read and @write exclude them.
const fn row(spec: Spec, syntax: &'static str, summary: &'static str) -> Spec {
    spec.unclassified()
        .flags(NOSCRIPT.with(Flags::ADMIN))
        .level(OPERATIONS_LEVEL)
        .docs(Group::Server, SINCE, syntax, summary)
}
type Args<'a> = &'a [&'a [u8]];

/// Refuses a client's change of keys or functions during an import.
#[inline]
pub fn check_writable(spec: &Spec, txn: &Txn<'_>) -> Result<(), Reply> {
    if txn.is_closed_by_import() && changes_data(spec) {
        return Err(Reply::error(
            "READONLY You can't write while an import is in progress; see kvd import --cutover and --abort",
        ));
    }
    Ok(())
}

/// ONCE itself does not: it must still return stored replies, and checks the command inside it.
fn changes_data(spec: &Spec) -> bool {
    spec.has(Flags::WRITE) && !spec.has(Flags::ADMIN) && !spec.has(Flags::ABOUT_TOKENS)
}

fn refusal<T>(reason: &str) -> Result<T, Failure> {
    Err(Reply::error(format!("ERR {reason}")).into())
}

fn phase(txn: &Txn<'_>) -> Result<ImportPhase, Failure> {
    Ok(txn.view().databases()?.imports.phase)
}

pub(crate) fn has_data(view: &View<'_>) -> Result<bool, Failure> {
    Ok(has_keys(view)? || !eval::libraries(view)?.is_empty())
}

pub(crate) fn has_keys(view: &View<'_>) -> Result<bool, Failure> {
    for database in view.databases_in_use()? {
        if !database.is_empty()? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn begin(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (token, number, source) = (call.args[2], count(call.args[3])?, call.args[4]);
    let (replaces, resumes) = match call.args[5..] {
        [] => (false, false),
        [option] if is_word(option, "REPLACE") => (true, false),
        [option] if is_word(option, "RESUME") => (false, true),
        _ => return Err(syntax_error().into()),
    };
    // The number keeps a delayed copy of this request from beginning a second import.
    let is_next = number == txn.view().databases()?.imports.begun + 1;
    let is_moving = txn.slot_state().moving.is_some() || txn.slot_state().hidden.is_some();
    let position = match Session::read(&txn.view())? {
        Some(session) if session.token == token => return Ok(Reply::Ok),
        _ if !is_next => return refusal("another import has begun meanwhile"),
        _ if is_moving => return refusal("slots are being moved"),
        Some(session) if resumes => session.position,
        Some(_) => return refusal("another import is in progress"),
        None if !replaces && has_data(&txn.view())? => return refusal("the cluster has data"),
        None => Default::default(),
    };
    txn.begin_import();
    StoredRule::outlast_import(txn)?;
    Session {
        token: owned(token),
        source: owned(source),
        position,
        ..Session::default()
    }
    .write(txn)
}

/// Runs `work` if the request is the session's next step.
fn step(
    call: &Call<'_>,
    txn: &mut Txn<'_>,
    required: Option<ImportPhase>,
    work: impl FnOnce(&mut Txn<'_>, &mut Session) -> Result<(), Failure>,
) -> Answer {
    let (mut session, sequence) = (
        Session::owned_by(&txn.view(), call.args[2])?,
        count(call.args[3])?,
    );
    if sequence <= session.sequence {
        return Ok(Reply::Ok);
    }
    let phase = phase(txn)?;
    if sequence > session.sequence + 1 || required.is_some_and(|required| required != phase) {
        return refusal("the steps of the import are out of order");
    }
    work(txn, &mut session)?;
    Session {
        sequence,
        ..session
    }
    .write(txn)
}

fn stage(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    step(call, txn, None, |txn, _| {
        txn.stage();
        Ok(())
    })
}

fn load(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    step(call, txn, Some(ImportPhase::Staging), |txn, _| {
        apply::keys(&call.args[4..].concat(), txn)
    })
}

fn publish(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    step(call, txn, Some(ImportPhase::Staging), |txn, session| {
        // The indexes belong to the replaced spaces, and are filled again from the new keys.
        let indexes = manage::definitions(&txn.view())?;
        txn.publish_staged()?;
        manage::restore(txn, indexes)?;
        eval::Catalog::new(txn, &mut |_, _| {}).remove_libraries()?;
        advance(call, txn, session)
    })
}

fn apply(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    step(call, txn, None, |txn, session| advance(call, txn, session))
}

fn advance(call: &Call<'_>, txn: &mut Txn<'_>, session: &mut Session) -> Result<(), Failure> {
    session.position = owned(call.args[4]);
    StoredRule::yield_to_import(txn)?;
    apply::changes(&call.args[5..].concat(), call.seed, txn)
}

fn cutover(_: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    match Session::read(&txn.view())? {
        Some(session) => Session {
            wants_cutover: true,
            ..session
        }
        .write(txn),
        None => refusal("no import is in progress"),
    }
}

fn end(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let outcome = match call.args[3] {
        word if is_word(word, "FINISHED") => ImportPhase::Finished,
        word if is_word(word, "FAILED") => ImportPhase::Absent,
        _ => return Err(syntax_error().into()),
    };
    // Otherwise the request is a repetition.
    if phase(txn)? != outcome {
        Session::owned_by(&txn.view(), call.args[2])?;
        Session::end(txn, outcome);
    }
    Ok(Reply::Ok)
}

fn abort(_: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let is_running = phase(txn)?.is_running();
    if is_running {
        Session::end(txn, ImportPhase::Absent);
    }
    Ok(Reply::Int(is_running.into()))
}

fn status(_: &Call<'_>, view: &View<'_>) -> Answer {
    let (imports, session) = (
        view.databases()?.imports,
        Session::read(view)?.unwrap_or_default(),
    );
    let state = match imports.phase {
        ImportPhase::Absent => "none",
        ImportPhase::Finished => "finished",
        ImportPhase::Open if !session.position.is_empty() => "following",
        ImportPhase::Open | ImportPhase::Staging => "loading",
    };
    // Counting keys is too slow for an importer that polls.
    let is_vacant = !imports.phase.is_running() && !has_data(view)?;
    let fields = [
        ("state", Reply::bulk(state)),
        ("number", Reply::Int(imports.begun as i64)),
        ("source", session.source.into()),
        ("sequence", Reply::Int(session.sequence as i64)),
        ("position", session.position.into()),
        ("cutover", Reply::Int(session.wants_cutover.into())),
        ("vacant", Reply::Int(is_vacant.into())),
    ];
    Ok(Reply::fields(fields))
}
