//! Runs the scripts of the leader's next entry on a worker.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use tokio::time::Instant;

use super::ENTRY_BYTES_MAX;
use crate::access::Access;
use crate::config::SizeLimit;
use crate::env;
use crate::node::core::Core;
use crate::push::Audience;
use crate::raft::apply::entries::executor::Stop;
use crate::raft::apply::scripts::precomputed::Overlay;
use crate::raft::apply::scripts::rehearsal::{
    PreparedEntry, Rehearsal, RehearsalBase, RehearsalControl,
};
use crate::raft::entry::{EntryHeader, Group};
use crate::scripting::{Allowance, ScriptContext, Scripts};

/// What scripts need of their node.
#[derive(new)]
pub(in crate::node) struct ScriptRunner {
    core: Arc<Core>,
    scripts: Arc<Scripts>,
    audience: Arc<Audience>,
    access: Arc<Access>,
}

impl ScriptRunner {
    pub(super) fn scripts(&self) -> &Scripts {
        &self.scripts
    }

    pub(super) fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// Also returns how long that took. `None` if the worker has panicked.
    pub(super) async fn rehearse(
        &self,
        header: EntryHeader,
        groups: Vec<Group>,
        overlays: Vec<Arc<Overlay>>,
        control: Arc<RehearsalControl>,
    ) -> Option<(Result<PreparedEntry, Stop>, Duration)> {
        let began = Instant::now();
        // Not the whole core: a script that is still running must not keep the log open.
        let (disk, store) = (self.core.disk.clone(), self.core.machine.store().clone());
        let scripts = self.scripts.clone();
        let costs = self.core.machine.costs().clone();
        let (audience, access) = (self.audience.clone(), self.access.clone());
        let expiry_floor = self.core.machine.expiry_floor();
        let reads = self.core.machine.cache().reads();
        let SizeLimit { bytes, setting } =
            self.core.settings.script_log_limit(header.command_limit);
        let run = move || {
            let reserved_bytes = Cell::new(0);
            let reserve = |bytes| {
                let fits = disk.spend_on_script(bytes);
                if fits {
                    reserved_bytes.update(|sum| sum + bytes);
                }
                fits
            };
            let allowance = Allowance {
                bytes,
                setting,
                reserve: &reserve,
                cancelled: Some(&control.cancelled),
            };
            let rehearsal = Rehearsal {
                scripts: &scripts,
                context: ScriptContext {
                    audience: &audience,
                    access: &access,
                    caller: None,
                    lists_reads: false,
                },
                header,
                allowance,
                entry_bytes: ENTRY_BYTES_MAX,
                control: &control,
                costs: &costs,
            };
            let base = RehearsalBase {
                store: &store,
                expiry_floor,
                overlays: &overlays,
                reads,
            };
            let prepared = rehearsal.prepare(&base, &groups)?;
            if !prepared.has_effect {
                disk.refund(reserved_bytes.get());
            }
            Ok(prepared)
        };
        let prepared = env::blocking(&*self.core.env.workers, run).await?;
        Some((prepared, began.elapsed()))
    }
}
