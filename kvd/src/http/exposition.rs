//! Encodes values that were already measured in Prometheus's text format.

use std::fmt;
use std::ops::RangeInclusive;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::metrics::timing::Histogram;

/// The buckets that are exported: 8 µs to 16.8 s.
const BUCKETS: RangeInclusive<usize> = 3..=24;

type Labels = Vec<(&'static str, String)>;

/// The metrics of one scrape.
#[derive(Debug, Default)]
pub(super) struct Exposition(Vec<Family>);

/// The series of one metric. Numbers are counters if the name ends in `_total`, and else gauges.
#[derive(Debug)]
pub(super) struct Family {
    name: &'static str,
    help: &'static str,
    series: Vec<(Labels, Value)>,
}

#[derive(Debug)]
enum Value {
    Number(f64),
    Latencies(Box<Histogram>),
}

impl Exposition {
    pub(super) fn family(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        let series = Vec::new();
        self.0.push_mut(Family { name, help, series })
    }

    pub(super) fn into_text(self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("writing to memory succeeds");
        text
    }
}

impl Family {
    pub(super) fn number(&mut self, labels: &[(&'static str, &str)], number: impl Into<f64>) {
        self.add(labels, Value::Number(number.into()));
    }

    pub(super) fn latencies(&mut self, labels: &[(&'static str, &str)], histogram: Histogram) {
        self.add(labels, Value::Latencies(Box::new(histogram)));
    }

    fn add(&mut self, labels: &[(&'static str, &str)], value: Value) {
        let labels = labels.iter().map(|&(name, value)| (name, value.to_owned()));
        self.series.push((labels.collect(), value));
    }
}

impl Collector for Exposition {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in &self.0 {
            let (name, kind) = match (family.name.strip_suffix("_total"), family.series.first()) {
                (_, Some((_, Value::Latencies(_)))) => (family.name, MetricType::Histogram),
                (Some(name), _) => (name, MetricType::Counter),
                (None, _) => (family.name, MetricType::Gauge),
            };
            let mut encoder = encoder.encode_descriptor(name, family.help, None, kind)?;
            for (labels, value) in &family.series {
                match labels.is_empty() {
                    true => value.encode(kind, &mut encoder)?,
                    false => value.encode(kind, &mut encoder.encode_family(labels)?)?,
                }
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, kind: MetricType, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match (self, kind) {
            (Value::Latencies(histogram), _) => encode_histogram(histogram, encoder),
            (Value::Number(number), MetricType::Counter) => match whole(*number) {
                Some(whole) => encoder.encode_counter::<NoLabelSet, _, u64>(&whole, None),
                None => encoder.encode_counter::<NoLabelSet, _, u64>(number, None),
            },
            (Value::Number(number), _) => match whole(*number) {
                Some(whole) => encoder.encode_gauge(&whole),
                None => encoder.encode_gauge(number),
            },
        }
    }
}

/// Shell scripts expect `1`, not `1.0`.
fn whole(number: f64) -> Option<u64> {
    (number.fract() == 0.0 && (0.0..1e18).contains(&number)).then_some(number as u64)
}

fn encode_histogram(histogram: &Histogram, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
    let (counts, seconds) = (&histogram.buckets, |us: u64| us as f64 / 1e6);
    let mut buckets: Vec<_> = BUCKETS.map(|n| (seconds(1 << n), counts[n])).collect();
    buckets[0].1 = counts[..=*BUCKETS.start()].iter().sum();
    buckets.push((f64::INFINITY, counts[BUCKETS.end() + 1..].iter().sum()));
    let count = counts.iter().sum();
    encoder.encode_histogram::<NoLabelSet>(seconds(histogram.sum_us), count, &buckets, None)
}
