//! The seeded requests of a cache's client, and that client.

use anyhow::Result;

use crate::random::{Random, Zipf};
use crate::resp::{self, Client};
use crate::work::VALUE_BYTES;

/// The generator needs an exponent below 1.
const NEARLY_ONE: f64 = 0.9999;

/// In a drifting trace, a new key becomes the most popular one after so many requests.
const DRIFT_REQUESTS: u64 = 20;

/// The sizes of mixed values. Each key has one of them, with equal probability.
const MIXED_VALUE_BYTES: [u32; 8] = [20, 50, 100, 100, 200, 500, 2000, 10_000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Zipf 0.7.
    Flat,
    /// Zipf 1.0.
    Skewed,
    /// Zipf 1.0, where each key loses popularity to newer ones.
    Drifting,
    /// Zipf 1.0, with values of many sizes.
    MixedSizes,
}

impl Shape {
    pub(super) fn mean_value_bytes(self) -> u32 {
        match self {
            Shape::MixedSizes => {
                MIXED_VALUE_BYTES.iter().sum::<u32>() / MIXED_VALUE_BYTES.len() as u32
            }
            _ => VALUE_BYTES,
        }
    }
}

pub(super) struct Request {
    key: String,
    value_bytes: u32,
}

pub(super) struct Trace {
    shape: Shape,
    keys: u64,
    zipf: Zipf,
    random: Random,
    requests: u64,
}

impl Trace {
    pub(super) fn new(shape: Shape, keys: u64) -> Self {
        let exponent = match shape {
            Shape::Flat => 0.7,
            _ => NEARLY_ONE,
        };
        Trace {
            shape,
            keys,
            zipf: Zipf::with_exponent(keys, exponent),
            random: Random(1),
            requests: 0,
        }
    }

    pub(super) fn next_batch(&mut self, count: u64) -> Vec<Request> {
        (0..count).map(|_| self.next_request()).collect()
    }

    fn next_request(&mut self) -> Request {
        self.requests += 1;
        let rank = self.zipf.rank(&mut self.random);
        let number = match self.shape {
            Shape::Drifting => self.requests / DRIFT_REQUESTS + self.keys + 1 - rank,
            _ => rank,
        };
        let value_bytes = match self.shape {
            Shape::MixedSizes => {
                MIXED_VALUE_BYTES[Random(number).below(MIXED_VALUE_BYTES.len() as u64) as usize]
            }
            _ => VALUE_BYTES,
        };
        Request {
            key: resp::key(number),
            value_bytes,
        }
    }
}

/// Reads the keys in one pipeline, and sets the missing ones in another. Returns the number of hits.
pub(super) fn look_up(client: &mut Client, batch: &[Request]) -> Result<u64> {
    let reads = batch.iter().map(|request| format!("GET {}", request.key));
    let values = client.call_all(reads)?;
    let missed = batch.iter().zip(&values).filter(|(_, got)| got.is_none());
    let writes = missed.map(|(request, _)| {
        let value = "x".repeat(request.value_bytes as usize);
        format!("SET {} {value}", request.key)
    });
    Ok((batch.len() - client.call_all(writes)?.len()) as u64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn only_a_drifting_trace_leaves_its_first_keys() {
        let shares_keys = |shape| {
            let requests = Trace::new(shape, 100).next_batch(5000);
            let first: BTreeSet<_> = requests[..100].iter().map(|request| &request.key).collect();
            requests[4900..]
                .iter()
                .any(|request| first.contains(&request.key))
        };
        assert!(shares_keys(Shape::Skewed));
        assert!(!shares_keys(Shape::Drifting));
    }

    #[test]
    fn a_key_keeps_its_size() {
        let requests = Trace::new(Shape::MixedSizes, 100).next_batch(5000);
        let keys: BTreeSet<_> = requests.iter().map(|request| &request.key).collect();
        let sizes: BTreeSet<_> = requests.iter().map(|request| request.value_bytes).collect();
        let pairs = requests
            .iter()
            .map(|request| (&request.key, request.value_bytes));
        assert_eq!(pairs.collect::<BTreeSet<_>>().len(), keys.len());
        assert_eq!(sizes, BTreeSet::from(MIXED_VALUE_BYTES));
    }
}
