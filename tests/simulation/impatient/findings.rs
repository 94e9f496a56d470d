//! The results of all checks. A run goes on after a violation, so that it names every broken rule.

use crate::run::EXERCISED;
use crate::world::say;

/// docs/internals/testing.md states the rule of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    CommittedElement,
    Majority,
    JobKept,
    Timeout,
    KeyOrder,
    WorkerFirst,
    WriteOrder,
    WriteKept,
    WriteGivenUp,
}

const CHECKS: [(Check, &str); 9] = [
    (Check::CommittedElement, "committed-element"),
    (Check::Majority, "majority"),
    (Check::JobKept, "job-kept"),
    (Check::Timeout, "timeout"),
    (Check::KeyOrder, "key-order"),
    (Check::WorkerFirst, "worker-first"),
    (Check::WriteOrder, "write-order"),
    (Check::WriteKept, "write-kept"),
    (Check::WriteGivenUp, "write-given-up"),
];

/// One check of one case.
pub(super) struct Finding {
    pub(super) check: Check,
    pub(super) is_on_leader: bool,
    pub(super) violation: Option<String>,
}

#[derive(Default)]
pub(super) struct Findings(Vec<Finding>);

impl Findings {
    pub(super) fn extend(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            if let Some(violation) = &finding.violation {
                say!("{:?} is violated: {violation}", finding.check);
            }
            self.0.push(finding);
        }
    }

    /// How often each check was exercised, or a line for each that has failed.
    pub(super) fn report(&self) -> Result<String, String> {
        let mut counts = format!("done={}", self.0.len());
        let mut failures = Vec::new();
        for (check, name) in CHECKS {
            let all: Vec<&Finding> = self
                .0
                .iter()
                .filter(|finding| finding.check == check)
                .collect();
            counts += &format!(" {EXERCISED}{name}={}", all.len());
            let violations: Vec<&String> =
                all.iter().flat_map(|finding| &finding.violation).collect();
            if let Some(first) = violations.first() {
                failures.push(format!(
                    "{name}, in {} of {} cases: {first}",
                    violations.len(),
                    all.len()
                ));
            }
            for (is_on_leader, role) in [(true, "leader"), (false, "follower")] {
                if !all
                    .iter()
                    .any(|finding| finding.is_on_leader == is_on_leader)
                {
                    failures.push(format!("{name} was never exercised on a {role}"));
                }
            }
        }
        if failures.is_empty() {
            Ok(counts)
        } else {
            Err(failures.join("\n"))
        }
    }
}
