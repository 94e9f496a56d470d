//! The notice that an existing `kvd dev` directory gives another cluster than a new one would.

use std::collections::BTreeSet;
use std::path::Path;

use kvd::data_dir::DataDir;

use super::layout::{Layout, node_directory};
use crate::output::shell_word;

/// The engine of a new node that has no `--backend`.
const DEFAULT_BACKEND: &str = "redb";

/// A line for each flag that the directory overrides, and one that says how to get a new cluster.
/// It is empty if no flag is overridden.
///
/// `requested` is the layout that a new directory would get, and `chosen` the one that will start.
/// Call this before the nodes start, since they change the directory.
pub(super) fn notice(
    parent: &Path,
    requested: Layout,
    chosen: Layout,
    backend: Option<&str>,
) -> Vec<String> {
    let Some(existing) = Layout::read(parent) else {
        return Vec::new();
    };
    let directory = shell_word(parent);
    let mut lines = Vec::new();
    // `Layout::choose` replaces only the flags that were left out.
    for (flag, default, used) in [
        ("--shards", requested.shards, chosen.shards),
        ("--nodes", requested.nodes, chosen.nodes),
    ] {
        if used != default {
            lines.push(format!(
                "the existing directory {directory} overrides the default {flag} {default} with {used}"
            ));
        }
    }
    if chosen.nodes < existing.nodes {
        lines.push(format!(
            "the existing directory {directory} overrides --nodes {started}: its cluster keeps \
             {members} members and needs a majority of them, but only {started} will run; \
             --nodes {members} starts all",
            started = chosen.nodes,
            members = existing.nodes,
        ));
    }
    // A node refuses a `--backend` that did not write its data.
    if backend.is_none() {
        let engines: BTreeSet<String> = (0..chosen.all_nodes())
            .filter_map(|number| DataDir::backend_of(&node_directory(parent, number)))
            .filter(|engine| engine != DEFAULT_BACKEND)
            .collect();
        for engine in engines {
            lines.push(format!(
                "the existing directory {directory} overrides the default --backend \
                 {DEFAULT_BACKEND} with {engine}"
            ));
        }
    }
    if !lines.is_empty() {
        lines.push(format!(
            "for a new cluster, stop this one and run `kvd dev` with another directory, or delete \
             {directory} and its data"
        ));
    }
    lines
}
