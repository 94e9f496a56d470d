//! The table that compares engines, with a column for each.

use serde::{Deserialize, Serialize};

use super::Outcome;
use super::table::{grouped, short};

/// One engine's column.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EngineFigures {
    pub name: String,
    pub nodes: u8,
    pub under_load: UnderLoad,
    pub restart_seconds: f64,
    /// `None` if the engine does not report its size.
    pub idle_files_bytes: Option<u64>,
    pub cached_get_cpu_us: f64,
    /// Pipelined GETs per second, over all keys.
    pub get_rate: f64,
}

/// What is measured until the pipelined SETs end. Sizes are those of the largest node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct UnderLoad {
    /// Successful pipelined SETs per second.
    pub set_rate: f64,
    pub cached_get_p99_ms: f64,
    pub random_get_p99_ms: f64,
    pub set_p99_ms: f64,
    pub error_replies: u64,
    pub lost_connections: u64,
    pub hang_lines: usize,
    pub term_changes: u64,
    pub peak_resident_bytes: u64,
    /// `None` if the engine does not report its size.
    pub files_bytes: Option<u64>,
}

/// The table of the outcomes that measure an engine; empty if there are none.
pub(super) fn table(outcomes: &[Outcome]) -> String {
    let columns: Vec<_> = outcomes
        .iter()
        .filter_map(|outcome| outcome.engine.as_ref())
        .map(EngineFigures::cells)
        .collect();
    let Some(first) = columns.first() else {
        return String::new();
    };
    let mut text = String::new();
    for (line, (label, _)) in first.iter().enumerate() {
        let cells: Vec<&str> = columns.iter().map(|cells| cells[line].1.as_str()).collect();
        text += &format!("| {label} | {} |\n", cells.join(" | "));
    }
    text
}

impl EngineFigures {
    /// The label and the cell of each line, beginning with the header and its rule.
    #[rustfmt::skip]
    fn cells(&self) -> Vec<(&'static str, String)> {
        let load = &self.under_load;
        let title = match self.nodes {
            1 => self.name.clone(),
            nodes => format!("{}, {nodes} nodes", self.name),
        };
        vec![
            ("engine", title),
            ("---", "---".to_owned()),
            ("SETs a second, P=16", grouped(load.set_rate)),
            ("light client's p99: GET of a cached key, ms", short(load.cached_get_p99_ms)),
            ("light client's p99: GET of a random key, ms", short(load.random_get_p99_ms)),
            ("light client's p99: SET, ms", short(load.set_p99_ms)),
            ("error replies", grouped(load.error_replies as f64)),
            ("lost connections", grouped(load.lost_connections as f64)),
            ("log lines saying that the disk hangs", load.hang_lines.to_string()),
            ("changes of term", load.term_changes.to_string()),
            ("peak resident MiB", mib(load.peak_resident_bytes)),
            ("engine's files after the load, MiB", load.files_bytes.map(mib).unwrap_or_default()),
            ("first reply after `kill -9`, s", short(self.restart_seconds)),
            ("engine's files once idle, MiB", self.idle_files_bytes.map(mib).unwrap_or_default()),
            ("CPU µs per GET of a cached key", short(self.cached_get_cpu_us)),
            ("GETs a second over all keys, P=16", grouped(self.get_rate)),
        ]
    }
}

impl UnderLoad {
    /// The highest of the light client's three p99s.
    pub(crate) fn worst_p99_ms(&self) -> f64 {
        self.cached_get_p99_ms
            .max(self.random_get_p99_ms)
            .max(self.set_p99_ms)
    }
}

fn mib(bytes: u64) -> String {
    grouped((bytes >> 20) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::report;

    #[test]
    fn each_measured_engine_has_a_column() {
        let mut report = report(&[("ready", 1.0), ("engine-redb", 1.0), ("engine3", 1.0)]);
        assert_eq!(table(&report.outcomes), "");
        let figures = |name: &str, nodes, idle_files_bytes| EngineFigures {
            name: name.to_owned(),
            nodes,
            idle_files_bytes,
            ..EngineFigures::default()
        };
        report.outcomes[1].engine = Some(figures("redb", 1, Some(1 << 30)));
        report.outcomes[2].engine = Some(figures("memory", 3, None));
        let text = table(&report.outcomes);
        for part in [
            "| engine | redb | memory, 3 nodes |\n| --- | --- | --- |\n",
            "| error replies | 0 | 0 |\n",
            "| engine's files once idle, MiB | 1,024 |  |\n",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
