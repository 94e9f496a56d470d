//! An SVG bar chart of the main table's ratios.

use super::curves::escaped;
use super::{Outcome, Report};
use crate::rows::{self, Method, Row};

const WIDTH: f64 = 760.0;
const BARS_LEFT: f64 = 330.0;
const BARS_WIDTH: f64 = 400.0;
const LINE_HEIGHT: f64 = 20.0;

const BAR: &str = "#1b6ca8";

/// One panel per kind of ratio, each with its own linear scale.
pub(crate) fn svg(report: &Report) -> String {
    let mut panels: Vec<(String, Vec<(&Row, &Outcome)>)> = Vec::new();
    for row in rows::TABLE {
        let Some(outcome) = report.outcome(row.id) else {
            continue;
        };
        let title = match row.against {
            _ if row.goal.is_some_and(|goal| goal.less) => match row.method {
                Method::Ready => "Restart time in seconds (lower is better)",
                _ => "Latency relative to etcd, memory relative to Redis (lower is better)",
            }
            .to_owned(),
            "peer" => format!(
                "Throughput relative to {} with appendfsync always",
                report.peer
            ),
            baseline => format!("Throughput relative to {baseline}"),
        };
        match panels.iter_mut().find(|(known, _)| *known == title) {
            Some((_, bars)) => bars.push((row, outcome)),
            None => panels.push((title, vec![(row, outcome)])),
        }
    }
    let mut chart = Chart {
        body: String::new(),
        y: LINE_HEIGHT,
    };
    chart.title(&report.engine);
    for (title, bars) in &panels {
        chart.panel(title, bars);
    }
    let (body, height) = (chart.body, chart.y + LINE_HEIGHT);
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {WIDTH} {height}' \
         font-family='sans-serif' font-size='12'>\n\
         <rect width='{WIDTH}' height='{height}' fill='white'/>\n{body}</svg>\n"
    )
}

struct Chart {
    body: String,
    /// The middle of the current line.
    y: f64,
}

impl Chart {
    fn title(&mut self, engine: &str) {
        self.text(
            12.0,
            "font-size='15' font-weight='bold'",
            &format!("kvd on {engine}"),
        );
    }

    fn panel(&mut self, title: &str, bars: &[(&Row, &Outcome)]) {
        self.y += 1.75 * LINE_HEIGHT;
        self.text(12.0, "font-weight='bold'", title);
        let largest = bars
            .iter()
            .map(|(_, outcome)| outcome.figure())
            .fold(1.0, f64::max);
        // A power of two that gives four to eight grid lines.
        let step = (largest / 4.0).log2().floor().exp2();
        let steps = (largest / step).ceil();
        let length = |figure: f64| figure / (step * steps) * BARS_WIDTH;
        let ticks = (0..=steps as u32).map(|n| f64::from(n) * step);

        let (top, height) = (self.y + LINE_HEIGHT / 2.0, bars.len() as f64 * LINE_HEIGHT);
        for tick in ticks.clone() {
            let x = BARS_LEFT + length(tick);
            self.body += &format!("<path d='M{x:.1} {top}v{height}' stroke='#dddddd'/>\n");
        }
        for (row, outcome) in bars {
            self.y += LINE_HEIGHT;
            let figure = outcome.figure();
            self.text(12.0, "", row.what);
            self.text(
                BARS_LEFT - 8.0,
                "text-anchor='end'",
                &format!("{figure:.2}"),
            );
            self.rect(BARS_LEFT, length(figure), 12.0, BAR);
        }
        self.y += LINE_HEIGHT;
        for tick in ticks {
            self.text(
                BARS_LEFT + length(tick),
                "text-anchor='middle' fill='#555555'",
                &tick.to_string(),
            );
        }
    }

    fn rect(&mut self, x: f64, width: f64, height: f64, colour: &str) {
        let y = self.y - height / 2.0;
        self.body += &format!(
            "<rect x='{x:.1}' y='{y}' width='{width:.1}' height='{height}' fill='{colour}'/>\n"
        );
    }

    fn text(&mut self, x: f64, attributes: &str, text: &str) {
        let (y, text) = (self.y + 4.0, escaped(text));
        self.body += &format!("<text x='{x:.1}' y='{y}' {attributes}>{text}</text>\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::report;

    #[test]
    fn bars_show_the_ratios_of_the_main_rows() {
        let mut report = report(&[("set-p16", 0.5), ("get-p16", 1.0), ("rb-mset", 9.0)]);
        report.peer = "<peer>".to_owned();
        let chart = svg(&report);
        assert!(chart.contains(&format!("width='200.0' height='12' fill='{BAR}'")));
        assert!(chart.contains(&format!("width='400.0' height='12' fill='{BAR}'")));
        assert!(chart.contains("&lt;peer") && !chart.contains("MSET"));
    }
}
