//! The report as text: tables in Markdown.

use super::{Outcome, Report, costs, distant, engines, release};
use crate::methods::distant::Distant;
use crate::methods::eviction;
use crate::rows::{self, Goal, Method, Row};
use crate::sample::geometric_mean;

const RESULTS_HEADER: &str = "\
| row | work | against | kvd, /s | CPU, µs | baseline, /s | CPU, µs | result | range | target | |
| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |";

const DETAILS_HEADER: &str = "\
Latencies are in ms. CPU time and bytes written are per request, and include the background work \
until the system has settled. They and the resident memory are sums over all nodes.

| row | system | /s | p50 | p99 | max | CPU, µs | bytes | MiB | peak MiB | settled, s | checkpoints | \
commands/entry | entries/sync |
| --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |";

/// The targets for the main table's ratios against the peer: their geometric mean, and the lowest of
/// those that have a target.
const MEAN_GOAL: Goal = Goal {
    less: false,
    target: 0.9,
};
const LOWEST_GOAL: Goal = Goal {
    less: false,
    target: 0.6,
};

/// The whole report of a run of the `wanted` rows. A comparison with the last release comes last.
pub(crate) fn text(report: &Report, wanted: &[Row]) -> String {
    let alternating: Vec<&str> = wanted
        .iter()
        .filter(|row| row.method.alternates())
        .map(|row| row.id)
        .collect();
    let mut parts = vec![
        format!("{}, {} UTC\n", report.machine, report.date),
        format!("{}.\n", report.versions.join("; ")),
        format!("`{}`\n", report.command),
    ];
    if alternating.len() == wanted.len() {
        parts.push(report.outcomes.iter().map(notes).collect());
    } else {
        parts.extend(tables(report));
    }
    if !alternating.is_empty() {
        parts.push(release::text(&alternating, &report.outcomes));
    }
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

/// The tables of all rows, their notes and the summary. Some of these may be empty.
fn tables(report: &Report) -> Vec<String> {
    let each =
        |lines: fn(&Outcome) -> String| report.outcomes.iter().map(lines).collect::<String>();
    let mut parts = vec![format!("{RESULTS_HEADER}\n{}", each(result))];
    let details = each(details);
    if !details.is_empty() {
        parts.push(format!("{DETAILS_HEADER}\n{details}"));
    }
    parts.extend(distant::tables(report));
    parts.push(costs::table(report));
    parts.push(engines::table(&report.outcomes));
    parts.extend([each(notes), against_peer(report), summary(report)]);
    parts
}

/// All lines about one row. Only an engine's table has a header.
pub(crate) fn row_text(outcome: &Outcome) -> String {
    let engine = engines::table(std::slice::from_ref(outcome));
    result(outcome) + &details(outcome) + &costs::lines(outcome) + &engine + &notes(outcome)
}

pub(super) fn line(outcome: &Outcome, cells: &[String]) -> String {
    format!("| `{}` | {} |\n", outcome.id, cells.join(" | "))
}

fn result(outcome: &Outcome) -> String {
    let row = rows::all().find(|row| row.id == outcome.id);
    let (what, against) = row.map_or(("", ""), |row| (row.what, row.against));
    let shows_rates = row.is_some_and(|row| {
        !matches!(
            row.method,
            Method::Memory
                | Method::Resident(_)
                | Method::Budget(_)
                | Method::Eviction(eviction::Figure::Memory)
                | Method::Larger(_)
                | Method::Distant(Distant::Commits(..))
        )
    });
    let side = |side: usize| outcome.sides.get(side).filter(|_| shows_rates);
    let rate = |n| side(n).map_or_else(String::new, |(_, sample)| grouped(sample.rate));
    let cpu = |n| side(n).map_or_else(String::new, |(_, sample)| measured(sample.cpu_us, 1));
    let mut figures = outcome.figures.clone();
    figures.sort_by(f64::total_cmp);
    let range = match figures[..] {
        [low, .., high] => format!("{} to {}", short(low), short(high)),
        _ => String::new(),
    };
    let target = outcome
        .goal
        .map(|goal| format!("{} {}", if goal.less { '≤' } else { '≥' }, goal.target));
    let cells = [
        what.to_owned(),
        against.to_owned(),
        rate(0),
        cpu(0),
        rate(1),
        cpu(1),
        format!("**{}**", short(outcome.figure())),
        range,
        target.unwrap_or_default(),
        outcome.meets_target().map_or("", verdict).to_owned(),
    ];
    line(outcome, &cells)
}

pub(super) fn verdict(met: bool) -> &'static str {
    if met { "met" } else { "**missed**" }
}

/// Formats a figure; empty if it was not measured.
fn measured(figure: f64, decimals: usize) -> String {
    match figure > 0.0 {
        true => format!("{figure:.decimals$}"),
        false => String::new(),
    }
}

fn details(outcome: &Outcome) -> String {
    let lines = outcome.sides.iter().map(|(system, sample)| {
        let cells = [
            system.clone(),
            grouped(sample.rate),
            measured(sample.p50_ms, 2),
            measured(sample.p99_ms, 2),
            measured(sample.max_ms, 1),
            measured(sample.cpu_us, 1),
            measured(sample.written_bytes, 0),
            measured((sample.resident_bytes >> 20) as f64, 0),
            measured((sample.peak_resident_bytes >> 20) as f64, 0),
            measured(sample.settle_seconds, 1),
            sample
                .checkpoints
                .map_or_else(String::new, |rounds| rounds.to_string()),
            measured(sample.commands_per_entry.unwrap_or_default(), 1),
            measured(sample.entries_per_sync.unwrap_or_default(), 1),
        ];
        line(outcome, &cells)
    });
    lines.collect()
}

fn notes(outcome: &Outcome) -> String {
    let item = |note| format!("- `{}`: {note}\n", outcome.id);
    outcome.notes.iter().map(item).collect()
}

/// The geometric mean of the main table's ratios against the peer, and the lowest with a target.
fn against_peer(report: &Report) -> String {
    let rows = rows::TABLE.iter().filter(|row| row.against == "peer");
    let outcomes: Vec<_> = rows
        .clone()
        .filter_map(|row| report.outcome(row.id))
        .collect();
    if outcomes.is_empty() {
        return String::new();
    }
    let judged = |figure: f64, goal: Goal| {
        if outcomes.iter().all(|outcome| outcome.goal.is_none()) {
            return format!("**{}**", short(figure));
        }
        let verdict = verdict(goal.is_met_by(figure));
        format!("**{}** (target {}, {verdict})", short(figure), goal.target)
    };
    let mean = geometric_mean(outcomes.iter().map(|outcome| outcome.figure()));
    let mut text = format!(
        "Geometric mean of {} of the main table's {} rows against the peer: {}.\n",
        outcomes.len(),
        rows.count(),
        judged(mean, MEAN_GOAL)
    );
    let with_target = outcomes.iter().filter(|outcome| outcome.goal.is_some());
    if let Some(lowest) = with_target.min_by(|a, b| a.figure().total_cmp(&b.figure())) {
        let figure = judged(lowest.figure(), LOWEST_GOAL);
        text += &format!("The lowest with a target is `{}`: {figure}.\n", lowest.id);
    }
    text
}

/// How many targets are met, and how much of the main table is missing.
fn summary(report: &Report) -> String {
    let verdicts = report.outcomes.iter().filter_map(Outcome::meets_target);
    let met = verdicts.clone().filter(|met| *met).count();
    let measured = rows::TABLE.iter().filter_map(|row| report.outcome(row.id));
    format!(
        "{met} of {} targets are met. {} of the main table's {} rows were measured.\n",
        verdicts.count(),
        measured.count(),
        rows::TABLE.len()
    )
}

/// About three significant digits.
pub(super) fn short(figure: f64) -> String {
    match figure.abs() {
        100.0.. => format!("{figure:.0}"),
        10.0.. => format!("{figure:.1}"),
        1.0.. => format!("{figure:.2}"),
        _ => format!("{figure:.3}"),
    }
}

/// A whole number, in groups of three digits.
pub(crate) fn grouped(figure: f64) -> String {
    let digits = format!("{figure:.0}");
    let mut out = String::new();
    for (n, digit) in digits.chars().enumerate() {
        if n > 0 && (digits.len() - n).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::report;
    use crate::sample::Sample;

    #[test]
    fn a_row_is_judged_by_the_ratio_of_the_rates() {
        let side = |rate| {
            let sample = Sample {
                cpu_us: 450.0 / rate,
                ..Sample::of_rate(rate)
            };
            (String::new(), sample)
        };
        let outcome = Outcome::of_rates(
            &rows::TABLE[0],
            &[200.0, 50.0, 150.0],
            side(90.0),
            side(100.0),
        );
        assert_eq!(
            result(&outcome),
            "| `set-p16` | SET, P=16 | peer | 90 | 5.0 | 100 | 4.5 | **0.900** | 0.500 to 2.00 | \
             ≥ 1 | **missed** |\n"
        );
    }

    #[test]
    fn the_report_shows_misses_details_and_notes() {
        let mut report = report(&[("ready", 12.0), ("get-10x", 0.1), ("set-c1", 0.9)]);
        report.outcomes[0].notes.push("one thing".to_owned());
        report.outcomes[1]
            .sides
            .push(("kvd".to_owned(), Sample::of_rate(7.0)));
        let text = text(&report, rows::TABLE);
        for part in [
            "≤ 10 | **missed**",
            "| `get-10x` | kvd | 7 |",
            "- `ready`: one thing",
            "1 of 2 targets are met. 2 of the main",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn mean_covers_main_peer_rows_and_minimum_only_those_with_targets() {
        let main = [("set-p16", 64.0), ("script", 0.5), ("get-10x", 0.25)];
        let others = [("set3-c50", 0.1), ("set-c1", 0.1), ("memory", 0.1)];
        let text = against_peer(&report(&[main, others].concat()));
        for part in [
            "mean of 3 of",
            "**2.00** (target 0.9, met)",
            "`script`: **0.500** (target 0.6, **missed**)",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn numbers_are_rounded_and_grouped() {
        assert_eq!(
            [0.4567, 4.567, 45.67, 456.7].map(short),
            ["0.457", "4.57", "45.7", "457"]
        );
        assert_eq!(
            [7.0, 999.6, 1234567.0].map(grouped),
            ["7", "1,000", "1,234,567"]
        );
    }
}
