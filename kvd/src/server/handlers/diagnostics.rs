//! SLOWLOG and LATENCY.

use kvd_core::command::Spec;
use kvd_core::command::session::effect::{Latency, SlowLog};
use kvd_core::resp::Reply;

use crate::server::stats::Stats;

pub(super) fn slow_log(stats: &Stats, what: SlowLog) -> Reply {
    let slow_log = &stats.slow_log;
    match what {
        SlowLog::Get(count) => slow_log.get(count),
        SlowLog::Len => Reply::Int(slow_log.len() as i64),
        SlowLog::Reset => {
            slow_log.reset();
            Reply::Ok
        }
    }
}

pub(super) fn latency(stats: &Stats, what: Latency) -> Reply {
    let spikes = &stats.spikes;
    match what {
        Latency::Latest => spikes.latest(),
        Latency::History(event) => spikes.history(&event),
        Latency::Reset(events) => spikes.reset(&events),
        Latency::Histogram(names) => {
            let wanted = |spec: &Spec| {
                let container = spec.name.split('|').next();
                names.is_empty()
                    || names
                        .iter()
                        .any(|name| name == spec.name || Some(name.as_str()) == container)
            };
            let histograms = stats.metrics.histograms(wanted);
            let commands = histograms.into_iter().map(|(name, calls, bounds)| {
                let bounds = bounds
                    .into_iter()
                    .map(|(us, count)| (Reply::Int(us as i64), Reply::Int(count as i64)));
                let fields = Reply::fields([
                    ("calls", Reply::Int(calls as i64)),
                    ("histogram_usec", Reply::Map(bounds.collect())),
                ]);
                (Reply::bulk(name), fields)
            });
            Reply::Map(commands.collect())
        }
    }
}
