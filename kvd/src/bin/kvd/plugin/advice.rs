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

/// The lines of the report, with the most important advice first.
pub(super) fn advise(profile: &EngineProfile, caps: Caps) -> Vec<String> {
    let mut advice = Advice {
        profile,
        caps,
        lines: Vec::new(),
        missing: Vec::new(),
    };
    advice.on_waits();
    if caps.contains(Caps::DURABLE) {
        advice.on_deltas();
    }
    advice.on_properties();
    advice.on_reads();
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
        if write.blocks_reads {
            self.say(
                "advice",
                "let reads run during a write, for example on their own connections;",
            );
            self.say(
                "",
                "until then kvd keeps its writes short, which lowers their throughput",
            );
        }
        if sync_blocks {
            self.say("speed", &waits(sync, "sync"));
            self.say(
                "advice",
                "let reads run during a sync; until then kvd syncs more often",
            );
        }
        let is_claimed = self.value_of(CONCURRENT_READS) == Some("yes");
        let is_concurrent = !write.blocks_reads && !sync_blocks;
        if is_concurrent && !is_claimed {
            self.say(
                "",
                "scan and property were not tried, and must not wait either",
            );
            self.missing.push((CONCURRENT_READS, "yes"));
        } else if write.blocks_reads && is_claimed {
            self.say("advice", &format!("remove the property {CONCURRENT_READS}"));
        }
    }

    fn on_deltas(&mut self) {
        let cost = self.profile.scatter_cost;
        let is_costly = cost >= DELTAS_SCATTER_COST_MIN;
        let has_views = self.caps.contains(Caps::VIEW);
        let can_hold = has_views && !self.profile.write.blocks_reads;
        let verdict = if !is_costly {
            "deltas would not help at this size"
        } else if self.profile.write.blocks_reads {
            "deltas would help once reads do not wait for writes"
        } else {
            "deltas would help"
        };
        self.say(
            "speed",
            &format!("scattered changes cost {cost:.1} times adjacent ones: {verdict}"),
        );
        if is_costly && !has_views {
            self.say(
                "advice",
                "deltas need views: implement `view`, and add Caps::VIEW to CAPS",
            );
        }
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
        self.say(
            "advice",
            "add to the list that `Backend::properties` returns:",
        );
        for (name, _) in &missing {
            self.say("", &format!("    {name:?},"));
        }
        self.say("", "and to the match in `Backend::property`:");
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
        let no_views = Caps::DURABLE.with(Caps::FAST_READ);
        let words = [
            "FAST_READ",
            "concurrent\" =>",
            "min\" =>",
            "read_ahead\" =>",
            "remove",
            "let reads run",
            "need views",
        ];
        for (caps, blocks_reads, scatter_cost, claims, expected) in [
            (tree, false, 9.0, false, &words[..4]),
            (fast, false, 1.0, true, &[]),
            (fast, true, 9.0, false, &["let reads run"]),
            (fast, true, 1.0, true, &["remove", "let reads run"]),
            (Caps::FAST_READ, false, 9.0, true, &[]),
            (
                no_views,
                false,
                9.0,
                true,
                &["read_ahead\" =>", "need views"],
            ),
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
            let found: Vec<_> = words
                .into_iter()
                .filter(|word| text.contains(word))
                .collect();
            assert_eq!(found, expected, "{text}");
        }
    }
}
