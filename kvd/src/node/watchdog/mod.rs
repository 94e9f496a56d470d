//! Measures this member's progress, exchanges it with the others, and acts on the judge's verdict.
//!
//! A hung call can block the Raft thread and the I/O threads, so the watchdog has its own thread and
//! its own connections to the peers. It takes no lock that is held during a call to the disk.

mod directory;
mod exchange;
mod hangs;
mod loss;
mod meter;
mod placement;
mod sideline;
mod window;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub(super) use self::directory::Landmarks;
use self::exchange::ReportExchange;
use self::hangs::{CallTimer, Wait};
use self::meter::ProgressMeter;
use self::placement::Placement;
use self::sideline::Sideliner;
use super::core::Core;
use super::judge::{Verdict, judge};
use crate::metrics::status::Hang;
use crate::raft::apply::throttle::Debt;
use crate::raft::transport::RequestClient;
use crate::{env, exit_code};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The intervals vary by these percentages, so that samples do not keep step with a periodic fault.
const INTERVAL_PERCENTS: [u32; 7] = [53, 137, 79, 113, 67, 149, 101];

/// A longer time between two samples is a pause of the process, not of its disk.
const SAMPLE_GAP_MAX: Duration = Duration::from_millis(300);

/// A member with peers syncs its idle log this often, so that all can compare their disks.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

const DIRECTORY_INTERVAL: Duration = Duration::from_millis(500);

/// A hang is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Watchdog {
    core: Arc<Core>,
    peers: RequestClient,
    probes: RequestClient,
    landmarks: Arc<Landmarks>,
    hang: watch::Sender<Option<(Wait, Duration)>>,
}

impl Watchdog {
    pub(super) fn new(
        core: Arc<Core>,
        peers: RequestClient,
        probes: RequestClient,
        landmarks: Landmarks,
    ) -> Self {
        Watchdog {
            core,
            peers,
            probes,
            landmarks: Arc::new(landmarks),
            hang: watch::Sender::new(None),
        }
    }

    /// Acts on what [`Self::observe`] finds, while the member runs.
    pub(super) async fn act(self: Arc<Self>) {
        let sideliner = Sideliner {
            core: &self.core,
            peers: &self.peers,
            hang: self.hang.subscribe(),
        };
        let exchange = ReportExchange {
            core: &self.core,
            reports: &self.peers,
            probes: &self.probes,
            last_loss: Mutex::default(),
        };
        tokio::join!(
            sideliner.run(),
            exchange.run(),
            Placement::new(&self.core, &self.probes).run(),
            self.probe_log(),
            self.guard_directory(),
        );
    }

    /// Publishes the member's hangs, its progress and the verdict, also while the member stops.
    pub(super) async fn observe(self: Arc<Self>) {
        let (core, mut timer) = (&*self.core, CallTimer::default());
        let (mut logged_at, mut is_logged) = (None::<Instant>, false);
        let mut meter = ProgressMeter::default();
        for percent in INTERVAL_PERCENTS.into_iter().cycle() {
            core.update_command_limit();
            let interval = SAMPLE_INTERVAL * percent / 100;
            let began = Instant::now();
            sleep(interval).await;
            let elapsed = began.elapsed();
            let found = timer.sample(
                core,
                self.landmarks.running_check(),
                elapsed.min(SAMPLE_GAP_MAX),
            );
            let hang = found.map(|(wait, lasted)| Hang {
                call: wait.description().to_owned(),
                ms: lasted.as_millis() as u64,
                blocks: wait.blocks(),
                sidelined: false,
            });
            let directory = core.settings.directory.display();
            match &hang {
                Some(hang) if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) => {
                    tracing::error!(%directory, "the disk hangs: {hang}");
                    logged_at = Some(Instant::now());
                    is_logged = true;
                }
                None if is_logged => {
                    tracing::info!(%directory, "the disk answers again");
                    is_logged = false;
                }
                _ => {}
            }
            let waits = timer.waits(core);
            if hang.is_none() && waits.log_ms < SAMPLE_INTERVAL.as_millis() as u64 {
                // Only a disk that stays slow would fill the log.
                logged_at = None;
            }
            core.vitals.observe(hang, waits);
            self.hang
                .send_if_modified(|hang| std::mem::replace(hang, found) != found);
            if core.has_peers() {
                meter.sample(core, interval, elapsed);
                core.board.publish(judge(&core.evidence()));
            } else {
                core.board.publish(Verdict::default());
            }
            self.report_debt();
        }
    }

    /// Reports to the throttle how far this node's apply or the majority is behind, if it leads.
    fn report_debt(&self) {
        let verdict = self.core.board.verdict();
        let debts = [verdict.majority_debt, self.core.machine.apply_debt()];
        let leads = self.core.term_led_by_raft().is_some();
        let debt = Debt::largest(debts.into_iter().flatten()).filter(|_| leads);
        self.core.machine.flusher().report_debt(debt);
    }

    async fn probe_log(&self) {
        let log = &self.core.log;
        loop {
            self.core.until_active().await;
            let flushes = log.activity().flushes;
            sleep(PROBE_INTERVAL).await;
            // One of them is the last probe.
            if log.activity().flushes <= flushes + 1 && self.core.has_peers() {
                log.probe();
            }
        }
    }

    async fn guard_directory(&self) {
        let mut was_missing = false;
        loop {
            sleep(DIRECTORY_INTERVAL).await;
            let landmarks = self.landmarks.clone();
            let checked = env::blocking(&*self.core.env.workers, move || landmarks.missing());
            // An engine may exchange its files, and a listing may miss one that is being renamed.
            let missing = checked
                .await
                .flatten()
                .filter(|_| !self.core.is_rewriting());
            if let Some(path) = &missing
                && was_missing
            {
                let reason = format!(
                    "the data directory was removed, moved or replaced while the node ran: {} is \
                     missing or lacks its files",
                    path.display()
                );
                return (self.core.fatal)(exit_code::CONFIG, &reason);
            }
            was_missing = missing.is_some();
        }
    }
}
