//! The `# Keyspace` section of INFO.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kvd_core::keyspace::{Db, Failure, State, View};
use kvd_core::lock::Locked as _;
use tokio::time::Instant;

/// Some clients send INFO on each connection, and a sample reads up to a thousand records.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(1);

/// A sample is outdated once the number of expiring keys has changed by this part. With fewer keys
/// than this, every INFO reads them.
const CHANGE_PART: u64 = 16;

/// The last estimate of each database's average TTL.
#[derive(Default)]
pub(in crate::server) struct TtlSamples(Mutex<BTreeMap<Db, TtlSample>>);

struct TtlSample {
    taken: Instant,
    state: State,
    average_ms: u64,
}

impl TtlSamples {
    /// A field for each database that holds keys.
    pub(super) fn keyspace_fields(
        &self,
        view: &View<'_>,
    ) -> Result<Vec<(String, String)>, Failure> {
        let mut fields = Vec::new();
        for view in view.databases_in_use()? {
            let keys = view.records_len()?;
            if keys > 0 {
                let expires = view.state().expiring;
                let ttl = self.average_ttl_ms(&view)?;
                fields.push((
                    format!("db{}", view.db()),
                    format!("keys={keys},expires={expires},avg_ttl={ttl}"),
                ));
            }
        }
        Ok(fields)
    }

    fn average_ttl_ms(&self, view: &View<'_>) -> Result<u64, Failure> {
        let state = *view.state();
        if let Some(sample) = self.0.locked().get(&view.db())
            && sample.taken.elapsed() < SAMPLE_LIFETIME
            && sample.state.epoch == state.epoch
            && sample.state.expiring.abs_diff(state.expiring) < state.expiring / CHANGE_PART
        {
            return Ok(sample.average_ms);
        }
        let average_ms = view.average_ttl_ms()?;
        self.0.locked().insert(
            view.db(),
            TtlSample {
                taken: Instant::now(),
                state,
                average_ms,
            },
        );
        Ok(average_ms)
    }
}
