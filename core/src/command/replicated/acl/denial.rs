//! Why a request or a rule is refused, with Redis's text for each context.

use super::quoted;
use super::secrets::without_password;
use crate::level::Redis;
use crate::resp::Reply;

/// What a user lacks permission for. If all selectors deny a request, the greatest denial is
/// reported: that of the selector that came closest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial<'a> {
    Command(&'static str),
    /// A command that is allowed, and the option that makes it `@dangerous`.
    DangerousOption(&'static str, &'static str),
    /// With its position among the arguments.
    Key(usize, &'a [u8]),
    Channel(usize, &'a [u8]),
}

impl<'a> Denial<'a> {
    /// The reason and the object, as ACL LOG names them.
    pub fn parts(self) -> (&'static str, &'a [u8]) {
        match self {
            Denial::Command(name) | Denial::DangerousOption(name, _) => {
                ("command", name.as_bytes())
            }
            Denial::Key(_, key) => ("key", key),
            Denial::Channel(_, channel) => ("channel", channel),
        }
    }

    pub fn error(self, user: &[u8], redis: Redis) -> Reply {
        if redis >= Redis::V7_4 {
            return Reply::error(format!("NOPERM {}", self.summary(user)));
        }
        let action = match self {
            Denial::Command(name) | Denial::DangerousOption(name, _) => {
                format!("run the '{name}' command{}", self.qualifier())
            }
            _ => format!("access one of the {}s used as arguments", self.parts().0),
        };
        Reply::error(format!("NOPERM this user has no permissions to {action}"))
    }

    pub fn error_at_exec(self) -> Reply {
        let action = match self {
            Denial::Command(_) | Denial::DangerousOption(..) => "execute the command or subcommand",
            Denial::Key(..) => "touch the specified keys",
            Denial::Channel(..) => "access one of the channels used as arguments",
        };
        Reply::error(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: no permission \
             to {action}"
        ))
    }

    pub fn error_in_script(self, user: &[u8], redis: Redis) -> Reply {
        if redis >= Redis::V7_4 {
            return Reply::error(format!("ERR ACL failure in script: {}", self.summary(user)));
        }
        let action = match self {
            Denial::Command(_) | Denial::DangerousOption(..) => "run this command or subcommand",
            Denial::Key(..) => "access at least one of the keys mentioned in the command arguments",
            Denial::Channel(..) => "publish to the channel mentioned in the command",
        };
        Reply::error(format!("ERR The user executing the script can't {action}"))
    }

    /// Redis 7.4's text, which names no key or channel.
    fn summary(self, user: &[u8]) -> String {
        match self {
            Denial::Command(name) | Denial::DangerousOption(name, _) => format!(
                "User {} has no permissions to run the '{name}' command{}",
                quoted(user),
                self.qualifier()
            ),
            _ => format!("No permissions to access a {}", self.parts().0),
        }
    }

    /// What follows the command in a message if only an option is denied.
    fn qualifier(self) -> String {
        match self {
            Denial::DangerousOption(_, option) => format!(" with {option}, which is @dangerous"),
            _ => String::new(),
        }
    }

    /// The reply of ACL DRYRUN.
    pub(super) fn explanation(self, user: &[u8], redis: Redis) -> Reply {
        let (reason, object) = self.parts();
        let verb = if matches!(self, Denial::Command(_) | Denial::DangerousOption(..)) {
            "run"
        } else {
            "access"
        };
        let subject = match redis {
            Redis::V7_0 => b"This user".to_vec(),
            Redis::V7_4 => [b"User ", user].concat(),
        };
        let middle = format!(" has no permissions to {verb} the '");
        Reply::bulk(
            [
                &subject,
                middle.as_bytes(),
                object,
                b"' ",
                reason.as_bytes(),
                self.qualifier().as_bytes(),
            ]
            .concat(),
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownName,
    #[error("Allowing first-arg of a subcommand is not supported")]
    SubcommandArgument,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
         have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does \
         not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters"
    )]
    InvalidHash,
    #[error(
        "kvd cannot restrict a user to some databases. Restrict its keys instead, or grant all \
         databases with 'alldbs'"
    )]
    Databases,
}

impl RuleError {
    pub(super) fn reply(self, rule: &[u8]) -> Reply {
        let rule = quoted(&without_password(rule));
        Reply::error(format!(
            "ERR Error in ACL SETUSER modifier '{rule}': {self}"
        ))
    }
}
