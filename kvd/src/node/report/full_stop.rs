//! Finds out whether the whole cluster is being stopped, so that no member need wait for its turn.
//!
//! A member that waits to stop can offer, in its report, to stop with all others. A silent member
//! counts by its last report: it has stopped during its offer. Its next start reports none.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::node::core::Core;
use crate::node::messages::Request;
use crate::node::peer::status::deadline;
use crate::raft::NodeId;

/// An offer outlasts its request by this long, in which `kvd health` asks again.
const RENEWAL_TIME: Duration = Duration::from_millis(1500);

/// Makes or renews this member's offer. Returns whether every other voter has made one too.
pub(super) async fn offer(core: &Core) -> bool {
    let deadline = deadline(core);
    core.willingness
        .offer_to_stop_with_all(deadline + RENEWAL_TIME);
    let others = core.voters().into_iter().filter(|id| *id != core.id);
    let offers = join_all(others.map(|id| exchange_offers(core, id, deadline))).await;
    !offers.contains(&false)
}

/// Returns whether a voter has made an offer. Delivers this member's too, because it may stop before
/// its next regular report.
async fn exchange_offers(core: &Core, id: NodeId, deadline: Instant) -> bool {
    let last_progress = || core.board.report_of(id, Duration::MAX)?.fitness.progress;
    let patience = deadline.saturating_duration_since(Instant::now());
    let exchange = async {
        core.fetch_fitness(&core.peers, id, &Request::Fitness, patience)
            .await?;
        // A release that reports no progress does not know the next request.
        last_progress()?;
        let report = Request::Report(Box::new(core.fitness()));
        core.fetch_fitness(&core.peers, id, &report, patience).await
    };
    // Without an answer, the last report counts.
    let _ = timeout_at(deadline, exchange).await;
    last_progress().is_some_and(|progress| progress.stops_with_all)
}
