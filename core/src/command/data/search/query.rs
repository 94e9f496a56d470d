//! The commands that read search indexes.
//!
//! They are never logged. So they may depend on the client and on a clock, they may wait, and their
//! language can grow without a feature level.

use std::time::Duration;

use super::{Change, deletes_documents};
use crate::command::args::{printable, wrong_arity};
use crate::command::replicated::acl::User;
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::COSTLY;
use crate::command::{self, Answer, Call, Failure, Flags, Spec, contained, too_long};
use crate::keyspace::View;
use crate::level::DOCUMENTS_LEVEL;
use crate::resp::{Protocol, Reply, refusal};
use crate::search::aggregate::Aggregate;
use crate::search::catalog::{Catalog, Definition};
use crate::search::cursor::CursorSink;
use crate::search::request::SearchRequest;
use crate::search::schema::Schema;
use crate::search::{self, Budget, info, inspect, manage};
use crate::storage;

/// What a query knows of its client.
#[derive(Clone, Copy)]
pub struct QueryContext<'a> {
    pub protocol: Protocol,
    /// `None` if it may access every key.
    pub user: Option<&'a User>,
    /// The time since the request arrived.
    pub elapsed: &'a dyn Fn() -> Duration,
    /// A KNN clause on an HNSW field may miss some of the nearest vectors.
    pub approximates: bool,
    pub cursor: Option<&'a dyn CursorSink>,
}

/// `None` asks to be called again on a later view.
type Attempt = Result<Option<Reply>, Failure>;

pub(crate) type QueryFn = fn(&Call<'_>, &View<'_>, QueryContext<'_>) -> Attempt;

pub(crate) const ROWS: &[Spec] = &Family::Search.rows([
    row("ft.search", -3, search)
        .about(
            "1.0.0",
            "name query [option ...]",
            "Returns the documents that match a query",
        )
        .complexity("O(N) with N postings or vectors that the query names"),
    row("ft.aggregate", -3, aggregate)
        .about(
            "1.1.0",
            "name query [step ...]",
            "Groups, computes on and sorts the matches of a query",
        )
        .complexity("O(N) with N matches"),
    row("ft.info", 2, describe).about(
        "1.0.0",
        "name",
        "Returns the definition and the size of an index",
    ),
    row("ft._list", 1, list)
        .about("2.0.0", "", "Returns the names of the indexes")
        .complexity("O(N) with N indexes"),
    row("ft.tagvals", 3, tags)
        .about(
            "1.0.0",
            "name field",
            "Returns the distinct tags of a field",
        )
        .complexity("O(N) with N tags"),
]);

/// Runs with the arguments of a request that changes an index, before that is proposed. Apply does
/// not know the user, and must not wait for a fill.
pub static ACCESS_CHECK: Spec = row("ft._check", -2, check_access).flags(Flags::LINEARIZABLE);

/// Runs after FT.DROPINDEX with DD, until the documents are gone.
pub static DELETION_WAIT: Spec = row("ft._wait", -2, await_deletion);

/// The request whose permission the later pages of a cursor need.
pub(super) const CURSOR_READ: &[&[u8]] = &[b"FT.CURSOR", b"READ"];

const fn row(name: &'static str, arity: i32, function: QueryFn) -> Spec {
    Spec::read(name, arity, without_client)
        .query(function)
        .flags(COSTLY)
        .level(DOCUMENTS_LEVEL)
}

/// Runs a row for which [`Spec::is_query`] holds. `None` means that it has to wait: the caller runs it
/// again on a later view. `Err` means that the local engine failed.
pub fn run_query(
    spec: &Spec,
    call: &Call<'_>,
    view: &View<'_>,
    context: QueryContext<'_>,
) -> Result<Option<Reply>, storage::Error> {
    let function = spec.behaviour().query.expect("the row is a query").0;
    if !spec.accepts(call.args.len()) {
        return Ok(Some(wrong_arity(spec)));
    }
    match contained(spec, || function(call, view, context)) {
        Ok(Some(reply)) if reply.bytes() > call.room => Ok(Some(too_long())),
        Ok(reply) => Ok(reply),
        Err(Failure::Answer(reply)) => Ok(Some(reply)),
        Err(Failure::Engine(error)) => Err(error),
    }
}

/// The row's function for callers that have only a view. They cannot wait.
fn without_client(call: &Call<'_>, view: &View<'_>) -> Answer {
    let context = QueryContext::plain(&|| Duration::ZERO);
    let reply =
        run_query(command::lookup(call.args)?, call, view, context).map_err(Failure::Engine)?;
    Ok(reply.unwrap_or_else(still_filling))
}

/// The reply of a query that cannot wait any longer.
pub fn still_filling() -> Reply {
    Reply::error("TRYAGAIN the index is still being filled; FT.INFO shows its progress")
}

/// Whether the query can go on. It fails if it cannot wait any longer.
fn is_filled(index: &Definition, last_field: usize, budget: &Budget<'_>) -> Result<bool, Reply> {
    if !index.is_ready_for(last_field) && !budget.has_time() {
        return Err(still_filling());
    }
    Ok(index.is_ready_for(last_field))
}

/// Fails unless one selector of `user` allows both the request and all keys of the index.
pub(super) fn check_user(
    user: Option<&User>,
    args: &[&[u8]],
    schema: &Schema,
) -> Result<(), Reply> {
    let Some(user) = user else { return Ok(()) };
    let spec = command::lookup(args)?;
    if user.may_use_prefixes(spec, args, &schema.prefixes) {
        return Ok(());
    }
    let action = if spec.is_write() { "change" } else { "query" };
    refusal(format!(
        "NOPERM User does not have the required permissions to {action} the index"
    ))
}

impl<'a> QueryContext<'a> {
    /// For an unrestricted client of RESP2 that wants exact answers and cannot have a cursor.
    pub(crate) fn plain(elapsed: &'a dyn Fn() -> Duration) -> Self {
        QueryContext {
            protocol: Protocol::Resp2,
            user: None,
            elapsed,
            approximates: false,
            cursor: None,
        }
    }

    fn budget(&self, timeout_ms: Option<u64>) -> Budget<'a> {
        let mut budget = Budget::new(self.elapsed, timeout_ms);
        budget.approximates = self.approximates;
        budget
    }

    /// The index that the first argument names, for a query of its contents.
    fn open(&self, call: &Call<'_>, view: &View<'_>) -> Result<Definition, Failure> {
        // An answer from one shard would be silently wrong.
        if view.databases()?.slots.is_shared {
            return refusal(manage::NEEDS_ONE_SHARD);
        }
        let catalog = Catalog::read(view)?;
        let Some(index) = catalog.find(call.args[1]) else {
            let name = printable(&call.args[1][..call.args[1].len().min(256)]);
            return refusal(format!("{name}: no such index"));
        };
        check_user(self.user, call.args, &index.schema)?;
        Ok(index.clone())
    }
}

fn search(call: &Call<'_>, view: &View<'_>, context: QueryContext<'_>) -> Attempt {
    let index = context.open(call, view)?;
    let request = SearchRequest::parse(&call.args[2..], &index.schema)?;
    let budget = context.budget(request.timeout_ms);
    let run = || search::search(view, &index, &request, &budget, context.protocol);
    Ok(is_filled(&index, request.query.last_field(), &budget)?
        .then(run)
        .transpose()?)
}

fn aggregate(call: &Call<'_>, view: &View<'_>, context: QueryContext<'_>) -> Attempt {
    let index = context.open(call, view)?;
    let mut request = Aggregate::parse(&call.args[2..], &index.schema)?;
    if let Some(cursor) = &mut request.cursor {
        cursor.is_one_page = check_user(context.user, CURSOR_READ, &index.schema).is_err();
    }
    let budget = context.budget(request.timeout_ms);
    let run = || {
        search::aggregate(
            view,
            &index,
            &request,
            &budget,
            context.protocol,
            context.cursor,
        )
    };
    Ok(is_filled(&index, request.query.last_field(), &budget)?
        .then(run)
        .transpose()?)
}

fn tags(call: &Call<'_>, view: &View<'_>, context: QueryContext<'_>) -> Attempt {
    let (index, budget) = (
        context.open(call, view)?,
        Budget::new(context.elapsed, None),
    );
    let run = || inspect::tags(view, &index, call.args[2], &budget);
    let field = index.schema.find(call.args[2]).unwrap_or(0);
    Ok(is_filled(&index, field, &budget)?.then(run).transpose()?)
}

fn describe(call: &Call<'_>, view: &View<'_>, context: QueryContext<'_>) -> Attempt {
    let catalog = Catalog::read(view)?;
    let index = catalog
        .find(call.args[1])
        .ok_or_else(|| Reply::error(manage::UNKNOWN_INDEX))?;
    check_user(context.user, call.args, &index.schema)?;
    let statistics = inspect::statistics(view, index, &Budget::new(context.elapsed, None))?;
    Ok(Some(info::describe(
        &index.name,
        &index.schema,
        &statistics,
        context.protocol,
    )))
}

fn list(call: &Call<'_>, view: &View<'_>, context: QueryContext<'_>) -> Attempt {
    let catalog = Catalog::read(view)?;
    let readable = catalog
        .visible()
        .filter(|index| check_user(context.user, call.args, &index.schema).is_ok());
    Ok(Some(Reply::Set(
        readable
            .map(|index| Reply::Bulk(index.name.clone()))
            .collect(),
    )))
}

/// Every change needs write access, since a name that a user could point at an index would let DD
/// delete that index's documents.
fn check_access(call: &Call<'_>, view: &View<'_>, context: QueryContext<'_>) -> Attempt {
    let (spec, args) = command::unwrapped(command::lookup(call.args)?, call.args);
    if !spec.accepts(args.len()) {
        return Err(wrong_arity(spec).into());
    }
    let catalog = Catalog::read(view)?;
    let (name, unknown) = match Change::of(spec, args) {
        Change::Create(definition) => {
            check_user(context.user, args, &Schema::parse(definition)?)?;
            return Ok(Some(Reply::Ok));
        }
        Change::Alias(name, alias) => {
            if let Some(owner) = catalog.find(alias) {
                check_user(context.user, args, &owner.schema)?;
            }
            (name, manage::UNKNOWN_TARGET)
        }
        Change::Existing(name, unknown) => (name, unknown),
    };
    let Some(index) = catalog.find(name) else {
        // It might exist by the time of apply, and nothing would check the user then.
        return Ok(Some(
            context.user.map_or(Reply::Ok, |_| Reply::error(unknown)),
        ));
    };
    check_user(context.user, args, &index.schema)?;
    let is_ready = !deletes_documents(spec, args)
        || is_filled(index, usize::MAX, &Budget::new(context.elapsed, Some(0)))?;
    Ok(is_ready.then_some(Reply::Ok))
}

fn await_deletion(_: &Call<'_>, view: &View<'_>, context: QueryContext<'_>) -> Attempt {
    let is_deleting = Catalog::read(view)?.is_deleting();
    if is_deleting && !Budget::new(context.elapsed, Some(0)).has_time() {
        return refusal("TIMEOUT the documents are still being deleted");
    }
    Ok((!is_deleting).then_some(Reply::Ok))
}

/// DEBUG CHECK-INDEX.
pub(crate) fn check_index(call: &Call<'_>, view: &View<'_>) -> Answer {
    let catalog = Catalog::read(view)?;
    let index = catalog
        .find(call.args[2])
        .ok_or_else(|| Reply::error(manage::UNKNOWN_INDEX))?;
    inspect::check(view, index)?;
    Ok(Reply::Ok)
}
