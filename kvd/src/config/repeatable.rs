//! The settings whose values add up, over all lines and sources, as Redis's directives do.

use std::ffi::OsString;
use std::time::Duration;

use super::setting::Attribute::{Additive, Defaults, Lenient, Live, Secret};
use super::syntax::{Form, Invalid, utf8};
use super::units::parse_size;
use super::{Setting, Values};
use crate::push::OutputLimit;

const SECTION: &str = "Repeatable Redis directives";

/// Redis's commands that the subcommands send. Their one use of CONFIG is always allowed.
const SENT_BY_TOOLS: &[(&str, &str)] = &[
    ("acl", "`kvd acl`"),
    ("auth", "every login"),
    ("cluster", "finding the members"),
    ("function", "`kvd shard align`"),
    ("info", "`kvd import`"),
    ("ping", "finding the members"),
    ("replconf", "`kvd export`"),
    ("restore", "the load of a backup or an archive"),
    ("role", "finding the members"),
    ("select", "the load of a backup or an archive"),
    ("shard", "`kvd shard`"),
    ("sync", "`kvd export`"),
    ("time", "`kvd import`"),
];

pub(super) fn rows() -> Vec<Setting> {
    vec![
        Setting {
            name: "client-output-buffer-limit".to_owned(),
            section: SECTION,
            help: "With the class pubsub, close a subscriber whose unread messages exceed HARD, or SOFT \
               for longer than SECONDS; 0 means no limit. Other classes have no effect",
            form: Form::Text("CLASS HARD SOFT SECONDS"),
            attributes: &[Additive, Lenient, Live, Defaults("pubsub 32mb 0 0")],
            get: show_output_limits,
            set: set_output_limits,
        },
        Setting {
            name: "rename-command".to_owned(),
            section: SECTION,
            help: "Offer a command to clients and scripts only under a new name, or not at all if that is \
               empty. Use the same on every member",
            form: Form::List("COMMAND NEW_NAME"),
            attributes: &[Additive, Secret],
            get: |values| Vec::from_iter(values.renames.hidden()).join(","),
            set: rename_commands,
        },
    ]
}

fn rename_commands(values: &mut Values, items: &[OsString]) -> Result<(), Invalid> {
    for item in items {
        let words: Vec<&str> = utf8(item)?.split_whitespace().collect();
        let (old, new) = match words[..] {
            [] => continue,
            // Without a shell, as in a Compose list, the quotes arrive too.
            [old] | [old, "\"\"" | "''"] => (old, ""),
            [old, new] => (old, new),
            _ => {
                return Err(Invalid::Other(
                    "takes a command and one new name".to_owned(),
                ));
            }
        };
        values.renames.rename(old, new).map_err(Invalid::Other)?;
    }
    Ok(())
}

/// Names the renamed commands that kvd's subcommands send, which are clients like any other.
pub(super) fn renames_warning(values: &Values) -> Option<String> {
    let lacks = |(command, _): &&(&str, &str)| values.renames.hidden().any(|it| it == *command);
    let parts = SENT_BY_TOOLS.iter().filter(lacks);
    let parts: Vec<_> = parts
        .map(|(command, tools)| format!("{command} for {tools}"))
        .collect();
    (!parts.is_empty()).then(|| {
        format!(
            "rename-command hides commands that kvd's subcommands need: {}; an ACL rule denies a \
             command to some users only",
            parts.join(", ")
        )
    })
}

fn show_output_limits(values: &Values) -> String {
    let (normal, pubsub) = (kvd_core::command::REPLY_BYTES_MAX, values.subscriber_limit);
    format!(
        "normal {normal} 0 0 slave 0 0 0 pubsub {} {} {}",
        pubsub.hard_bytes,
        pubsub.soft_bytes,
        pubsub.soft_time.as_secs()
    )
}

/// The errors are Redis's.
fn set_output_limits(values: &mut Values, items: &[OsString]) -> Result<(), Invalid> {
    let invalid = |what: &str| Invalid::Other(format!("{what} in buffer limit configuration."));
    let size = |text: &str| parse_size(text).and_then(|bytes| usize::try_from(bytes).ok());
    for item in items {
        let text = utf8(item)?.to_ascii_lowercase();
        let words: Vec<&str> = text.split_whitespace().collect();
        let (classes @ [_, ..], []) = words.as_chunks::<4>() else {
            return Err(invalid("Wrong number of arguments"));
        };
        for &[class, hard, soft, seconds] in classes {
            if !matches!(class, "normal" | "pubsub" | "replica" | "slave") {
                return Err(invalid("Invalid client class specified"));
            }
            let (Some(hard_bytes), Some(soft_bytes), Ok(seconds)) =
                (size(hard), size(soft), seconds.parse())
            else {
                return Err(invalid("Error in hard, soft or soft_seconds setting"));
            };
            if class == "pubsub" {
                values.subscriber_limit = OutputLimit {
                    hard_bytes,
                    soft_bytes,
                    soft_time: Duration::from_secs(seconds),
                };
            }
        }
    }
    Ok(())
}
