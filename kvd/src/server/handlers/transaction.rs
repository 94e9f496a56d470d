//! MULTI, DISCARD and WATCH. EXEC is in `connection::plan`.

use bytes::Bytes;
use kvd_core::keyspace::{self, Db, KEY_BYTES_MAX};
use kvd_core::resp::Reply;

use crate::env::{self, Env};
use crate::node::Reading;
use crate::server::host::{Host, internal};
use crate::server::reads::{INLINE_READS_MAX, ReadAttempts, Views, failed};
use crate::server::session::{Session, watched_bytes};

pub(super) fn multi(session: &mut Session) -> Reply {
    if session.transaction().is_some() {
        return Reply::error("ERR MULTI calls can not be nested");
    }
    session.begin_transaction();
    Reply::Ok
}

pub(super) fn discard(session: &mut Session) -> Reply {
    if session.take_transaction().is_none() {
        return Reply::error("ERR DISCARD without MULTI");
    }
    Reply::Ok
}

pub(super) async fn watch(
    session: &mut Session,
    host: &dyn Host,
    views: &Views,
    env: &Env,
    mut keys: Vec<Bytes>,
) -> Reply {
    if session.transaction().is_some() {
        return Reply::error("ERR WATCH inside MULTI is not allowed");
    }
    let command_limit = views
        .admission
        .command_limit()
        .at_level(host.feature_level());
    let limit = session.settings().batch_limit(host.limits(), command_limit);
    let db = session.db();
    // An over-long key can never exist, and a key that is already watched keeps its first
    // version.
    keys.retain(|key| {
        key.len() <= KEY_BYTES_MAX && !session.watched().contains_key(&(db, key.clone()))
    });
    let bytes = watched_bytes(session.watched().keys().map(|(_, key)| key).chain(&keys));
    if bytes > limit.bytes {
        return Reply::error(format!(
            "ERR watched keys are longer than {} bytes ({})",
            limit.bytes, limit.setting
        ));
    }
    let mut attempts = ReadAttempts::new(session.fresh_read_level());
    loop {
        let reading = match views.checked(session, &mut attempts, &[], None).await {
            Ok((reading, _)) => reading,
            Err(error) => return error.into_reply(),
        };
        let seen = if keys.len() <= INLINE_READS_MAX
            && let Some(seen) = views.inline(|| modified(&reading, db, &keys))
        {
            Some((keys, seen))
        } else {
            let look = move || {
                let seen = modified(&reading, db, &keys);
                (keys, seen)
            };
            env::blocking(&*env.workers, look).await
        };
        match seen {
            // Remove expired keys first, or the transaction's own entry would change them.
            Some((back, Ok((_, met_due)))) if attempts.must_repeat(met_due) => keys = back,
            Some((keys, Ok((seen, _)))) => {
                session.watch(keys.into_iter().map(|key| (db, key)).zip(seen));
                return Reply::Ok;
            }
            Some((_, Err(failure))) => return host.read_failed(&failed(failure)),
            None => return internal(),
        }
    }
}

/// The versions of keys as WATCH records them, and whether any of the keys has expired.
fn modified(
    reading: &Reading,
    db: Db,
    keys: &[Bytes],
) -> Result<(Vec<u64>, bool), keyspace::Failure> {
    let view = reading.database(db)?;
    let seen: Result<_, _> = keys.iter().map(|key| view.watch(key)).collect();
    Ok((seen?, view.met_due()))
}
