//! The notice that an existing `kvd dev` directory gives another cluster than a new one would.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use kvd::config::BACKEND as DEFAULT_BACKEND;
use kvd::data_dir::DataDir;

use super::layout::{Layout, node_directory};
use crate::Failed;
use crate::output::shell_word;

/// Holds the `--raft-port` with which the cluster has last formed.
const RAFT_PORT_FILE: &str = "raft-port";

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

pub(super) fn record_raft_port(parent: &Path, raft_port: u16) -> Result<(), Failed> {
    let file = parent.join(RAFT_PORT_FILE);
    fs::write(&file, format!("{raft_port}\n")).map_err(|error| Failed::io(&file, &error))
}

/// Explains a failed start, if the members look for each other on other ports.
pub(super) fn raft_port_notice(parent: &Path, raft_port: u16) -> Option<String> {
    let text = fs::read_to_string(parent.join(RAFT_PORT_FILE)).ok()?;
    let recorded: u16 = text.trim().parse().ok()?;
    let has_peers = Layout::read(parent)?.nodes > 1;
    (has_peers && recorded != raft_port).then(|| {
        format!(
            "the existing directory {} overrides --raft-port {raft_port}: its members look for \
             each other on their old ports; give --raft-port {recorded}",
            shell_word(parent)
        )
    })
}
