//! With shards: holds the requests for a slot that is moving, and redirects those for another shard's.
//!
//! The check here uses the node's latest table and only saves work. Apply and every read check again,
//! and report `BatchError::Misplaced`, which brings a request back here.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use derive_new::new;
use kvd_core::command::slots::{combined, try_again};
use kvd_core::command::{Flags, Spec};
use kvd_core::keyspace::{SlotUse, Verdict};
use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep, timeout_at};

use super::batch::BatchStep;
use crate::routing::{Routing, Table, still_checking};
use crate::server::request::Request;
use crate::server::session::Session;

/// The longest pause before a misplaced request is tried again, in milliseconds.
const BACKOFF_MS_MAX: u64 = 20;

/// The time that some requests have spent on finding their slots served.
#[derive(Default)]
pub(super) struct Hold {
    /// `--hold` after the first wait.
    until: Option<Instant>,
    /// How often they were misplaced.
    retries: u64,
}

impl Hold {
    /// After a refusal that the table did not foresee, gives the table a moment to catch up.
    pub(super) async fn back_off(&mut self) {
        self.retries += 1;
        sleep(Duration::from_millis(self.retries.min(BACKOFF_MS_MAX))).await;
    }
}

type Need = (&'static Spec, Result<SlotUse, Reply>);

/// Decides where the requests of one client execute.
#[derive(Clone, Copy, new)]
pub(super) struct Placer<'a> {
    session: &'a Session,
    routing: &'a Routing,
}

impl Placer<'_> {
    /// Waits while a move or the check at a start holds any of the requests. Then returns the reply of
    /// each that is not to be executed here.
    async fn place(self, needs: &[Need], hold: &mut Hold) -> Vec<Option<Reply>> {
        let routing = self.routing;
        let mut table = routing.shared();
        let is_held = |table: &Table| {
            let is_held = |(spec, wanted): &Need| match table.is_checking() {
                true => self.judge(table, spec, wanted) == Ok(Verdict::Hold),
                false => wanted
                    .as_ref()
                    .is_ok_and(|it| table.state.ownership.verdict(*it) == Verdict::Hold),
            };
            table.fence.is_none() && needs.iter().any(is_held)
        };
        let mut is_late = false;
        if hold.retries > 0 || table.as_deref().is_some_and(is_held) {
            if hold.until.is_none() && !table.as_deref().is_some_and(Table::is_checking) {
                routing.counters.holds.fetch_add(1, Relaxed);
            }
            let until = *hold
                .until
                .get_or_insert(Instant::now() + self.session.settings().hold);
            let mut changes = routing.changes();
            drop(
                timeout_at(
                    until,
                    changes.wait_for(|now| !now.as_deref().is_some_and(is_held)),
                )
                .await,
            );
            (table, is_late) = (routing.shared(), Instant::now() >= until);
        }
        let gives_up = is_late && hold.retries > 0;
        let answer = |(spec, wanted): &Need| {
            let refusal = table
                .as_ref()
                .and_then(|table| match self.judge(table, spec, wanted) {
                    Ok(Verdict::Hold) if table.is_checking() => Some(still_checking()),
                    Ok(Verdict::Hold) => Some(try_again()),
                    placed => placed.err(),
                });
            refusal.or_else(|| (gives_up && *wanted != Ok(SlotUse::None)).then(try_again))
        };
        needs.iter().map(answer).collect()
    }

    /// `Err` is the reply of a request that this shard will not execute.
    fn judge(
        self,
        table: &Table,
        spec: &Spec,
        wanted: &Result<SlotUse, Reply>,
    ) -> Result<Verdict, Reply> {
        let wanted = wanted.clone()?;
        let verdict = table.state.ownership.verdict(wanted);
        if table.fence.is_some() || table.is_checking() {
            let is_allowed = match wanted {
                // READONLY asks for stale data, which lets an operator look into a restored copy.
                SlotUse::Read(_) => self.session.is_readonly() && verdict == Verdict::Serve,
                SlotUse::None if spec.is_write() => spec.has(Flags::ADMIN),
                SlotUse::None => self.session.is_readonly() || !spec.has(Flags::INTERPRETED),
                _ => false,
            };
            return match &table.fence {
                _ if is_allowed => Ok(verdict),
                Some(fence) => Err(fence.clone()),
                None => Ok(Verdict::Hold),
            };
        }
        match verdict {
            Verdict::Elsewhere(slot) => {
                Err(self
                    .routing
                    .redirect(&table.state, slot, self.session.entry.is_tls))
            }
            verdict => Ok(verdict),
        }
    }

    /// Returns the reply of each step that is not to be executed here, once no move holds any.
    pub(super) async fn place_steps(
        self,
        steps: &[BatchStep],
        hold: &mut Hold,
    ) -> Vec<Option<Reply>> {
        let has_shards = self.routing.shared().is_some();
        let mut needs: Vec<Need> = Vec::with_capacity(steps.len());
        for step in steps {
            let first = needs.len();
            needs.extend(
                step.requests()
                    .map(|request| (request.spec, request.slot_use())),
            );
            // A transaction is executed as a whole, so its requests must share a slot.
            let mut uses = needs[first..].iter().map(|(_, wanted)| wanted.clone());
            if has_shards
                && let Err(error) =
                    uses.try_fold(SlotUse::None, |all, wanted| combined(all, wanted?))
            {
                for (_, wanted) in &mut needs[first..] {
                    *wanted = Err(error.clone());
                }
            }
        }
        let mut replies = self.place(&needs, hold).await.into_iter();
        let first_refusal = |step: &BatchStep| {
            replies
                .by_ref()
                .take(step.requests().count())
                .fold(None, Option::or)
        };
        steps.iter().map(first_refusal).collect()
    }

    /// Checks a request that is being queued. Only EXEC waits for a move.
    pub(super) fn place_queued(self, request: &Request) -> Result<(), Reply> {
        match self.routing.shared() {
            Some(table) => self
                .judge(&table, request.spec, &request.slot_use())
                .map(drop),
            None => Ok(()),
        }
    }
}
