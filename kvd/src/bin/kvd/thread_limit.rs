//! Reports a thread that the system has refused, wherever it was to be started.
//!
//! The standard library and tokio panic then, and an engine's error crosses the plugin interface as
//! text. All of them quote the system's error, so that is how the cause is recognised.

use std::panic::PanicHookInfo;

use kvd::exit;

use crate::{Failed, logging};

/// The text of EAGAIN.
const REFUSAL: &str = "Resource temporarily unavailable";

pub(crate) const HINT: &str = "threads count as processes, so raise that limit: --pids-limit for \
    a container, TasksMax for a service, or `ulimit -u`";

/// Whether an error of a node's start or storage is such a refusal. Those calls wait for nothing else.
pub(crate) fn is_refusal(message: &str) -> bool {
    message.contains(REFUSAL)
}

/// Names the cause of a node's failure, if it is a refusal.
pub(crate) fn explain(failed: Failed) -> Failed {
    let is_explained = failed.hint.as_deref() == Some(HINT);
    if is_explained || failed.code == exit::LOCKED || !is_refusal(&failed.message) {
        return failed;
    }
    Failed::no_thread(failed)
}

/// Makes a refusal end the process with one line. Other panics are reported as before.
pub(crate) fn exit_on_refusal() {
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if is_refusal_panic(info) {
            exit(REFUSAL);
        }
        report_panic(info);
    }));
}

fn is_refusal_panic(info: &PanicHookInfo<'_>) -> bool {
    info.payload_as_str()
        .is_some_and(|message| message.contains("thread") && is_refusal(message))
}

/// Ends the process because of a refusal.
pub(crate) fn exit(reason: &str) -> ! {
    let failed = Failed::no_thread(reason);
    logging::exit_with(failed.code, || {
        logging::print_failure(&failed.message, failed.hint.as_deref());
    })
}
