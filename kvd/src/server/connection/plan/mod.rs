//! Turns requests into the steps of a batch, without I/O.
//!
//! Commands that only give later requests their meaning, such as MULTI and SELECT, take effect here.
//! The session's database and transaction are therefore ahead of the batch, and each step carries
//! what it needs of them.

mod checks;
mod transaction;

use std::sync::Arc;

use kvd_core::command::{Action, Effect, Role, Spec};
use kvd_core::level::STEPS_LEVEL;
use kvd_core::resp::Reply;

use super::batch::{Batch, BatchStep, awaited_replicas};
use super::slots::Placer;
use crate::config::SizeLimit;
use crate::server::handlers::{parse_action, prepare};
use crate::server::request::{Args, Request};
use crate::server::session::{Session, Transaction};
use crate::server::shared::Shared;
use crate::server::stats::Took;

/// Builds a connection's next batch.
pub(super) struct Planner {
    shared: Arc<Shared>,
    batch: Batch,
}

impl Planner {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Planner {
            shared,
            batch: Batch::default(),
        }
    }

    pub(super) fn batch(&mut self) -> &mut Batch {
        &mut self.batch
    }

    /// Looks up and checks a request. A rejected one gets its error reply here.
    #[inline]
    pub(super) fn admit(&mut self, session: &mut Session, args: Args) -> Option<Request> {
        session.refresh_login();
        match checks::check(&self.shared, session, args) {
            Ok(request) => return Some(request),
            Err((Some(spec), cause)) => self.deny(session, spec, cause),
            Err((None, reply)) => self.reject(session, reply),
        }
        None
    }

    /// Refuses a request that has failed a check. For EXEC, that discards the transaction.
    pub(super) fn deny(&mut self, session: &mut Session, spec: &Spec, cause: Reply) {
        let reply = if spec.is(Role::Exec) {
            session.abort_exec(&cause)
        } else {
            cause
        };
        self.refuse(session, spec, reply);
    }

    /// Counts a refused request, and gives it `reply`.
    pub(super) fn refuse(&mut self, session: &mut Session, spec: &Spec, reply: Reply) {
        self.shared.stats.metrics.refused(spec);
        self.reject(session, reply);
    }

    /// Replies with an error, and makes an open transaction fail at EXEC.
    pub(super) fn reject(&mut self, session: &mut Session, reply: Reply) {
        if let Some(transaction) = session.transaction_mut() {
            transaction.fail();
        }
        session.reset_caching_flag(None);
        self.batch.push(BatchStep::Reply(reply));
    }

    /// Adds the step of an admitted request.
    #[inline]
    pub(super) fn add(&mut self, session: &mut Session, mut request: Request) {
        let spec = request.spec;
        let limit = self.batch_limit(session, &request);
        if request.bytes() > limit.bytes {
            let text = format!(
                "ERR request is longer than {} bytes ({})",
                limit.bytes, limit.setting
            );
            return self.reject(session, Reply::error(text));
        }
        if session.transaction().is_some()
            && let Err(reply) = Placer::new(session, &self.shared.routing).place_queued(&request)
        {
            return self.reject(session, reply);
        }
        let step = match session.transaction_mut() {
            Some(transaction) if Transaction::queues(spec) => {
                BatchStep::Reply(transaction.push(request, limit))
            }
            _ if spec.is_write() || spec.is_read() => {
                self.shared.stats.feed_monitors(session, &request);
                request.is_tracked = session.tracker.tracks_reads();
                match request.blocking() {
                    Some(pop)
                        if spec.is_write()
                            && !pop.is_once()
                            && self.shared.host.feature_level() >= STEPS_LEVEL =>
                    {
                        request.is_attempt = true;
                        BatchStep::Command(request)
                    }
                    Some(_) => BatchStep::Blocking(request),
                    None => BatchStep::Command(request),
                }
            }
            _ => self.session_step(session, request),
        };
        if !matches!(step, BatchStep::Command(_)) {
            session.report_state(spec.name);
        }
        // Such a step may look at the flag, so the executor resets it.
        if !step.runs_alone() {
            session.reset_caching_flag(Some(spec));
        }
        self.batch.push(step);
    }

    /// The limit on a request and on its transaction. Only a large one needs the cluster's.
    #[inline]
    fn batch_limit(&self, session: &Session, request: &Request) -> SizeLimit {
        let Shared {
            host, admission, ..
        } = &*self.shared;
        let limits = host.limits();
        let (_, queued_bytes) = session.transaction().map_or((0, 0), Transaction::size);
        if queued_bytes + request.bytes() <= limits.group_bytes_max {
            return SizeLimit::of_entry(limits.group_bytes_max);
        }
        session.settings().batch_limit(
            limits,
            admission.command_limit().at_level(host.feature_level()),
        )
    }

    /// Whether every commit has this many replicas besides the leader.
    fn commit_reaches(&self, replicas: u64) -> bool {
        let voters = || {
            let members = self.shared.host.status().members;
            members.iter().filter(|member| member.voter).count() as u64
        };
        replicas == 0 || replicas <= voters() / 2
    }

    /// The step of a command about the connection, the node or the cluster.
    fn session_step(&self, session: &mut Session, mut request: Request) -> BatchStep {
        let stats = &self.shared.stats;
        let action = if request.spec.has_constant_reply(request.args.len()) {
            Action::ConstantReply
        } else {
            parse_action(session, &request)
        };
        let reply = match action {
            Action::Effect(Effect::Reply(reply)) => reply,
            Action::Effect(Effect::Exec) => {
                match transaction::close(&self.shared, session, &request) {
                    Ok(transaction) => return BatchStep::Transaction(Box::new(transaction)),
                    Err(reply) => reply,
                }
            }
            action => match prepare(session, &action) {
                Some(reply) => reply,
                None => {
                    stats.feed_monitors(session, &request);
                    request.is_met_by_commit = awaited_replicas(&action)
                        .is_some_and(|replicas| self.commit_reaches(replicas));
                    return BatchStep::Local(request, Some(Box::new(action)));
                }
            },
        };
        stats.feed_monitors(session, &request);
        stats.count_one(session, &request, reply.is_error(), Took::default());
        BatchStep::Reply(reply)
    }
}
