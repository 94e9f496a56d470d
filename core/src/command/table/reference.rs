//! Generates the command reference from the table.

use std::fmt::Write as _;

use crate::command::table::TABLE;
use crate::command::table::columns::FAMILIES;
use crate::command::table::spec::{Flags, Kind, Spec};

const INTRODUCTION: &str = "\
# Commands

This page is generated from the command table.
Redis commands have the semantics, replies and errors of Redis 7.4, with
[some differences](../develop/compatibility.md) and some later commands.

*Read* commands are linearizable on every node, unless the connection or the server selects local
reads. *Write* commands go through the Raft log and are on a majority's disks before the reply.
The others act on the connection, the node or the cluster.
";

/// The page `docs/reference/commands.md`.
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (family, _, title) in FAMILIES {
        write!(page, "\n## {title}\n").expect("writing to a string");
        let mut rows: Vec<&Spec> = TABLE
            .iter()
            .filter(|spec| spec.family() == *family)
            .flat_map(|spec| {
                let container = spec.subcommands;
                // A container that cannot be run by itself is only the heading of its rows.
                let runs = container.is_empty() || spec.accepts(1);
                runs.then_some(spec).into_iter().chain(container)
            })
            .collect();
        rows.sort_by_key(|spec| spec.name);
        for spec in rows {
            entry(spec, &mut page);
        }
    }
    page
}

fn entry(spec: &Spec, page: &mut String) {
    let name = spec.name.to_ascii_uppercase().replace('|', " ");
    let call = format!("{name} {}", spec.syntax);
    let kind = match spec.kind {
        Kind::Read(_) if spec.has(Flags::LOCAL) => "Read of this node's own state. ",
        Kind::Read(_) => "Read. ",
        Kind::Write(_) => "Write. ",
        Kind::Session(_) => "",
    };
    let origin = match spec.since.split_once(' ') {
        Some((_, version)) => format!("kvd {version}"),
        None if spec.has(Flags::FROM_VALKEY) => format!("Valkey {}", spec.since),
        None => format!("Redis {}", spec.since),
    };
    write!(
        page,
        "\n`{}`  \n{}.  \n{kind}{}. Since {origin}.\n",
        call.trim_end(),
        spec.summary,
        spec.complexity,
    )
    .expect("writing to a string");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_page_matches_the_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");
        if std::env::var_os("KVD_UPDATE_DOCS").is_some() {
            std::fs::write(path, reference()).expect("the page is writable");
        }
        let page = std::fs::read_to_string(path).expect("the page is there");
        assert!(
            page == reference(),
            "KVD_UPDATE_DOCS=1 rewrites docs/reference/commands.md"
        );
    }

    #[test]
    fn every_row_is_on_the_page() {
        let page = reference();
        for spec in TABLE.iter().flat_map(|spec| {
            let rows = std::slice::from_ref(spec);
            if spec.subcommands.is_empty() {
                rows
            } else {
                spec.subcommands
            }
        }) {
            let name = spec.name.to_ascii_uppercase().replace('|', " ");
            assert!(page.contains(&format!("\n`{name}")), "{name}");
        }
    }
}
