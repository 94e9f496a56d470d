//! Holds a connection's commands during CLIENT PAUSE.

use std::time::Duration;

use kvd_core::command::replicated::eval::ScriptOperation;
use kvd_core::command::{Flags, Role};

use super::Connection;
use super::socket::Disconnected;
use crate::node::ReadLevel;
use crate::server::request::Request;
use crate::server::shared::Shared;
use crate::{env, scripting};

impl Connection {
    /// Waits while a pause holds this command. Returns false if the connection is to close.
    pub(super) async fn wait_for_pause(&mut self, request: &Request) -> Result<bool, Disconnected> {
        let (shared, spec) = (self.shared.clone(), request.spec);
        // CLIENT is exempt, so that a pause can be ended.
        if !shared.clients.pause.holds(true)
            || spec.inherits(Flags::CLIENT_CONTROL)
            || self.session.entry.is_sentinel
        {
            return Ok(true);
        }
        let requests = match &self.session.transaction {
            Some(transaction) if spec.is(Role::Exec) => transaction.requests(),
            _ => std::slice::from_ref(request),
        };
        let mut writes = false;
        for request in requests {
            writes = writes || counts_as_write(&shared, request, self.session.last_write).await;
        }
        if !shared.clients.pause.holds(writes) {
            return Ok(true);
        }
        self.execute_batch().await?;
        self.report_running(request);
        self.session.entry.info().paused = true;
        // No grace: the write of a client that gave up must not run when the pause ends.
        let over = self.wait_with_grace(shared.clients.pause.over(writes), Duration::ZERO);
        let resumed = over.await.is_some();
        self.session.entry.info().paused = false;
        Ok(resumed)
    }
}

/// Whether CLIENT PAUSE WRITE holds a request. The exceptions are those of Redis.
async fn counts_as_write(shared: &Shared, request: &Request, after: u64) -> bool {
    let spec = request.spec;
    match spec.script_operation() {
        Some(ScriptOperation::LoadScript) => false,
        Some(ScriptOperation::Body | ScriptOperation::Sha | ScriptOperation::Function)
            if spec.is_write() =>
        {
            declares_no_writes(shared, request, after).await != Some(true)
        }
        _ => spec.is_write() || spec.has(Flags::MAY_REPLICATE),
    }
}

async fn declares_no_writes(shared: &Shared, request: &Request, after: u64) -> Option<bool> {
    let reading = shared.host.read(ReadLevel::Local, after).await.ok()?;
    let (operation, source) = (request.spec.script_operation()?, request.args[1].to_vec());
    let look_up =
        move || scripting::declares_no_writes(operation, &source, &reading.view().ok()?).ok();
    env::blocking(&*shared.env.workers, look_up).await?
}
