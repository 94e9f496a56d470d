//! The results of a run, as saved to JSON.

pub(crate) mod costs;
pub(crate) mod curves;
mod distant;
pub(crate) mod engines;
pub(crate) mod ratios;
pub(crate) mod release;
pub(crate) mod table;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::rows::{self, Goal, Row};
use crate::sample::{Sample, median};

/// A run, or several that were merged.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The machine.
    pub machine: String,
    /// The engine of the rows that name none.
    #[serde(default)]
    pub engine: String,
    /// The peer's name and version.
    #[serde(default)]
    pub peer: String,
    /// The programs' versions.
    pub versions: Vec<String>,
    /// The time of the run, as `YYYY-MM-DD HH:MM` in UTC.
    pub date: String,
    /// The command line.
    pub command: String,
    /// The rows' results.
    pub outcomes: Vec<Outcome>,
    /// Throughput against latency.
    pub curves: Vec<Curve>,
}

/// A row's result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The row.
    pub id: String,
    /// Its target.
    pub goal: Option<Goal>,
    /// The figure of each round.
    pub figures: Vec<f64>,
    /// The result, if it is not the median of the rounds.
    #[serde(default)]
    pub overall: Option<f64>,
    /// The ratio of CPU time in each pair of turns, in the rows that alternate between two builds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cpu_ratios: Vec<f64>,
    /// Each side's name and measurements.
    pub sides: Vec<(String, Sample)>,
    /// Each system's figure, in the rows with distant members.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, f64>,
    /// The CPU time of each form, in the rows that measure single commands.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub costs: Vec<costs::FormCost>,
    /// The engine's figures, in the rows that compare engines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<engines::EngineFigures>,
    /// Further findings, as text.
    pub notes: Vec<String>,
    /// The time of the measurement, formatted as [`Report::date`].
    pub date: String,
}

/// One system's throughput and latency at increasing client counts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Curve {
    /// Its name.
    pub name: String,
    /// Clients, commands a second, p50 and p99 in milliseconds.
    pub points: Vec<(u32, f64, f64, f64)>,
}

impl Outcome {
    pub(crate) fn new(row: &Row, figures: Vec<f64>, sides: Vec<(String, Sample)>) -> Self {
        Outcome {
            id: row.id.to_owned(),
            goal: row.goal,
            figures,
            overall: None,
            cpu_ratios: Vec::new(),
            sides,
            columns: BTreeMap::new(),
            costs: Vec::new(),
            engine: None,
            notes: Vec::new(),
            date: String::new(),
        }
    }

    /// The ratio of the two sides' rates, and that of each of kvd's rounds.
    pub(crate) fn of_rates(
        row: &Row,
        rates: &[f64],
        ours: (String, Sample),
        theirs: (String, Sample),
    ) -> Self {
        let figures = rates.iter().map(|rate| rate / theirs.1.rate).collect();
        Outcome {
            overall: Some(ours.1.rate / theirs.1.rate),
            ..Outcome::new(row, figures, vec![ours, theirs])
        }
    }

    fn figure(&self) -> f64 {
        self.overall.unwrap_or_else(|| median(&self.figures))
    }

    /// `None` if it has no target.
    fn meets_target(&self) -> Option<bool> {
        Some(self.goal?.is_met_by(self.figure()))
    }

    #[must_use]
    pub(crate) fn with_note(mut self, note: String) -> Self {
        self.notes.push(note);
        self
    }
}

impl Report {
    fn outcome(&self, id: &str) -> Option<&Outcome> {
        self.outcomes.iter().find(|outcome| outcome.id == id)
    }

    /// Adds the results of an earlier run that this one lacks.
    pub(crate) fn merge(&mut self, earlier: Report) {
        let kept: Vec<_> = earlier
            .outcomes
            .into_iter()
            .filter(|outcome| self.outcome(&outcome.id).is_none())
            .collect();
        self.outcomes.extend(kept);
        let place = |outcome: &Outcome| rows::all().position(|row| row.id == outcome.id);
        self.outcomes.sort_by_key(place);
        if self.peer.is_empty() {
            self.peer = earlier.peer;
        }
        if self.curves.is_empty() {
            self.curves = earlier.curves;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn report(ids: &[(&str, f64)]) -> Report {
        let outcome = |(id, figure): &(&str, f64)| {
            let row = rows::all().find(|row| row.id == *id).unwrap();
            Outcome::new(row, vec![*figure], Vec::new())
        };
        Report {
            outcomes: ids.iter().map(outcome).collect(),
            ..Report::default()
        }
    }

    #[test]
    fn merge_keeps_the_newest_results_in_table_order() {
        let mut newer = report(&[("ready", 2.0), ("set-c50", 2.0)]);
        newer.merge(report(&[("set-c50", 1.0), ("set-c1", 1.0)]));
        let merged: Vec<_> = newer
            .outcomes
            .iter()
            .map(|outcome| (outcome.id.as_str(), outcome.figures[0]))
            .collect();
        assert_eq!(merged, [("ready", 2.0), ("set-c1", 1.0), ("set-c50", 2.0)]);
    }
}
