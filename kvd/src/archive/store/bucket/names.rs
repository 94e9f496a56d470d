//! Resolves the HTTP client's host names. Its own resolver takes a thread for every attempt, and
//! drops an answer that comes after the timeout for connecting.

use std::sync::LazyLock;
use std::time::Duration;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use crate::env::Resolver;

/// How long a connection waits for a look-up before it uses the last addresses.
const PATIENCE: Duration = Duration::from_secs(1);

/// It outlasts the clients. A store's addresses change too often to be worth saving.
static RESOLVER: LazyLock<Resolver> = LazyLock::new(Resolver::default);

pub(super) struct StoreNames;

impl Resolve for StoreNames {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addr = format!("{}:0", name.as_str());
            let found = RESOLVER.resolve(&addr, PATIENCE).await?;
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}
