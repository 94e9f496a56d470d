//! Proposes the reads and writes of a segment as one command batch.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::answers::Executed;
use super::segment::{ProposalRules, Segment};
use super::window::StepWindow;
use crate::raft::steps::StepMark;
use crate::server::connection::batch::BatchStep;
use crate::server::departed::Remainder;
use crate::server::host::internal;
use crate::server::proposed::{BatchError, Extent};
use crate::server::request::Request;
use crate::server::session::{Session, Watched};
use crate::server::writes::{Division, LoggedRequest, ProposalForm, Writer};

/// What one connection remembers between its proposals.
pub(super) struct StepProposer {
    writer: Arc<Writer>,
    window: StepWindow,
    /// See [`ProposalRules::marks_steps`].
    marks_steps: bool,
    has_left_out_step: bool,
    /// The client had closed when the current segment was chosen.
    is_closed: bool,
}

impl StepProposer {
    pub(super) fn new(writer: Arc<Writer>) -> Self {
        StepProposer {
            writer,
            window: StepWindow::new(),
            marks_steps: false,
            has_left_out_step: false,
            is_closed: false,
        }
    }

    pub(super) fn begin_batch(&mut self) {
        self.window.begin_batch();
    }

    /// The proposal that the first of `steps` begins, if it does. A batch without writes has no `rules`.
    pub(super) fn next_proposal(
        &mut self,
        rules: Option<&mut ProposalRules<'_>>,
        session: &Session,
        steps: &[BatchStep],
    ) -> Option<Segment> {
        // If apply has left it out, a read must execute outside the log, and a blocking pop must wait.
        if std::mem::take(&mut self.has_left_out_step)
            && (!steps[0].writes() || steps[0].attempt().is_some())
        {
            return None;
        }
        let rules = rules?;
        if session.entry.cancellation.is_closed() {
            rules.close();
        }
        self.marks_steps = rules.marks_steps;
        self.is_closed = rules.is_closed;
        rules.proposal(steps)
    }

    /// Proposes the first of the `len` steps that begin a `batch`, as many as are likely to fit into an
    /// entry.
    pub(super) async fn propose(
        &mut self,
        session: &mut Session,
        batch: &[BatchStep],
        len: usize,
        is_heavy: bool,
        waited: Duration,
    ) -> Result<Executed, BatchError> {
        let (steps, behind) = batch.split_at(len);
        let ready = logged(steps).count();
        let (proposed, was_cut) = self.window.next(ready);
        let (requests, division) = self.mark(steps, proposed);
        let form = ProposalForm {
            division,
            remainder: self.remainder(proposed < ready, behind),
            is_heavy: is_heavy || was_cut,
            waited,
        };
        // WATCH ends a batch, so at most one step has watched keys.
        let unwatched = Watched::new();
        let watched = logged(steps)
            .take(proposed)
            .find_map(BatchStep::watched)
            .unwrap_or(&unwatched);
        let proposal = self.writer.propose(session, &requests, watched, form);
        let (extent, mut replies, times) = proposal.await?;
        if extent == Extent::Whole {
            // No request may be proposed twice, whatever a host has answered.
            replies.resize_with(requests.len(), internal);
        }
        let executed = covered_steps(steps, replies.len());
        self.window
            .record(&extent, proposed, logged(&steps[..executed]).count());
        self.has_left_out_step = extent == Extent::BeforeLeftOutStep;
        Ok(Executed {
            steps: executed,
            replies,
            times,
            claim: None,
        })
    }

    /// The writes `behind` a segment, which itself may have been too long.
    fn remainder(&self, is_too_long: bool, behind: &[BatchStep]) -> Remainder {
        let mut requests = behind.iter().flat_map(BatchStep::requests);
        if is_too_long {
            Remainder::Writes
        } else if !requests.any(|request| request.spec.is_write()) {
            Remainder::Nothing
        } else if self.is_closed {
            Remainder::Writes
        } else {
            Remainder::WritesOfOpenClient
        }
    }

    /// The requests of the first `count` logged steps. Plain pipelines and lone transactions need no
    /// marks in the log.
    fn mark<'s>(
        &self,
        steps: &'s [BatchStep],
        count: usize,
    ) -> (SmallVec<LoggedRequest<'s>, 4>, Division) {
        let mut requests = SmallVec::<LoggedRequest<'s>, 4>::with_capacity(count);
        let mut needs_marks = false;
        let mut follows_message = false;
        let marked = steps.iter().filter_map(|step| {
            let marked = step
                .has_commands()
                .then(|| (step, self.first_mark(step, follows_message)));
            follows_message |= step.publishes();
            marked
        });
        for (step, mut mark) in marked.take(count) {
            let is_transaction = matches!(step, BatchStep::Transaction(_));
            needs_marks |= mark != StepMark::Begins || is_transaction && count > 1;
            for request in step.commands() {
                requests.push(LoggedRequest {
                    request,
                    mark,
                    is_watched: step.watched().is_some(),
                });
                // Only a marked script has a time limit of its own.
                needs_marks |= count > 1 && self.marks_steps && request.runs_script();
                needs_marks |= count > 1 && request.db != requests[0].request.db;
                mark = StepMark::Continues;
            }
        }
        assert!(
            self.marks_steps || !needs_marks,
            "the segment follows the rules"
        );
        let division = match count {
            _ if needs_marks => Division::BetweenSteps,
            1 => Division::Forbidden,
            _ => Division::BetweenCommands,
        };
        (requests, division)
    }

    fn first_mark(&self, step: &BatchStep, follows_message: bool) -> StepMark {
        let runs_script =
            |step: &BatchStep| self.marks_steps && step.commands().any(Request::runs_script);
        let mut after_own_message = step.parts().iter().skip_while(|part| !part.publishes());
        match step {
            BatchStep::Transaction(_) if after_own_message.any(runs_script) => {
                StepMark::BeginsReturningMessages
            }
            _ if follows_message && runs_script(step) => StepMark::BeginsAfterMessage,
            _ if step.attempt().is_some() => StepMark::BeginsAttempt,
            _ if step.writes() || runs_script(step) || !self.marks_steps => StepMark::Begins,
            // A point read costs no more than the write of its value.
            BatchStep::Command(request) if !request.is_costly_read() => StepMark::Begins,
            _ => StepMark::BeginsBoundedRead,
        }
    }
}

fn logged(steps: &[BatchStep]) -> impl Iterator<Item = &BatchStep> {
    steps.iter().filter(|step| step.has_commands())
}

/// The number of steps before the first whose commands have no replies.
fn covered_steps(steps: &[BatchStep], mut replies: usize) -> usize {
    for (position, step) in steps.iter().enumerate() {
        match replies.checked_sub(step.commands().count()) {
            Some(left) => replies = left,
            None => {
                assert_eq!(replies, 0, "apply cuts only between steps");
                return position;
            }
        }
    }
    steps.len()
}
