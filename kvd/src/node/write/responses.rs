//! The outcomes of forwarded batches, as the leader's response carries them.
//!
//! A result with index 0 was not applied, or is not known to be. Its replies say why: an error for each
//! command, none if the batch must be sent alone, or else one of the marks below.

use kvd_core::level::{COMMAND_TIMES_LEVEL, MIXED_OUTCOMES_LEVEL};
use kvd_core::resp::Reply;

use super::job::Outcome;
use crate::node::core::AskError;
use crate::node::messages::{BatchResult, Request, Response};
use crate::raft::apply::entries::outcome::AppliedBatch;
use crate::raft::entry::Group;

const REFUSED_MARK: i64 = 0;
const UNKNOWN_MARK: i64 = 1;

/// The response for batches with these outcomes, and these numbers of commands.
///
/// A batch that has changed nothing is in no log. Its reply must therefore reach the follower whatever
/// has become of the other batches.
pub(super) fn response(outcomes: Vec<(Outcome, usize)>, level: u16) -> Response {
    let is_refused = |(outcome, _): &(Outcome, usize)| matches!(outcome, Outcome::Refused);
    if !outcomes.is_empty() && outcomes.iter().all(is_refused) {
        return Response::Refused;
    }
    let mut results = Vec::with_capacity(outcomes.len());
    for (outcome, commands) in outcomes {
        results.push(match outcome {
            Outcome::Done(batch) => {
                let mut result = BatchResult::untimed(batch.index, batch.outcome.encode());
                if level >= COMMAND_TIMES_LEVEL {
                    result.times = batch.times;
                }
                result
            }
            Outcome::Rejected(error) => BatchResult::untimed(0, vec![error; commands]),
            Outcome::SendAlone => BatchResult::untimed(0, Vec::new()),
            // The follower resolves all batches from its own log.
            _ if level < MIXED_OUTCOMES_LEVEL => return Response::Unknown,
            Outcome::Refused => BatchResult::untimed(0, vec![Reply::Int(REFUSED_MARK)]),
            Outcome::Unknown | Outcome::TimedOut => {
                BatchResult::untimed(0, vec![Reply::Int(UNKNOWN_MARK)])
            }
        });
    }
    Response::Done(results)
}

/// The outcomes of the batches of a request.
pub(super) fn outcomes(request: &Request, answer: Result<Response, AskError>) -> Vec<Outcome> {
    let Request::Forward { groups, .. } = request else {
        unreachable!("no other request has batches");
    };
    let all = |outcome: fn() -> Outcome| groups.iter().map(|_| outcome()).collect();
    match answer {
        Ok(Response::Done(results)) if results.len() == groups.len() => {
            groups.iter().zip(results).map(outcome).collect()
        }
        Ok(Response::Refused) | Err(AskError::NotSent) => all(|| Outcome::Refused),
        _ => all(|| Outcome::Unknown),
    }
}

fn outcome((group, mut result): (&Group, BatchResult)) -> Outcome {
    if result.index != 0 {
        let batch = AppliedBatch::decode(result.index, result.replies, result.times, group);
        return Outcome::Done(batch);
    }
    match result.replies.pop() {
        None => Outcome::SendAlone,
        Some(Reply::Int(REFUSED_MARK)) => Outcome::Refused,
        Some(Reply::Int(_)) => Outcome::Unknown,
        Some(error) => Outcome::Rejected(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::command_times::CommandTimes;
    use crate::raft::fixtures::group;

    fn done() -> Outcome {
        let replies = vec![Reply::Int(0)];
        let batch = group(&["DEL", "absent"]);
        Outcome::Done(AppliedBatch::decode(
            7,
            replies,
            CommandTimes::default(),
            &batch,
        ))
    }

    fn received(sent: Vec<Outcome>, level: u16) -> Vec<Outcome> {
        let request = Request::Forward {
            term: 1,
            groups: vec![group(&["DEL", "absent"]); sent.len()],
            may_wait: false,
        };
        let sent = sent.into_iter().map(|outcome| (outcome, 1)).collect();
        let decoded = Response::decode(response(sent, level).encode());
        outcomes(&request, Ok(decoded.unwrap()))
    }

    #[test]
    fn each_batch_keeps_its_outcome_beside_a_refused_or_unknown_one() {
        let sent = vec![
            Outcome::Refused,
            done(),
            Outcome::TimedOut,
            Outcome::SendAlone,
            Outcome::Rejected(Reply::error("ERR no")),
        ];
        assert!(matches!(
            received(sent, MIXED_OUTCOMES_LEVEL)[..],
            [
                Outcome::Refused,
                Outcome::Done(AppliedBatch { index: 7, .. }),
                Outcome::Unknown,
                Outcome::SendAlone,
                Outcome::Rejected(_),
            ]
        ));
    }

    #[test]
    fn an_earlier_level_gets_no_marks() {
        let level = MIXED_OUTCOMES_LEVEL - 1;
        let mixed = received(vec![Outcome::Refused, done()], level);
        assert!(matches!(mixed[..], [Outcome::Unknown, Outcome::Unknown]));
        let refused = received(vec![Outcome::Refused, Outcome::Refused], level);
        assert!(matches!(refused[..], [Outcome::Refused, Outcome::Refused]));
    }
}
