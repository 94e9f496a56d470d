//! How the nodes of a `kvd dev` directory form shards.

use std::io::ErrorKind;
use std::path::Path;

use kvd::data_dir::DataDir;
use kvd::exit;

use crate::Failed;

/// Holds the number of nodes in each shard. A directory without shards does not have it.
const FILE: &str = "nodes-per-shard";

const DEFAULT_NODES: u16 = 3;

#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    pub(super) shards: u16,
    /// In each shard.
    pub(super) nodes: u16,
}

impl Layout {
    /// The flags, completed from the directory. Shards can be added, but none left out or regrouped.
    pub(super) fn choose(
        parent: &Path,
        shards: Option<u16>,
        nodes: Option<u16>,
    ) -> Result<Self, Failed> {
        let exists = |n: &u16| DataDir::exists(&parent.join(format!("node{n}")));
        let existing = (0..u16::from(u8::MAX))
            .rfind(exists)
            .map_or(0, |last| last + 1);
        let recorded = recorded_nodes(parent)?.filter(|_| existing > 0);
        let least_shards = recorded.map_or(1, |nodes| existing.div_ceil(nodes));
        let layout = Layout {
            shards: shards.unwrap_or(least_shards),
            nodes: nodes.or(recorded).unwrap_or(DEFAULT_NODES),
        };
        let (contents, flags) = match recorded {
            Some(nodes)
                if least_shards > 1 && (layout.nodes != nodes || layout.shards < least_shards) =>
            {
                (
                    format!("{least_shards} shards of {nodes} nodes"),
                    "leave out --shards and --nodes".to_owned(),
                )
            }
            _ if least_shards == 1 && layout.shards > 1 && layout.nodes < existing => (
                format!("a cluster of {existing} nodes"),
                format!("give --nodes {existing}"),
            ),
            _ => return Ok(layout),
        };
        let message = format!("{} holds {contents}", parent.display());
        let hint = format!("{flags}, or use another directory");
        Err(Failed::new(exit::USAGE, message).with_hint(Some(&hint)))
    }

    pub(super) fn record(self, parent: &Path) -> Result<(), Failed> {
        let file = parent.join(FILE);
        let recorded = match self.shards {
            1 if !file.exists() => Ok(()),
            1 => std::fs::remove_file(&file),
            _ => std::fs::create_dir_all(parent)
                .and_then(|()| std::fs::write(&file, format!("{}\n", self.nodes))),
        };
        recorded.map_err(|error| Failed::io(&file, &error))
    }

    pub(super) fn all_nodes(self) -> u16 {
        self.nodes * self.shards
    }
}

fn recorded_nodes(parent: &Path) -> Result<Option<u16>, Failed> {
    let file = parent.join(FILE);
    match std::fs::read_to_string(&file) {
        Ok(text) => Ok((text.trim().parse().ok()).filter(|nodes| (1..=9).contains(nodes))),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(Failed::io(&file, &error)),
    }
}
