//! The debt that an engine reports of its own merges.

use kvd_core::storage::Engine;
use kvd_plugin_api::tuning::MERGE_DEBT;

use super::gauges::Gauge;

/// Writes are not slowed down for an engine that can take this many further checkpoints.
const CHECKPOINTS_FREE: u32 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MergeDebt {
    /// The checkpoints that the engine can take before it makes one wait.
    checkpoints_left: u32,
    /// What it must rewrite to catch up.
    pub(super) bytes: u64,
}

impl MergeDebt {
    /// Whether `engine` reports a debt, and any thread may ask for it.
    pub(super) fn is_reported_by(engine: &dyn Engine) -> bool {
        engine.has_concurrent_reads() && engine.listed_property(MERGE_DEBT).is_some()
    }

    /// `None` without a debt.
    pub(super) fn read(engine: &dyn Engine) -> Option<Self> {
        Self::parse(&engine.property(MERGE_DEBT)?)
    }

    fn parse(text: &str) -> Option<Self> {
        let (checkpoints_left, bytes) = text.split_once(' ')?;
        Some(MergeDebt {
            checkpoints_left: checkpoints_left.parse().ok()?,
            bytes: bytes.parse().ok()?,
        })
    }

    /// The gauge in checkpoints, of which the backlog holds `waiting`.
    pub(super) fn gauge(self, waiting: f64) -> Gauge {
        let free = f64::from(CHECKPOINTS_FREE);
        Gauge {
            now: free - f64::from(self.checkpoints_left) + waiting,
            due: 0.0,
            max: free,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gauge_rises_as_the_engine_nears_its_stall() {
        let gauge = |text| MergeDebt::parse(text).unwrap().gauge(0.5);
        assert!(gauge("12 1000").now < gauge("12 1000").due);
        assert!(gauge("8 1000").now > gauge("8 1000").due);
        assert!(gauge("1 1000").now < gauge("1 1000").max);
        assert!(gauge("0 1000").now > gauge("0 1000").max);
    }

    #[test]
    fn any_other_text_is_no_debt() {
        for text in ["none", "", "3", "-1 5", "3 many", "3 5 7"] {
            assert_eq!(MergeDebt::parse(text), None, "{text}");
        }
    }
}
