//! Runs redis-benchmark as the load generator for RESP servers.

use std::process::Command;

use anyhow::{Context as _, Result};

use crate::certificates::CA;
use crate::cleanup::{self, RUN_TIMEOUT};
use crate::sample::Load;
use crate::setup::Setup;
use crate::template;
use crate::work::{Route, Work};

/// Sends `count` requests of `test`, which is `-t NAME` or a command template. redis-benchmark
/// fails at the first error reply.
pub(super) fn run(port: u16, work: &Work, test: &str, count: u64, setup: &Setup) -> Result<Load> {
    let flags = format!(
        "-h 127.0.0.1 -p {port} --csv -n {count} -c {} -P {} -r {} -d {}",
        work.clients,
        work.pipeline,
        work.keys(setup.sizes.keys),
        work.value_bytes
    );
    let mut command = Command::new("redis-benchmark");
    command.args(flags.split(' ')).current_dir(&setup.dir);
    if work.route == Route::LeaderTls {
        command.args(["--tls", "--cacert", CA]);
    }
    command.args(template::arguments(test, work.value_bytes));
    let timeout = RUN_TIMEOUT.max(5 * setup.sizes.long.max(setup.sizes.short));
    let output = cleanup::run(&mut command, &setup.dir, timeout)?;
    let text = String::from_utf8_lossy(&output.stdout);
    parse(&text, count).with_context(|| format!("redis-benchmark printed: {text}"))
}

/// Parses a CSV header and one line of figures. Cells count from the end, since the first is the
/// command, whose commas are not escaped.
fn parse(csv: &str, count: u64) -> Option<Load> {
    let cells = |line: &str| -> Vec<String> {
        line.rsplit(',')
            .map(|cell| cell.trim().trim_matches('"').to_owned())
            .collect()
    };
    let mut lines = csv.lines().filter(|line| line.starts_with('"'));
    let (heading, figures) = (cells(lines.next()?), cells(lines.next()?));
    let figure = |name: &str| {
        let at = heading.iter().position(|cell| cell == name)?;
        figures.get(at)?.parse::<f64>().ok()
    };
    Some(Load {
        count,
        // It counts whole milliseconds, and reports an infinite rate for less than one.
        seconds: (count as f64 / figure("rps").filter(|rate| *rate > 0.0)?).max(0.001),
        p50_ms: figure("p50_latency_ms")?,
        p99_ms: figure("p99_latency_ms")?,
        max_ms: figure("max_latency_ms")?,
        ..Load::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CSV: &str = "\"test\",\"rps\",\"avg_latency_ms\",\"min_latency_ms\",\"p50_latency_ms\",\
                       \"p95_latency_ms\",\"p99_latency_ms\",\"max_latency_ms\"\n\
                       \"SET\",\"2000.00\",\"2.419\",\"0.280\",\"1.423\",\"6.391\",\"7.247\",\"10.711\"\n";

    #[test]
    fn csv_columns_are_parsed_by_header() {
        let load = parse(CSV, 1000).unwrap();
        assert_eq!((load.count, load.seconds, load.rate()), (1000, 0.5, 2000.0));
        assert_eq!(
            (load.p50_ms, load.p99_ms, load.max_ms),
            (1.423, 7.247, 10.711)
        );
    }

    #[test]
    fn a_command_may_contain_commas() {
        let json = CSV.replace("SET", r#"JSON.SET k $ {"a":1,"b":2}"#);
        assert_eq!(parse(&json, 1000).unwrap().rate(), 2000.0);
    }

    #[test]
    fn invalid_csv_is_rejected() {
        for text in ["", "Error from server: ERR", CSV.lines().next().unwrap()] {
            assert_eq!(parse(text, 1000), None);
        }
        assert_eq!(parse(&CSV.replace("2000.00", "0.00"), 1000), None);
    }
}
