//! Turns an engine's profile into the lines that would make it faster.

use std::time::Duration;

use kvd_plugin_api::Caps;
use kvd_plugin_api::space::DELTA_CHANGES_MIN;
use kvd_plugin_api::tuning::{CONCURRENT_READS, READ_AHEAD};

use super::profile::{CallProfile, EngineProfile};

/// A read below this time costs less than its move to a worker.
const FAST_READ_MAX: Duration = Duration::from_micros(20);

/// A delta is written twice, both times in adjacent changes.
const DELTAS_SCATTER_COST_MIN: f64 = 2.5;

/// A smaller flush is cheap enough as it is.
const DELTA_CHANGES: &str = "16384";

/// The findings, and the properties that the engine should add.
struct Advice<'a> {
    profile: &'a EngineProfile,
    caps: Caps,
    lines: Vec<String>,
    missing: Vec<(&'static str, &'static str)>,
}

/// The lines of the report.
pub(super) fn advise(profile: &EngineProfile, caps: Caps) -> Vec<String> {
    let mut advice = Advice {
        profile,
        caps,
        lines: Vec::new(),
        missing: Vec::new(),
    };
    advice.on_reads();
    advice.on_waits();
    if caps.contains(Caps::DURABLE) {
        advice.on_deltas();
    }
    advice.on_properties();
    advice.lines
}

impl Advice<'_> {
    fn on_reads(&mut self) {
        let EngineProfile { get, view, .. } = *self.profile;
        if self.caps.contains(Caps::VIEW) {
            self.say(
                "speed",
                &format!("a get takes {get:.1?}, and a view {view:.1?}"),
            );
        } else {
            self.say("speed", &format!("a get takes {get:.1?}"));
        }
        if get + view < FAST_READ_MAX && !self.caps.contains(Caps::FAST_READ) {
            self.say(
                "advice",
                "these reads need no worker; add to CAPS (in C, KVD_CAP_FAST_READ):",
            );
            self.say("", "    .with(Caps::FAST_READ)");
        }
    }

    fn on_waits(&mut self) {
        let EngineProfile { write, sync, .. } = self.profile;
        let sync_blocks = sync.blocks_reads && self.caps.contains(Caps::DURABLE);
        self.say("speed", &waits(write, "write"));
        if sync_blocks {
            self.say("speed", &waits(sync, "sync"));
            self.say(
                "advice",
                "kvd cannot shorten a sync; hold no lock that reads need during it",
            );
        }
        let is_claimed = self.value_of(CONCURRENT_READS) == Some("yes");
        let is_concurrent = !write.blocks_reads && !sync_blocks;
        if is_concurrent && !is_claimed {
            self.say(
                "",
                "only get and view were tried; scan and property must not wait either",
            );
            self.missing.push((CONCURRENT_READS, "yes"));
        } else if write.blocks_reads && is_claimed {
            self.say("advice", &format!("remove the property {CONCURRENT_READS}"));
        } else if write.blocks_reads {
            self.say(
                "",
                "kvd will keep its writes short, which lowers their throughput",
            );
        }
    }

    fn on_deltas(&mut self) {
        let cost = self.profile.scatter_cost;
        let is_costly = cost >= DELTAS_SCATTER_COST_MIN;
        let can_hold = self.caps.contains(Caps::VIEW) && !self.profile.write.blocks_reads;
        let verdict = match (is_costly, can_hold) {
            (false, _) => "deltas would not help at this size",
            (true, true) => "deltas would help",
            (true, false) => "deltas need views, and reads that do not wait for writes",
        };
        self.say(
            "speed",
            &format!("scattered changes cost {cost:.1} times adjacent ones: {verdict}"),
        );
        if is_costly && can_hold && self.value_of(DELTA_CHANGES_MIN).is_none() {
            self.missing.push((DELTA_CHANGES_MIN, DELTA_CHANGES));
        }
        // An engine that rewrites a page for each change has to read that page first. One that blocks
        // reads may have a single lock, under which parallel reads gain nothing.
        if is_costly && !self.profile.write.blocks_reads && self.value_of(READ_AHEAD).is_none() {
            self.missing.push((READ_AHEAD, "all"));
        }
    }

    fn on_properties(&mut self) {
        let missing = std::mem::take(&mut self.missing);
        if missing.is_empty() {
            return;
        }
        self.say("advice", "add to the list in `properties`:");
        for (name, _) in &missing {
            self.say("", &format!("    {name:?},"));
        }
        self.say("", "and to the match in `property`:");
        for (name, value) in &missing {
            self.say("", &format!("    {name:?} => Some({value:?}.to_owned()),"));
        }
    }

    fn value_of(&self, property: &str) -> Option<&str> {
        let mut properties = self.profile.properties.iter();
        let (_, value) = properties.find(|(name, _)| name == property)?;
        Some(value)
    }

    fn say(&mut self, label: &str, text: &str) {
        self.lines.push(format!("  {label:<9}{text}"));
    }
}

fn waits(profile: &CallProfile, call: &str) -> String {
    let CallProfile {
        time,
        read_wait,
        blocks_reads,
    } = *profile;
    let verb = if blocks_reads { "wait" } else { "do not wait" };
    format!("reads {verb} for {call}s: up to {read_wait:.1?} during a {call} of {time:.1?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_helps_and_is_missing_is_advised() {
        let tree = Caps::DURABLE.with(Caps::VIEW);
        let fast = tree.with(Caps::FAST_READ);
        let words = [
            "FAST_READ",
            "concurrent\" =>",
            "min\" =>",
            "read_ahead\" =>",
            "remove",
        ];
        for (caps, blocks_reads, scatter_cost, claims, expected) in [
            (tree, false, 9.0, false, [true, true, true, true, false]),
            (fast, false, 1.0, true, [false; 5]),
            (fast, true, 9.0, false, [false; 5]),
            (fast, true, 1.0, true, [false, false, false, false, true]),
            (Caps::FAST_READ, false, 9.0, true, [false; 5]),
        ] {
            let mut profile = EngineProfile {
                scatter_cost,
                ..EngineProfile::default()
            };
            profile.write.blocks_reads = blocks_reads;
            if claims {
                profile
                    .properties
                    .push((CONCURRENT_READS.into(), "yes".into()));
            }
            let text = advise(&profile, caps).join("\n");
            assert_eq!(words.map(|word| text.contains(word)), expected, "{text}");
        }
    }
}
