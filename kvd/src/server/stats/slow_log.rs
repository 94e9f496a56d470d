//! The slow log and the latency spike history.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::replicated::acl::redacted;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;

/// Arguments of a request that are kept; the last one says how many more there were.
const ARGS_MAX: usize = 32;

/// Bytes of an argument that are kept.
const ARG_BYTES_MAX: usize = 128;

/// Spikes of one event that are kept.
const SPIKES_MAX: usize = 160;

struct Slow {
    id: u64,
    at_s: u64,
    took: Duration,
    args: Vec<Bytes>,
    addr: String,
    name: String,
}

/// The latest slow commands.
#[derive(Default)]
pub(crate) struct SlowLog(Mutex<Slows>);

#[derive(Default)]
struct Slows {
    next: u64,
    entries: VecDeque<Slow>,
}

impl SlowLog {
    /// Records a command, and drops the oldest entries beyond `len_max`.
    pub(crate) fn note(
        &self,
        len_max: usize,
        at_s: u64,
        took: Duration,
        args: &[&[u8]],
        addr: &str,
        name: &str,
    ) {
        let args = abridged(&redacted(args));
        let mut slows = self.0.locked();
        let id = slows.next;
        slows.next += 1;
        slows.entries.push_front(Slow {
            id,
            at_s,
            took,
            args,
            addr: addr.to_owned(),
            name: name.to_owned(),
        });
        slows.entries.truncate(len_max);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.locked().entries.len()
    }

    pub(crate) fn reset(&self) {
        self.0.locked().entries.clear();
    }

    /// The latest first.
    pub(crate) fn get(&self, count: Option<usize>) -> Reply {
        let slows = self.0.locked();
        let entries = slows.entries.iter().take(count.unwrap_or(usize::MAX));
        let entries = entries.map(|slow| {
            Reply::Array(vec![
                Reply::Int(slow.id as i64),
                Reply::Int(slow.at_s as i64),
                Reply::Int(slow.took.as_micros() as i64),
                Reply::Array(slow.args.iter().cloned().map(Reply::Bulk).collect()),
                Reply::bulk(slow.addr.clone()),
                Reply::bulk(slow.name.clone()),
            ])
        });
        Reply::Array(entries.collect())
    }
}

/// Truncates a request as Redis does. The copies do not keep the input buffer alive.
fn abridged(args: &[&[u8]]) -> Vec<Bytes> {
    let kept = if args.len() > ARGS_MAX {
        ARGS_MAX - 1
    } else {
        args.len()
    };
    let mut short: Vec<Bytes> = args[..kept]
        .iter()
        .map(|arg| match arg.len().checked_sub(ARG_BYTES_MAX) {
            None | Some(0) => Bytes::copy_from_slice(arg),
            Some(more) => {
                let mut text = arg[..ARG_BYTES_MAX].to_vec();
                text.extend_from_slice(format!("... ({more} more bytes)").as_bytes());
                text.into()
            }
        })
        .collect();
    if kept < args.len() {
        short.push(format!("... ({} more arguments)", args.len() - kept).into());
    }
    short
}

/// Latency spikes by event name.
#[derive(Default)]
pub(crate) struct Spikes(Mutex<BTreeMap<&'static str, Event>>);

#[derive(Default)]
struct Event {
    longest_ms: u64,
    /// Unix time and duration in milliseconds, at most one per second.
    spikes: VecDeque<(u64, u64)>,
}

impl Spikes {
    pub(crate) fn note(&self, event: &'static str, at_s: u64, took: Duration) {
        let ms = took.as_millis() as u64;
        let mut events = self.0.locked();
        let event = events.entry(event).or_default();
        event.longest_ms = event.longest_ms.max(ms);
        match event.spikes.back_mut() {
            Some((second, longest)) if *second == at_s => *longest = ms.max(*longest),
            _ => event.spikes.push_back((at_s, ms)),
        }
        if event.spikes.len() > SPIKES_MAX {
            event.spikes.pop_front();
        }
    }

    pub(crate) fn latest(&self) -> Reply {
        let events = self.0.locked();
        let latest = events.iter().filter_map(|(name, event)| {
            let (second, ms) = event.spikes.back()?;
            Some(Reply::Array(vec![
                Reply::bulk(*name),
                Reply::Int(*second as i64),
                Reply::Int(*ms as i64),
                Reply::Int(event.longest_ms as i64),
            ]))
        });
        Reply::Array(latest.collect())
    }

    pub(crate) fn history(&self, name: &str) -> Reply {
        let events = self.0.locked();
        let spikes = events.get(name).into_iter().flat_map(|event| &event.spikes);
        let spikes = spikes.map(|(second, ms)| {
            Reply::Array(vec![Reply::Int(*second as i64), Reply::Int(*ms as i64)])
        });
        Reply::Array(spikes.collect())
    }

    /// Clears these events, or all, and returns their number.
    pub(crate) fn reset(&self, names: &[String]) -> Reply {
        let mut events = self.0.locked();
        let before = events.len();
        events.retain(|name, _| !names.is_empty() && !names.iter().any(|wanted| wanted == name));
        Reply::Int((before - events.len()) as i64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_requests_are_abridged() {
        let mut args = vec![&b"SET"[..], &[b'x'; 130]];
        let short = abridged(&args);
        assert_eq!(&short[0][..], b"SET");
        assert!(short[1].ends_with(b"x... (2 more bytes)"));
        args.resize(33, b"a");
        let short = abridged(&args);
        assert_eq!(short.len(), ARGS_MAX);
        assert_eq!(&short[31][..], b"... (2 more arguments)");
        assert_eq!(abridged(&args[..32]).len(), 32);
    }

    #[test]
    fn only_the_longest_spike_per_second_is_kept() {
        let spikes = Spikes::default();
        for (second, ms) in [(1, 5), (1, 9), (1, 7), (2, 3)] {
            spikes.note("command", second, Duration::from_millis(ms));
        }
        let pair = |second, ms| Reply::Array(vec![Reply::Int(second), Reply::Int(ms)]);
        assert_eq!(
            spikes.history("command"),
            Reply::Array(vec![pair(1, 9), pair(2, 3)])
        );
        assert_eq!(
            spikes.latest(),
            Reply::Array(vec![Reply::Array(vec![
                Reply::bulk("command"),
                Reply::Int(2),
                Reply::Int(3),
                Reply::Int(9),
            ])])
        );
        assert_eq!(spikes.reset(&["other".to_owned()]), Reply::Int(0));
        assert_eq!(spikes.reset(&[]), Reply::Int(1));
        assert_eq!(spikes.latest(), Reply::Array(vec![]));
    }
}
