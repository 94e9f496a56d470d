//! One command of a history, with its RESP2 reply.

use kvd::resp::Reply;

use crate::history::{self, Call, Op};

pub(super) type Command = Vec<String>;

/// Splits a command at its spaces.
pub(super) fn command(line: &str) -> Command {
    line.split(' ').map(str::to_owned).collect()
}

/// An EVAL or EVAL_RO of `source`, followed by the words of `args`.
pub(super) fn script(name: &str, source: &str, args: &str) -> Command {
    [vec![name.to_owned(), source.to_owned()], command(args)].concat()
}

#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) command: Command,
    pub(super) began: u64,
    /// `None` if the outcome is unknown.
    pub(super) ended: Option<(u64, Reply)>,
}

impl Exchange {
    pub(super) fn name(&self) -> &str {
        &self.command[0]
    }

    pub(super) fn reply(&self) -> Option<&Reply> {
        self.ended.as_ref().map(|(_, reply)| reply)
    }

    pub(super) fn ended_at(&self) -> Option<u64> {
        self.ended.as_ref().map(|(at, _)| *at)
    }

    /// The reply's strings and numbers, with nested arrays flattened and nulls left out.
    pub(super) fn words(&self) -> Vec<String> {
        fn flatten(reply: &Reply) -> Vec<String> {
            match reply {
                Reply::Array(items) => items.iter().flat_map(flatten).collect(),
                other => history::text(other).into_iter().collect(),
            }
        }
        self.reply().map(flatten).unwrap_or_default()
    }

    /// This exchange as an operation on a register, for the linearizability checker.
    pub(super) fn as_call(&self, op: Op, result: Option<String>) -> Call {
        Call {
            op,
            began: self.began,
            ended: self.ended_at().map(|at| (at, result)),
        }
    }

    pub(super) fn unexpected(&self) -> String {
        format!("unexpected reply: {self:?}")
    }
}

/// The words of the last reply to the command `line`.
pub(super) fn final_read(history: &[Exchange], line: &str) -> Result<Vec<String>, String> {
    let wanted = command(line);
    history
        .iter()
        .rfind(|exchange| exchange.command == wanted && exchange.ended.is_some())
        .map(Exchange::words)
        .ok_or_else(|| format!("{line} was never answered"))
}
