//! How the nodes of a `kvd dev` directory form shards.

use std::path::{Path, PathBuf};

use kvd::data_dir::DataDir;
use kvd::exit;

use crate::Failed;

/// Holds the number of shards and that of the nodes in each.
const FILE: &str = "layout";

#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    pub(super) shards: u16,
    /// In each shard.
    pub(super) nodes: u16,
}

impl Layout {
    /// The flags, completed with their defaults.
    pub(super) fn for_new_directory(shards: Option<u16>, nodes: Option<u16>) -> Self {
        Layout {
            shards: shards.unwrap_or(1),
            nodes: nodes.unwrap_or(3),
        }
    }

    /// The flags, completed from the directory. Shards can be added, but none left out or regrouped.
    pub(super) fn choose(
        parent: &Path,
        shards: Option<u16>,
        nodes: Option<u16>,
    ) -> Result<Self, Failed> {
        let before = Layout::read(parent);
        let default = before.filter(|it| it.shards > 1);
        let default = default.unwrap_or(Layout::for_new_directory(None, None));
        let layout = Layout {
            shards: shards.unwrap_or(default.shards),
            nodes: nodes.unwrap_or(default.nodes),
        };
        let Some(Layout { shards, nodes }) = before else {
            return Ok(layout);
        };
        let hint = if layout.shards < shards {
            let first = layout.shards * nodes;
            format!(
                "leave out --shards; or remove the last shards, and delete node{first} and the later ones"
            )
        } else if layout.shards > 1 && (layout.nodes < nodes || shards > 1 && layout.nodes > nodes)
        {
            format!("give --nodes {nodes}, or use another directory")
        } else {
            return Ok(layout);
        };
        let contents = match shards {
            1 => "a cluster".to_owned(),
            _ => format!("{shards} shards"),
        };
        let message = format!("{} holds {contents} of {nodes} nodes", parent.display());
        Err(Failed::new(exit::USAGE, message).with_hint(Some(&hint)))
    }

    /// Without the file, the nodes are one cluster.
    pub(super) fn read(parent: &Path) -> Option<Self> {
        let exists = |n: &u16| DataDir::exists(&node_directory(parent, *n));
        let nodes = (0..9).rfind(exists).map(|last| last + 1);
        Layout::recorded(parent).or(nodes.map(|nodes| Layout { shards: 1, nodes }))
    }

    /// The recorded layout, without the last shards if their directories have been deleted.
    fn recorded(parent: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(parent.join(FILE)).ok()?;
        let (shards, nodes) = text.trim().split_once(' ')?;
        let [shards, nodes] = [shards, nodes].map(|it| it.parse::<u8>().ok().map(u16::from));
        let (shards, nodes) = shards.zip(nodes)?;
        let last = (0..shards * nodes).rfind(|n| DataDir::exists(&node_directory(parent, *n)))?;
        let shards = last / nodes + 1;
        Some(Layout { shards, nodes })
    }

    /// Keeps what the directory holds before nodes start in it, since the start may fail.
    pub(super) fn record_start(self, parent: &Path) -> Result<(), Failed> {
        std::fs::create_dir_all(parent).map_err(|error| Failed::io(parent, &error))?;
        Layout::read(parent).unwrap_or(self).write(parent)
    }

    /// Once the nodes have joined. A member that has not been started is still a member.
    pub(super) fn record(self, parent: &Path) -> Result<(), Failed> {
        let nodes = Layout::read(parent)
            .map_or(0, |it| it.nodes)
            .max(self.nodes);
        Layout { nodes, ..self }.write(parent)
    }

    fn write(self, parent: &Path) -> Result<(), Failed> {
        let file = parent.join(FILE);
        let written = std::fs::write(&file, format!("{} {}\n", self.shards, self.nodes));
        written.map_err(|error| Failed::io(&file, &error))
    }

    pub(super) fn all_nodes(self) -> u16 {
        self.nodes * self.shards
    }
}

pub(super) fn node_directory(parent: &Path, number: u16) -> PathBuf {
    parent.join(format!("node{number}"))
}
