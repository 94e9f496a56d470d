//! The verdict on a cluster: what makes it degraded, in words.

use super::shards::ShardsStatus;
use super::status::{Health, Member, Role};

/// An archive is behind at this multiple of `--archive-max-lag`, as for the alert.
const ARCHIVE_LAGS_MAX: u64 = 3;

/// The default of `--archive-max-lag`, for members of release 0.3.0, which do not report it.
const ARCHIVE_MAX_LAG_MS: u64 = 10_000;

impl Health {
    /// The verdict on a cluster, and its summary.
    pub(crate) fn assess(
        quorum: bool,
        members: &[Member],
        shards: Option<&ShardsStatus>,
    ) -> (Health, String) {
        if !quorum {
            let (reached, all, needed) = count_voters(members);
            let mut summary = match reached < needed {
                true => format!(
                    "No quorum: this node reaches {reached} of {all} voters and needs {needed}. \
                     Writes and linearizable reads fail."
                ),
                false => format!(
                    "Election: {reached} of {all} voters are choosing a leader. Writes and \
                     linearizable reads wait."
                ),
            };
            // The count has covered those that are merely unreachable.
            let faults: Vec<_> = members
                .iter()
                .filter(|member| member.reachable || member.details.disk_hang.is_some())
                .filter_map(|member| member.fault.clone())
                .collect();
            if !faults.is_empty() {
                summary += &format!(" Also, {}.", faults.join("; "));
            }
            return (Health::NoQuorum, summary);
        }
        let mut problems = shards.map_or(Vec::new(), ShardsStatus::problems);
        problems.extend(members.iter().filter_map(|member| member.fault.clone()));
        problems.extend(members.iter().filter_map(Member::overload));
        problems.extend(archive_problems(members));
        problems.extend(members.iter().filter_map(Member::backup_problem));
        problems.extend(members.iter().find_map(Member::refill_problem));
        problems.extend(eviction_problem(members));
        match problems.is_empty() {
            true if let Some(count) = shards.map(|it| it.shards.len()) => (
                Health::Healthy,
                format!("Healthy: all members of {count} shards are up."),
            ),
            true => (Health::Healthy, "Healthy: all members are up.".to_owned()),
            false => (
                Health::Degraded,
                format!("Degraded: {}.", problems.join("; ")),
            ),
        }
    }
}

/// Whether the reachable voters are enough to elect a leader.
pub(crate) fn reaches_majority(members: &[Member]) -> bool {
    let (reached, _, needed) = count_voters(members);
    reached >= needed
}

/// The reachable voters, all voters, and a majority.
fn count_voters(members: &[Member]) -> (usize, usize, usize) {
    let voters = members.iter().filter(|member| member.role != Role::Learner);
    let all = voters.clone().count();
    (
        voters.filter(|voter| voter.reachable).count(),
        all,
        all / 2 + 1,
    )
}

/// The leader writes the archive, so its view counts. Any member must be able to take over.
fn archive_problems(members: &[Member]) -> Vec<String> {
    let archiving = members
        .iter()
        .filter_map(|member| Some((member, member.details.archive.as_ref()?)));
    let mut archiving = Vec::from_iter(archiving);
    archiving.sort_by_key(|(member, _)| member.role != Role::Leader);
    let Some((first, archive)) = archiving.first() else {
        return Vec::new();
    };
    let without = members.iter().filter(|member| {
        let details = &member.details;
        details.version.is_some() && details.archive.is_none()
    });
    let mut problems =
        Vec::from_iter(without.map(|member| format!("{} runs without --archive", member.name)));
    if first.role != Role::Leader && !problems.is_empty() {
        // The leader has no archive, and the followers' errors only say so.
        return problems;
    }
    let failing = archiving
        .iter()
        .find_map(|(member, archive)| Some((&member.name, archive.error.as_ref()?)));
    let max_lag_ms = (first.details.archive_max_lag_ms).unwrap_or(ARCHIVE_MAX_LAG_MS);
    if let Some((name, error)) = failing {
        problems.push(format!("the archive fails on {name}: {}", clause(error)));
    } else if archive.lag_ms > max_lag_ms.saturating_mul(ARCHIVE_LAGS_MAX) {
        let seconds = archive.lag_ms / 1000;
        problems.push(format!("the archive is {seconds} s behind"));
    }
    match archive.gaps {
        0 => {}
        1 => problems.push("the archive has 1 gap".to_owned()),
        count => problems.push(format!("the archive has {count} gaps")),
    }
    problems
}

/// The leader's view counts, unless its own settings leave eviction off.
fn eviction_problem(members: &[Member]) -> Option<String> {
    let statuses = members
        .iter()
        .filter_map(|member| Some((member.role, member.details.eviction.as_ref()?)));
    let (_, status) = statuses.min_by_key(|(role, _)| *role != Role::Leader)?;
    let reason = status.reason.as_ref().filter(|_| !status.is_in_force())?;
    Some(format!("no key is evicted: {reason}"))
}

fn clause(error: &str) -> &str {
    error.trim_end_matches(['.', ' '])
}

impl Member {
    fn backup_problem(&self) -> Option<String> {
        let error = clause(self.details.backup_error.as_ref()?);
        Some(format!("backups fail on {}: {error}", self.name))
    }

    fn overload(&self) -> Option<String> {
        let congested = self
            .details
            .queues
            .iter()
            .flatten()
            .filter(|(_, queue)| queue.congested);
        let (name, queue) = congested.max_by_key(|(_, queue)| queue.delay_ms)?;
        Some(format!(
            "{} is overloaded: its queue for {} has {} waiting, for up to {} ms",
            self.name,
            name.replace('_', " "),
            queue.waiting,
            queue.delay_ms
        ))
    }

    fn refill_problem(&self) -> Option<String> {
        self.details.index_refill.as_ref()?.problem()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::status::{ArchiveStatus, Details};

    /// `b` leads, and all archive without a problem.
    fn members() -> [Member; 3] {
        let archive = ArchiveStatus {
            timeline: None,
            index: 7,
            lag_ms: 3000,
            gaps: 0,
            last_base_ms: Some(1),
            failures: 2,
            error: None,
        };
        ["a", "b", "c"].map(|name| Member {
            name: name.to_owned(),
            id: String::new(),
            role: if name == "b" {
                Role::Leader
            } else {
                Role::Follower
            },
            reachable: true,
            client_addr: String::new(),
            raft_addr: String::new(),
            lag: None,
            lag_ms: None,
            fault: None,
            details: Details {
                version: Some("0.4.0".to_owned()),
                archive: Some(archive.clone()),
                archive_max_lag_ms: Some(1000),
                ..Details::default()
            },
        })
    }

    fn summary(quorum: bool, change: impl FnOnce(&mut [Member; 3])) -> String {
        let mut members = members();
        change(&mut members);
        Health::assess(quorum, &members, None).1
    }

    fn archive(member: &mut Member) -> &mut ArchiveStatus {
        member.details.archive.as_mut().unwrap()
    }

    #[test]
    fn a_reachable_majority_without_a_leader_is_an_election() {
        let one_down = summary(false, |[_, _, c]| c.reachable = false);
        assert!(one_down.starts_with("Election: 2 of 3"));
        let two_down = summary(false, |[_, b, c]| {
            (b.reachable, c.reachable) = (false, false)
        });
        assert!(two_down.starts_with("No quorum"));
    }

    #[test]
    fn each_problem_of_the_archive_or_the_backups_is_named_once() {
        let cases: [(fn(&mut [Member; 3]), &str); 9] = [
            (|_| {}, "Healthy: all members are up."),
            (
                |all| all.iter_mut().for_each(|it| it.details.archive = None),
                "Healthy: all members are up.",
            ),
            (
                |all| {
                    all.iter_mut()
                        .for_each(|it| archive(it).error = Some("No bucket.".into()))
                },
                "Degraded: the archive fails on b: No bucket.",
            ),
            (
                |[_, _, c]| archive(c).error = Some("no keys".into()),
                "Degraded: the archive fails on c: no keys.",
            ),
            (
                |[_, b, _]| archive(b).lag_ms = 4000,
                "Degraded: the archive is 4 s behind.",
            ),
            (
                |all| all.iter_mut().for_each(|it| archive(it).gaps = 2),
                "Degraded: the archive has 2 gaps.",
            ),
            (
                |[a, b, _]| (archive(a).error, b.details.archive) = (Some("no".into()), None),
                "Degraded: b runs without --archive.",
            ),
            (
                |[a, ..]| {
                    a.details = Details::default();
                    a.fault = Some("a is unreachable".into());
                },
                "Degraded: a is unreachable.",
            ),
            (
                |[a, ..]| a.details.backup_error = Some("disk full".into()),
                "Degraded: backups fail on a: disk full.",
            ),
        ];
        for (change, expected) in cases {
            assert_eq!(summary(true, change), expected);
        }
    }
}
