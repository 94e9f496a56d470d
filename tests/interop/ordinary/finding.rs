//! What a program can show to be wrong.

/// One fault in one run of a program.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) kind: FaultKind,
    pub(super) detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FaultKind {
    BrokenRun,
    Dropped,
    Repeated,
    RanAfterPause,
    MissingReply,
    ErrorReply,
    Disorder,
    UnlikeRedis,
    PipelineCommits,
    ClosedCommits,
    MoreCommitsThanRelease,
}

impl FaultKind {
    pub(super) fn found(self, detail: String) -> Finding {
        Finding { kind: self, detail }
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            FaultKind::BrokenRun => "the program hangs, or cannot be run to its end",
            FaultKind::Dropped => "a write or a job is lost without overload",
            FaultKind::Repeated => "a write or a delivery happens too often",
            FaultKind::RanAfterPause => "a command runs although its client left in the pause",
            FaultKind::MissingReply => "a client that still reads gets no reply",
            FaultKind::ErrorReply => "a command fails",
            FaultKind::Disorder => "writes or jobs lose their order",
            FaultKind::UnlikeRedis => "the result differs from Redis's",
            FaultKind::PipelineCommits => "a pipeline takes too many commits",
            FaultKind::ClosedCommits => "closed connections take too many commits",
            FaultKind::MoreCommitsThanRelease => "a release takes far fewer commits",
        }
    }
}
