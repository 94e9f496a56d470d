//! The tables of the rows with distant members, which have a column for each system.

use super::table::{grouped, line, short};
use super::{Outcome, Report};
use crate::methods::distant::COLUMNS;
use crate::rows::{self, Row};

/// All three tables. One without results is empty.
pub(super) fn tables(report: &Report) -> [String; 3] {
    [
        table(report, rows::ZONES, "three zones, per second", grouped),
        table(report, rows::READS, "three zones, median in ms", short),
        table(report, rows::COMMITS, "median, in commits", short),
    ]
}

fn table(report: &Report, rows: &[Row], title: &str, format: fn(f64) -> String) -> String {
    let measured: Vec<(&Row, &Outcome)> = rows
        .iter()
        .filter_map(|row| Some((row, report.outcome(row.id)?)))
        .collect();
    if measured.is_empty() {
        return String::new();
    }
    let mut columns = COLUMNS.to_vec();
    columns.retain(|column| {
        measured
            .iter()
            .any(|(_, outcome)| outcome.columns.contains_key(*column))
    });
    let rule = "| --- ".repeat(columns.len() + 2);
    let mut text = format!("| row | {title} | {} |\n{rule}|\n", columns.join(" | "));
    for (row, outcome) in measured {
        let mut cells = vec![row.what.to_owned()];
        for column in &columns {
            let figure = outcome.columns.get(*column).copied();
            cells.push(figure.map(format).unwrap_or_default());
        }
        text += &line(outcome, &cells);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::report;

    #[test]
    fn only_measured_systems_have_a_column() {
        let mut report = report(&[("lone-set", 1.1), ("mix", 59.0)]);
        report.outcomes[0].columns = [("kvd".into(), 1.1), ("etcd".into(), 1.2)].into();
        report.outcomes[1].columns = [("kvd".into(), 59.0)].into();
        let commits = "| row | median, in commits | kvd | etcd |\n\
                       | --- | --- | --- | --- |\n\
                       | `lone-set` | a lone SET | 1.10 | 1.20 |\n\
                       | `mix` | a random mix on one connection | 59.0 |  |\n";
        assert_eq!(tables(&report), ["", "", commits]);
    }
}
