//! The importer's sessions on all shards, which begin, publish and end together.
//!
//! A session excludes moves on its shard, so the slots are fixed once all have begun. Each shard
//! publishes in an entry of its own, and none before all have loaded everything.

use std::time::Duration;

use kvd_core::keyspace::Limits;

use super::load::Destination;
use super::session::{Batch, Session, source_name};
use super::shards::{Owners, Targets, common_limits};
use super::target::{Status, Target};
use super::{Failed, Import, Result, Source};
use crate::client::Cause;
use crate::client::retry::{check_stop, retry};
use crate::shard::reservation::Reservation;

/// The position of a shard that has published, which shows what a killed importer has left.
pub(super) const PUBLISHED: &str = "published";

/// How long a shard may take to delete the keys that a finished move has left.
const CLEAN_UP_TIME: Duration = Duration::from_secs(5);

pub(super) struct Sessions {
    pub(super) all: Vec<Session>,
    owners: Owners,
    limits: Limits,
}

impl Sessions {
    /// Begins on every shard or on none. `statuses` are those of the targets.
    pub(super) fn begin(import: &Import, targets: Targets, statuses: &[Status]) -> Result<Self> {
        // A killed importer has published on some shards, and none has accepted a write since.
        let takes_over = statuses.iter().any(|status| status.position == PUBLISHED)
            && (statuses.iter()).all(|it| it.is_running() && it.source == source_name(import));
        let option = |(target, status)| match takes_over {
            true => Ok(Some("RESUME")),
            false => option_for(import, target, status),
        };
        let options = targets.all.iter().zip(statuses).map(option);
        let options: Vec<_> = options.collect::<Result<_>>()?;
        // Beginning between two moves of a rebalance would end it.
        let _reservation = Reservation::if_permitted(&targets.shards)?;
        let (limits, mut all) = (common_limits(targets.all.iter()), Vec::new());
        let begin_all = || {
            for ((target, status), option) in targets.all.into_iter().zip(statuses).zip(options) {
                begin(all.push_mut(Session::new(import, target, status)), option)?;
            }
            let owners = Owners::ask(all.iter_mut().map(|session| &mut session.target))?;
            owners.check_served().map(|()| owners)
        };
        match begin_all() {
            Ok(owners) => Ok(Sessions {
                all,
                owners,
                limits,
            }),
            Err(error) if targets.shards.is_empty() => Err(error),
            Err(error) => Err(fail(&mut all, error)),
        }
    }

    pub(super) fn stage(&mut self) -> Result<()> {
        self.all.iter_mut().try_for_each(Session::stage)
    }

    /// Makes the loaded keys visible, and ends the import.
    pub(super) fn publish(&mut self, definitions: &Batch) -> Result<()> {
        if let [only] = &mut self.all[..] {
            only.publish("", definitions)?;
            return only.finish();
        }
        // This also waits for the last keys. A new shard would lack the libraries.
        Owners::ask(self.all.iter_mut().map(|session| &mut session.target))?;
        check_stop()?;
        for session in &mut self.all {
            session.publish_loaded(PUBLISHED, definitions)?;
        }
        self.all.iter_mut().try_for_each(Session::finish)
    }

    /// Ends the import on every shard, and tells the user what is left.
    pub(super) fn fail(&mut self, error: Failed) -> Failed {
        fail(&mut self.all, error)
    }
}

/// The option of IMPORT BEGIN, unless the target refuses the import.
fn option_for(import: &Import, target: &Target, status: &Status) -> Result<Option<&'static str>> {
    let resumes =
        matches!(import.source, Source::Primary(_)) && status.source == source_name(import);
    let on_shard = target.shard.as_ref().map(|name| format!(" on {name}"));
    let on_shard = on_shard.unwrap_or_default();
    match status.is_running() {
        true if resumes => Ok(Some("RESUME")),
        true => {
            let message = format!(
                "an import of {} is in progress at {}{on_shard}",
                status.source, import.target
            );
            Err(Failed::refused(message).hint("if its process has died, run `kvd import --abort`"))
        }
        false if import.replace => Ok(Some("REPLACE")),
        false if status.is_vacant => Ok(None),
        false => {
            let message = format!("the cluster at {} has data{on_shard}", import.target);
            Err(Failed::refused(message).hint(
                "an import cannot add to existing data. --replace erases all keys and functions, including \
                 those of an earlier import. Import all shards of a Redis Cluster in one command: `kvd \
                 import a.rdb b.rdb c.rdb`, or the URL of any node",
            ))
        }
    }
}

fn begin(session: &mut Session, option: Option<&str>) -> Result<()> {
    retry(CLEAN_UP_TIME, || {
        session.begin(option).map_err(|mut failed| {
            // The target has been patient with any other cause.
            failed.is_transient = failed.cause == Cause::SlotsMoving;
            failed
        })
    })
}

fn fail(sessions: &mut [Session], error: Failed) -> Failed {
    if sessions.iter().all(|it| it.target.shard.is_none()) {
        return sessions[0].fail(error);
    }
    // A shard that is down must not keep the others from accepting writes.
    let ended = std::thread::scope(|scope| {
        let threads = Vec::from_iter(sessions.iter_mut().map(|it| scope.spawn(|| it.give_up())));
        Vec::from_iter(
            threads
                .into_iter()
                .map(|it| matches!(it.join(), Ok(Ok(())))),
        )
    });
    let names = |is_named: &dyn Fn(usize, &Session) -> bool| {
        let named = sessions
            .iter()
            .enumerate()
            .filter(|(n, it)| is_named(*n, it));
        Vec::from_iter(named.filter_map(|(_, it)| it.target.shard.as_deref())).join(", ")
    };
    let published = names(&|_, it| it.position == PUBLISHED);
    let unsure = names(&|_, it| it.position != PUBLISHED && it.may_have_published);
    let old = names(&|_, it| it.position != PUBLISHED && !it.may_have_published);
    let error = match (&*published, &*unsure, &*old) {
        ("", "", _) => error.hint("the keys of all shards are unchanged"),
        (_, "", "") => error.hint("all shards have the imported keys"),
        _ => {
            let groups = [("new", published), ("new or old", unsure), ("old", old)];
            let groups = groups.iter().filter(|(_, names)| !names.is_empty());
            let groups = groups.map(|(which, names)| format!("the {which} keys on {names}"));
            let groups = Vec::from_iter(groups).join(", and ");
            error.hint(format!(
                "the cluster has {groups}: repeat the command with --replace"
            ))
        }
    };
    match &*names(&|n, _| !ended[n]) {
        "" => error,
        open => error.hint(format!(
            "{open} may refuse writes until you run `kvd import --abort`"
        )),
    }
}

/// The hidden databases of each key's shard, after [`Sessions::stage`].
impl Destination for Sessions {
    fn shards(&self) -> usize {
        self.all.len()
    }

    fn shard_of(&self, key: &[u8]) -> usize {
        self.owners.of(key)
    }

    fn load(&mut self, shard: usize, keys: Batch) -> Result<()> {
        self.all[shard].load(0, keys)
    }

    fn limits(&self) -> Limits {
        self.limits
    }

    fn level(&self) -> u16 {
        self.all.iter().map(Session::level).fold(u16::MAX, u16::min)
    }

    fn now_ms(&self) -> u64 {
        self.all[0].now_ms()
    }
}
