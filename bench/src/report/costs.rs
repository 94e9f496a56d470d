//! The CPU time of forms of commands, and their table.

use serde::{Deserialize, Serialize};

use super::table::{grouped, line, short, verdict};
use super::{Outcome, Report};

const HEADER: &str = "\
CPU time per call at each size n. Growth is from the first size to the last.

| row | form | n | kvd, µs | baseline, µs | ratio | growth, kvd / baseline | |
| --- | --- | --- | --- | --- | --- | --- | --- |";

/// A form grows faster if its growth is this many times the baseline's. Less may be noise.
const GROWTH_FACTOR: f64 = 2.0;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FormCost {
    pub name: String,
    /// The highest acceptable ratio.
    pub target: Option<f64>,
    /// The smallest size comes first.
    pub sizes: Vec<SizeCost>,
}

/// The cost of one call on kvd and on the baseline.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SizeCost {
    pub size: u64,
    pub ours_us: f64,
    pub theirs_us: f64,
    /// kvd's and the baseline's, if the rounds included a checkpoint.
    pub written_bytes: Option<[f64; 2]>,
}

impl SizeCost {
    fn ratio(&self) -> f64 {
        self.ours_us / self.theirs_us
    }
}

impl FormCost {
    pub(crate) fn highest_ratio(&self) -> f64 {
        self.sizes.iter().map(SizeCost::ratio).fold(0.0, f64::max)
    }

    /// kvd's growth and the baseline's; `None` with one size.
    fn growth(&self) -> Option<(f64, f64)> {
        let [first, .., last] = &self.sizes[..] else {
            return None;
        };
        Some((
            last.ours_us / first.ours_us,
            last.theirs_us / first.theirs_us,
        ))
    }

    /// Whether it outgrows the baseline, and is the slower of the two at some size.
    pub(crate) fn grows_faster(&self) -> bool {
        self.highest_ratio() > 1.0
            && self
                .growth()
                .is_some_and(|(ours, theirs)| ours > GROWTH_FACTOR * theirs.max(1.0))
    }

    fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        let ratio = self.highest_ratio();
        if ratio > 10.0 {
            remarks.push("**over 10x**".to_owned());
        } else if ratio > 5.0 {
            remarks.push("over 5x".to_owned());
        }
        if self.grows_faster() {
            remarks.push("**grows faster**".to_owned());
        }
        if let Some(target) = self.target {
            remarks.push(format!("target {target} {}", verdict(ratio <= target)));
        }
        if let Some([ours, theirs]) = self.sizes.last().and_then(|cost| cost.written_bytes) {
            remarks.push(format!(
                "writes {} / {} bytes",
                grouped(ours),
                grouped(theirs)
            ));
        }
        remarks
    }
}

/// The table of all forms; empty if there are none.
pub(super) fn table(report: &Report) -> String {
    let lines: String = report.outcomes.iter().map(lines).collect();
    if lines.is_empty() {
        return lines;
    }
    format!("{HEADER}\n{lines}")
}

pub(super) fn lines(outcome: &Outcome) -> String {
    let lines = outcome.costs.iter().map(|form| {
        let each = |cell: fn(&SizeCost) -> String| {
            form.sizes.iter().map(cell).collect::<Vec<_>>().join("; ")
        };
        let growth = form
            .growth()
            .map(|(ours, theirs)| format!("{ours:.1} / {theirs:.1}"));
        let cells = [
            format!("`{}`", form.name),
            each(|cost| grouped(cost.size as f64)),
            each(|cost| short(cost.ours_us)),
            each(|cost| short(cost.theirs_us)),
            each(|cost| short(cost.ratio())),
            growth.unwrap_or_default(),
            form.remarks().join(", "),
        ];
        line(outcome, &cells)
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_ratios_and_faster_growth_are_flagged() {
        let remarks = |times: [(f64, f64); 2]| {
            let sizes = times.map(|(ours_us, theirs_us)| SizeCost {
                size: 0,
                ours_us,
                theirs_us,
                written_bytes: None,
            });
            FormCost {
                name: String::new(),
                target: None,
                sizes: sizes.into(),
            }
            .remarks()
        };
        assert!(remarks([(4.0, 1.0), (40.0, 10.0)]).is_empty());
        assert_eq!(remarks([(6.0, 1.0), (40.0, 10.0)]), ["over 5x"]);
        assert_eq!(
            remarks([(2.0, 1.0), (20.0, 1.0)]),
            ["**over 10x**", "**grows faster**"]
        );
    }
}
