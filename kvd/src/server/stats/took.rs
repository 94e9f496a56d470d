//! The two times of a command.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::Instant;

/// How long one command took.
#[derive(Clone, Copy, Default)]
pub(crate) struct Took {
    /// With its waits for a commit or a read barrier. LATENCY and the metrics show this.
    pub(crate) latency: Duration,
    /// Its own work. SLOWLOG and commandstats show this.
    pub(crate) execution: Duration,
}

impl Took {
    /// For a command that was not executed.
    pub(crate) fn waiting(latency: Duration) -> Self {
        Took {
            latency,
            execution: Duration::ZERO,
        }
    }

    /// For a command that has waited for nothing but its own work.
    pub(crate) fn working(time: Duration) -> Self {
        Took {
            latency: time,
            execution: time,
        }
    }

    /// Runs a command that works on this task, so that it waits whenever it is suspended.
    pub(crate) fn measure<F: Future>(
        mut command: Pin<&mut F>,
    ) -> impl Future<Output = (F::Output, Self)> {
        let mut started = None;
        let mut execution = Duration::ZERO;
        poll_fn(move |context| {
            let resumed = Instant::now();
            let started = *started.get_or_insert(resumed);
            let poll = command.as_mut().poll(context);
            let now = Instant::now();
            execution += now - resumed;
            let latency = now - started;
            poll.map(|output| (output, Took { latency, execution }))
        })
    }
}
