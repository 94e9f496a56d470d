//! The server's own reads, for its reports.

use kvd_core::allowance;
use kvd_core::keyspace::View;

use crate::config::Consistency;
use crate::env::{self, Env};
use crate::server::host::Host;

/// The keys of all databases; `None` while the data cannot be read.
pub(crate) async fn count_keys(host: &dyn Host, env: &Env) -> Option<u64> {
    read_locally(host, env, |view| {
        view.databases_in_use()
            .ok()?
            .map(|view| view.records_len().ok())
            .sum()
    })
    .await
}

/// Reads without a barrier, so that INFO works without a leader. Only a read of the engine needs a worker.
pub(crate) async fn read_locally<T: Send + 'static>(
    host: &dyn Host,
    env: &Env,
    read: impl Fn(&View<'_>) -> Option<T> + Send + 'static,
) -> Option<T> {
    if host.hang().is_some() {
        return None;
    }
    let reading = host.read(Consistency::Local, 0).await.ok()?;
    if let Ok(result) = allowance::from_table(|| read(&reading.view().ok()?)) {
        return result;
    }
    env::blocking(&*env.workers, move || read(&reading.view().ok()?)).await?
}
