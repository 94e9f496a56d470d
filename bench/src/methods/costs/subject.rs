//! A server with the data of one size, on which forms are measured.

use std::time::{Duration, Instant};
use std::{mem, slice, thread};

use anyhow::{Context as _, Result, ensure};

use super::clock::cpu_time_at_rest;
use super::connection::{Connection, Reply};
use super::forms::{Form, FormFile, Repeated};
use super::pattern::{Pattern, Variables};
use crate::resp::{Client, PIPELINE};
use crate::setup::Setup;
use crate::systems::{Spec, System};
use crate::usage::{Usage, field};
use crate::work::Route;

/// The CPU time that a round aims for: far more than a round trip and a commit take.
const ROUND_CPU_US: f64 = 8000.0;

/// A pipeline ends with the call that takes it past this size.
const PIPELINE_BYTES: usize = 4 << 20;

/// Polls count towards the server's CPU time, so they are rare.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const CHECKPOINT_TIME_MAX: Duration = Duration::from_secs(120);

/// The variable `m`, in a real run and in a smoke test.
const SCALE: u64 = 1000;
const QUICK_SCALE: u64 = 10;

pub(super) struct Subject {
    pub system: System,
    pub port: u16,
    pub process: u32,
    connection: Connection,
    variables: Variables,
    is_quick: bool,
}

/// The cost of one call in a round.
pub(super) struct CallCost {
    pub cpu_us: f64,
    pub written_bytes: f64,
}

/// Encoded requests that are sent together.
#[derive(Default)]
struct Pipeline {
    requests: Vec<u8>,
    calls: u64,
}

impl Subject {
    pub(super) fn start(spec: Spec, size: u64, setup: &Setup) -> Result<Self> {
        let system = System::start(spec, setup)?;
        let port = system.port(Route::Leader)?;
        if spec.kind.is_peer() {
            // A rewrite would charge its fork and its page faults to whichever form runs then.
            Client::connect(port)?.call(&["CONFIG", "SET", "auto-aof-rewrite-percentage", "0"])?;
        }
        Ok(Subject {
            process: system.processes()[0],
            system,
            port,
            connection: Connection::open(port)?,
            variables: Variables {
                size,
                scale: if setup.is_quick { QUICK_SCALE } else { SCALE },
                ..Variables::default()
            },
            is_quick: setup.is_quick,
        })
    }

    pub(super) fn load(&mut self, file: &FormFile) -> Result<()> {
        self.repeat(&file.loads)?;
        for (name, command) in &file.saves {
            let reply = self.run(slice::from_ref(command), 1)?;
            self.variables.saved.insert(name, reply.bytes().to_vec());
        }
        Ok(())
    }

    /// Restores the connection and the data after a form has failed.
    pub(super) fn reload(&mut self, file: &FormFile) -> Result<()> {
        self.connection = Connection::open(self.port)?;
        self.connection.call("FLUSHALL")?;
        self.load(file)
    }

    /// Waits until kvd has stored its changes and removed its garbage. The peer has none of these
    /// fields, and a smoke test does not wait.
    pub(super) fn await_checkpoint(&self) -> Result<()> {
        const PENDING: [&str; 4] = [
            "backend_waiting_changes:",
            "backend_checkpointing:",
            "backend_deltas:",
            "backend_deleted_collections_pending:",
        ];
        let began = Instant::now();
        let mut client = Client::connect(self.port)?;
        let applied = self.system.applied_index()?;
        loop {
            let info = client.call(&["INFO", "backend"])?.unwrap_or_default();
            let is_idle = PENDING
                .iter()
                .all(|name| matches!(field(&info, name), None | Some("0")));
            if self.is_quick
                || is_idle
                    && self
                        .system
                        .durable_index()?
                        .is_none_or(|durable| durable >= applied)
            {
                return Ok(());
            }
            ensure!(
                began.elapsed() < CHECKPOINT_TIME_MAX,
                "timed out waiting for a checkpoint"
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Warms the form up, and returns the number of calls for a round.
    pub(super) fn calibrate(&mut self, form: &Form) -> Result<u64> {
        if self.is_quick {
            return Ok(form.count_max.min(2));
        }
        if let Some(count) = form.count {
            return self.variables.evaluate(count);
        }
        let mut count = 1;
        // The first call may be cold, and the second still pays for a whole round trip.
        for _ in 0..3 {
            let fitting = ROUND_CPU_US / self.round(form, count)?.cpu_us;
            count = (fitting.ceil() as u64).clamp(count, form.count_max);
            if count == form.count_max {
                break;
            }
        }
        Ok(count)
    }

    /// Measures `count` calls, between the form's set-up and its clean-up.
    pub(super) fn round(&mut self, form: &Form, count: u64) -> Result<CallCost> {
        self.variables.count = count;
        self.repeat(&form.before)?;
        let pipelines = self.encode(&form.commands, count, form.count_max)?;
        if form.includes_checkpoint {
            self.await_checkpoint()?;
        }
        let usage_before = Usage::of(self.process)?;
        let cpu_before = cpu_time_at_rest(self.process)?;
        self.exchange(&form.commands, &pipelines)?;
        if form.includes_checkpoint {
            self.await_checkpoint()?;
        }
        let cpu = cpu_time_at_rest(self.process)? - cpu_before;
        let usage = Usage::of(self.process)? - usage_before;
        self.repeat(&form.after)?;
        self.variables.earlier += count;
        Ok(CallCost {
            cpu_us: cpu.as_secs_f64() * 1e6 / count as f64,
            written_bytes: usage.written_bytes as f64 / count as f64,
        })
    }

    /// Sends the commands `count` times, checks all replies, and returns the last.
    pub(super) fn run(&mut self, commands: &[Pattern], count: u64) -> Result<Reply> {
        let pipelines = self.encode(commands, count, PIPELINE)?;
        self.exchange(commands, &pipelines)
    }

    fn repeat(&mut self, steps: &[Repeated]) -> Result<()> {
        for step in steps {
            self.run(&step.commands, self.variables.evaluate(step.count)?)?;
        }
        Ok(())
    }

    fn encode(&mut self, commands: &[Pattern], count: u64, depth: u64) -> Result<Vec<Pipeline>> {
        let mut pipelines = Vec::new();
        let mut next = Pipeline::default();
        for index in 0..count {
            self.variables.index = index;
            for command in commands {
                command.put(&mut next.requests, &mut self.variables)?;
            }
            next.calls += 1;
            if next.calls == depth || next.requests.len() > PIPELINE_BYTES || index + 1 == count {
                pipelines.push(mem::take(&mut next));
            }
        }
        Ok(pipelines)
    }

    fn exchange(&mut self, commands: &[Pattern], pipelines: &[Pipeline]) -> Result<Reply> {
        let mut reply = Reply::Null;
        self.variables.index = 0;
        for pipeline in pipelines {
            self.connection.send(&pipeline.requests)?;
            for _ in 0..pipeline.calls {
                for command in commands {
                    let server = || self.system.name.clone();
                    reply = self
                        .connection
                        .receive()
                        .context(command.text)
                        .with_context(server)?;
                    command
                        .check(&reply, &self.variables)
                        .with_context(server)?;
                }
                self.variables.index += 1;
            }
        }
        Ok(reply)
    }
}
