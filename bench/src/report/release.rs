//! The comparison with the last release: each row's ratios, their means, and the verdict.

use super::Outcome;
use super::table::{grouped, line};
use crate::rows::Row;
use crate::sample::{Sample, geometric_mean};

/// A mean that is worse by more than this is a loss.
const LOSS_PERCENT_MAX: f64 = 3.0;

/// How many rows a loss names.
const WORST_ROWS_MAX: usize = 3;

const HEADER: &str = "\
| row | new, /s | old, /s | ratio | new CPU, µs | old CPU, µs | ratio |
| --- | --- | --- | --- | --- | --- | --- |";

/// What is compared. Every ratio is the new build's figure over the old one's.
#[derive(Clone, Copy)]
enum Measure {
    Rate,
    CpuTime,
}

/// A row's result, from each build's name and its turns in order.
pub(crate) fn outcome(
    row: &Row,
    new: (String, Vec<Sample>),
    old: (String, Vec<Sample>),
) -> Outcome {
    assert_eq!(new.1.len(), old.1.len(), "the builds take equal turns");
    let pairs = new.1.iter().zip(&old.1);
    let rate_ratios: Vec<f64> = pairs
        .clone()
        .map(|(new, old)| new.rate / old.rate)
        .collect();
    let cpu_ratios = pairs.map(|(new, old)| new.cpu_us / old.cpu_us).collect();
    let sides = [new, old].map(|(name, turns)| {
        let sample = Sample {
            rate: geometric_mean(turns.iter().map(|turn| turn.rate)),
            cpu_us: geometric_mean(turns.iter().map(|turn| turn.cpu_us)),
            ..Sample::default()
        };
        (name, sample)
    });
    Outcome {
        overall: Some(geometric_mean(rate_ratios.iter().copied())),
        cpu_ratios,
        ..Outcome::new(row, rate_ratios, sides.into())
    }
}

/// The table, the means and, in the last line, the verdict. There is no verdict unless each of the
/// `wanted` rows has an outcome.
pub(super) fn text(wanted: &[&str], outcomes: &[Outcome]) -> String {
    let outcomes: Vec<&Outcome> = outcomes
        .iter()
        .filter(|outcome| wanted.contains(&outcome.id.as_str()))
        .collect();
    let lines: String = outcomes.iter().copied().map(row_line).collect();
    let missing: Vec<&str> = wanted
        .iter()
        .copied()
        .filter(|id| outcomes.iter().all(|outcome| outcome.id != *id))
        .collect();
    let conclusion = if missing.is_empty() {
        means(&outcomes) + &verdict(&outcomes)
    } else {
        format!("INCOMPLETE: {} could not be measured.", missing.join(", "))
    };
    format!("{HEADER}\n{lines}\n{conclusion}\n")
}

fn row_line(outcome: &Outcome) -> String {
    let new = &outcome.sides[0].1;
    let old = &outcome.sides[1].1;
    let cells = [
        grouped(new.rate),
        grouped(old.rate),
        format!("{:.3}", Measure::Rate.ratio(outcome)),
        format!("{:.2}", new.cpu_us),
        format!("{:.2}", old.cpu_us),
        format!("{:.3}", Measure::CpuTime.ratio(outcome)),
    ];
    line(outcome, &cells)
}

fn means(outcomes: &[&Outcome]) -> String {
    let mut text = String::new();
    let mut is_noisy = false;
    for measure in Measure::ALL {
        let margin = measure.margin_percent(outcomes);
        is_noisy |= margin > LOSS_PERCENT_MAX;
        text += &format!(
            "Geometric mean of the {}, new over old: {:.3} ± {margin:.1}%.\n",
            measure.name(),
            measure.mean(outcomes)
        );
    }
    if is_noisy {
        text += &format!(
            "The passes vary too much to resolve {LOSS_PERCENT_MAX}%. \
             Use a quieter machine or more --rounds.\n"
        );
    }
    text
}

fn verdict(outcomes: &[&Outcome]) -> String {
    let losses: Vec<String> = Measure::ALL
        .into_iter()
        .filter_map(|measure| measure.loss(outcomes))
        .collect();
    if losses.is_empty() {
        format!("No loss of over {LOSS_PERCENT_MAX}% in the mean.")
    } else {
        format!(
            "LOSS of over {LOSS_PERCENT_MAX}% in the mean: {}.",
            losses.join("; ")
        )
    }
}

impl Measure {
    const ALL: [Measure; 2] = [Measure::Rate, Measure::CpuTime];

    fn name(self) -> &'static str {
        match self {
            Measure::Rate => "rate",
            Measure::CpuTime => "CPU time per command",
        }
    }

    /// The ratio in each pair of neighbouring turns.
    fn pair_ratios(self, outcome: &Outcome) -> &[f64] {
        match self {
            Measure::Rate => &outcome.figures,
            Measure::CpuTime => &outcome.cpu_ratios,
        }
    }

    fn ratio(self, outcome: &Outcome) -> f64 {
        geometric_mean(self.pair_ratios(outcome).iter().copied())
    }

    fn mean(self, outcomes: &[&Outcome]) -> f64 {
        geometric_mean(outcomes.iter().map(|outcome| self.ratio(outcome)))
    }

    /// Two standard errors of the mean, from the scatter of the pairs within each row.
    fn margin_percent(self, outcomes: &[&Outcome]) -> f64 {
        let mut variance = 0.0;
        for outcome in outcomes {
            let ratios = self.pair_ratios(outcome);
            let mean = self.ratio(outcome);
            let squares: f64 = ratios.iter().map(|ratio| (ratio / mean).ln().powi(2)).sum();
            let pairs = ratios.len() as f64;
            variance += squares / (pairs - 1.0) / pairs;
        }
        200.0 * variance.sqrt() / outcomes.len() as f64
    }

    /// By how much this ratio is worse than 1; negative for a gain.
    fn loss_percent(self, ratio: f64) -> f64 {
        match self {
            Measure::Rate => 100.0 * (1.0 - ratio),
            Measure::CpuTime => 100.0 * (ratio - 1.0),
        }
    }

    /// Describes the mean and its worst rows, if it is a loss.
    fn loss(self, outcomes: &[&Outcome]) -> Option<String> {
        let mean = self.mean(outcomes);
        if self.loss_percent(mean) <= LOSS_PERCENT_MAX {
            return None;
        }
        let row_loss = |outcome: &Outcome| self.loss_percent(self.ratio(outcome));
        let change = |ratio: f64| format!("{:+.1}%", 100.0 * (ratio - 1.0));
        let mut worse = outcomes.to_vec();
        worse.retain(|outcome| row_loss(outcome) > LOSS_PERCENT_MAX);
        worse.sort_by(|a, b| row_loss(b).total_cmp(&row_loss(a)));
        let worst: Vec<String> = worse
            .iter()
            .take(WORST_ROWS_MAX)
            .map(|outcome| format!("{} {}", outcome.id, change(self.ratio(outcome))))
            .collect();
        Some(format!(
            "{} {} (worst: {})",
            self.name(),
            change(mean),
            worst.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows;

    const NO_LOSS: &str = "No loss of over 3% in the mean.";

    /// A row with these ratios of rate and CPU time in its pairs of turns.
    fn measured(id: &'static str, pairs: &[(f64, f64)]) -> Outcome {
        let turn = |&(rate, cpu): &(f64, f64)| Sample {
            cpu_us: 10.0 * cpu,
            ..Sample::of_rate(1000.0 * rate)
        };
        let new = pairs.iter().map(turn).collect();
        let old = vec![turn(&(1.0, 1.0)); pairs.len()];
        let mut row = rows::TABLE[0];
        row.id = id;
        outcome(&row, (String::new(), new), (String::new(), old))
    }

    /// The last line for rows with these ratios, which are named from `a` on.
    fn last_line(ratios: &[(f64, f64)]) -> String {
        let ids = &["a", "b", "c", "d", "e"][..ratios.len()];
        let outcomes: Vec<Outcome> = ids
            .iter()
            .zip(ratios)
            .map(|(id, ratios)| measured(id, &[*ratios; 2]))
            .collect();
        text(ids, &outcomes).lines().last().unwrap().to_owned()
    }

    #[test]
    fn a_row_shows_both_builds_and_the_ratios() {
        assert_eq!(
            row_line(&measured("a", &[(1.0, 1.0), (4.0, 0.25)])),
            "| `a` | 2,000 | 1,000 | 2.000 | 5.00 | 10.00 | 0.500 |\n"
        );
    }

    #[test]
    fn small_losses_gains_and_rows_that_cancel_are_no_loss() {
        assert_eq!(last_line(&[(0.971, 1.029)]), NO_LOSS);
        assert_eq!(last_line(&[(1.5, 0.5)]), NO_LOSS);
        assert_eq!(last_line(&[(0.5, 2.0), (2.0, 0.5)]), NO_LOSS);
    }

    #[test]
    fn either_measure_alone_can_be_a_loss() {
        assert_eq!(
            last_line(&[(0.969, 1.0)]),
            "LOSS of over 3% in the mean: rate -3.1% (worst: a -3.1%)."
        );
        assert_eq!(
            last_line(&[(1.0, 1.031)]),
            "LOSS of over 3% in the mean: CPU time per command +3.1% (worst: a +3.1%)."
        );
    }

    #[test]
    fn a_loss_names_its_three_worst_rows() {
        assert_eq!(
            last_line(&[(0.9, 1.0), (0.7, 1.0), (1.1, 1.5), (0.8, 1.0), (0.95, 1.0)]),
            "LOSS of over 3% in the mean: rate -12.0% (worst: b -30.0%, d -20.0%, a -10.0%); \
             CPU time per command +8.4% (worst: c +50.0%)."
        );
    }

    #[test]
    fn a_missing_row_leaves_no_verdict() {
        let text = text(&["a", "b"], &[measured("a", &[(1.0, 1.0); 2])]);
        assert!(text.ends_with("INCOMPLETE: b could not be measured.\n"));
        assert!(!text.contains("mean"), "{text}");
    }

    #[test]
    fn scatter_within_rows_widens_the_margin() {
        let steady = [
            measured("a", &[(2.0, 1.0); 2]),
            measured("b", &[(0.5, 1.0); 2]),
        ];
        let text = means(&steady.each_ref());
        assert!(text.contains("rate, new over old: 1.000 ± 0.0%"), "{text}");
        assert!(!text.contains("vary"), "{text}");

        let scattered = measured("a", &[(1.1, 1.0), (1.0 / 1.1, 1.0)]);
        let text = means(&[&scattered; 4]);
        assert!(text.contains("rate, new over old: 1.000 ± 9.5%"), "{text}");
        assert!(text.contains("vary too much"), "{text}");
    }
}
