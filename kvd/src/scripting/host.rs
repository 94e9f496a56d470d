//! `redis.call`: which commands a script may run, and how they execute.

use std::time::Duration;

use kvd_core::command::data::search::{QueryContext, run_query, still_filling};
use kvd_core::command::{self, Action, Call, Effect, Failure, Flags, Kind, Spec, slots};
use kvd_core::keyspace::Verdict;
use kvd_core::level::Redis;
use kvd_core::resp::{Protocol, Reply, refusal};
use tokio::time::Instant;

use super::budget::Aborted;
use super::execution::{Data, Execution};
use super::info::info_reply;
use super::lua::Host;
use crate::access::Context;

impl Host for Execution<'_, '_> {
    fn allows(&self, args: &[&[u8]]) -> Option<bool> {
        let restored = self.scripts.renames.restore(args).ok()?;
        let args = restored.as_deref().unwrap_or(args);
        let spec = command::lookup(args).ok()?;
        let caller = self.caller.as_ref();
        Some(caller.is_none_or(|(_, user)| user.check(spec, args).is_ok()))
    }

    fn call(&mut self, args: &[&[u8]], protocol: Protocol) -> Result<Reply, Aborted> {
        self.budget.check()?;
        let reply = match self.command(args, protocol) {
            Ok(reply) | Err(Failure::Answer(reply)) => reply,
            Err(Failure::Engine(error)) => {
                self.fault = Some(error);
                return Err(self.budget.abort(Reply::error("ERR internal error")));
            }
        };
        if self.ownership.is_some() {
            self.budget.check()?;
        }
        if let Data::Txn(txn, savepoint) = &mut self.data {
            self.budget.check_memory(txn.compact_undo(savepoint))?;
        }
        self.check_size(0)
            .map_err(|error| self.budget.abort(error))?;
        Ok(reply)
    }
}

impl Execution<'_, '_> {
    fn command(&mut self, args: &[&[u8]], protocol: Protocol) -> Result<Reply, Failure> {
        let restored = self.scripts.renames.restore(args).map_err(|_| unknown())?;
        let args = restored.as_deref().unwrap_or(args);
        let spec = allowed(args, self.dialect.follows)?;
        self.check_permissions(spec, args)?;
        self.check_slot(spec, args)?;
        let call = Call {
            args,
            seed: self.next_seed(),
            // Apply gives a logged write no more room than this constant.
            room: self.budget.memory_bytes_max().min(command::REPLY_BYTES_MAX),
        };
        if self.audience.monitors().any() {
            let db = self.data.read(|view| Ok(view.db()))?;
            self.audience.monitors().show(
                self.now_us()?,
                db,
                "lua",
                &command::replicated::acl::redacted(args),
            );
        }
        if spec.is_read() {
            let reads = &mut self.effects.reads;
            match self.lists_reads {
                true => spec.keys_of(args).for_each(|key| reads.add(key)),
                false => reads.has_declared = true,
            }
        }
        let reply = match spec.kind {
            Kind::Read(_) if spec.is_query() => self.query(spec, &call, protocol)?,
            Kind::Read(_) => self
                .data
                .read(|view| command::run_read(spec, &call, view).map_err(Failure::Engine))?,
            Kind::Write(_) => self.write(spec, &call)?,
            Kind::Session(_) => self.session(spec, args)?,
        };
        if call.room < command::REPLY_BYTES_MAX && reply.is_error() && reply == command::too_long()
        {
            let text = format!(
                "ERR replies of one request take more than {} bytes",
                call.room
            );
            return Ok(self.budget.command_limit.error(text));
        }
        Ok(match protocol {
            Protocol::Resp2 => spec.in_resp2(args, reply),
            Protocol::Resp3 => reply,
        })
    }

    /// A script may use keys that it has not declared. If the shard does not serve one, the script is
    /// aborted, so that it has no effect and can be sent again.
    fn check_slot(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let Some(ownership) = &self.ownership else {
            return Ok(());
        };
        let error = match ownership.verdict(slots::slot_use(spec, args)?) {
            Verdict::Serve => return Ok(()),
            Verdict::Hold => slots::try_again(),
            Verdict::Elsewhere(_) => slots::foreign_key_in_script(),
        };
        let _: Aborted = self.budget.abort(error.clone());
        Err(error)
    }

    fn check_permissions(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let Some((caller, user)) = &self.caller else {
            return Ok(());
        };
        if let Err(denial) = user.check(spec, args) {
            self.access
                .log
                .record(caller, Context::Script, denial.parts());
            return Err(denial.error_in_script(&caller.user, self.dialect.follows));
        }
        user.check_sort(spec, args)
    }

    /// All writes wait for a script that may write, so only one on a view may search.
    fn query(&self, spec: &Spec, call: &Call<'_>, protocol: Protocol) -> Result<Reply, Failure> {
        let Data::View { approximates, .. } = self.data else {
            return refusal(
                "ERR This Redis command is not allowed from script; a query needs EVAL_RO or FCALL_RO, outside a transaction that writes",
            );
        };
        let began = Instant::now();
        let context = QueryContext {
            protocol,
            user: self.caller.as_ref().map(|(_, user)| &**user),
            // The query ends with its script.
            elapsed: &|| {
                self.budget
                    .check()
                    .map_or(Duration::MAX, |()| began.elapsed())
            },
            approximates,
            cursor: None,
        };
        let reply = self
            .data
            .read(|view| run_query(spec, call, view, context).map_err(Failure::Engine))?;
        Ok(reply.unwrap_or_else(still_filling))
    }

    fn write(&mut self, spec: &Spec, call: &Call<'_>) -> Result<Reply, Failure> {
        let (Data::Txn(txn, _), false) = (&mut self.data, self.read_only) else {
            return Err(read_only());
        };
        command::validate(spec, call.args, txn.limits())
            .map_err(|reply| command::size_error(spec, call.args, txn.limits()).unwrap_or(reply))?;
        let required = command::required_level(spec, call.args);
        if required > txn.level() {
            return Err(command::needs_level(required).into());
        }
        let (before, began) = (txn.savepoint(), Instant::now());
        let reply = command::run_write(spec, call, txn).map_err(Failure::Engine)?;
        if reply.is_error() {
            // It is not logged, so nothing of it may stay.
            txn.rollback(before);
            self.effects.has_rolled_back = true;
        } else {
            self.effects.command(txn.db(), call);
            self.effects.write_time += began.elapsed();
            self.grows |= spec.has(Flags::DENYOOM);
        }
        Ok(reply)
    }

    fn now_us(&self) -> Result<u64, Failure> {
        let start_us = self.data.read(|view| Ok(view.now_ms() * 1000))?;
        Ok(start_us + self.budget.elapsed().as_micros() as u64)
    }

    fn session(&mut self, spec: &Spec, args: &[&[u8]]) -> Result<Reply, Failure> {
        let audience = self.audience;
        Ok(
            match self
                .scripts
                .renames
                .action(spec, args)
                .ok_or_else(not_allowed)?
            {
                Action::Effect(Effect::Reply(reply)) => reply,
                Action::Select(db) => {
                    match &mut self.data {
                        Data::Txn(txn, _) => txn.select(db),
                        Data::View { db: selected, .. } => *selected = db,
                    }
                    Reply::Ok
                }
                Action::Effect(Effect::Time) => {
                    command::time_reply(self.scripts.unique_time_us(self.now_us()?))
                }
                Action::Effect(Effect::Publish(_)) if self.read_only => return Err(read_only()),
                Action::Effect(Effect::Publish(message)) => {
                    let receivers = audience.topics.receivers(&message);
                    self.effects.publish(message);
                    Reply::Int(receivers as i64)
                }
                Action::Effect(Effect::Topics(query)) => super::pubsub_reply(query, audience),
                Action::Effect(Effect::Info { sections }) => {
                    info_reply(&sections, self.dialect.reports, self.scripts.node_info())
                }
                Action::Art => command::session::server::art(self.dialect.reports),
                // A script never waits, and no member has its writes yet.
                Action::Effect(Effect::Wait { .. }) => Reply::Int(0),
                Action::WaitAof { .. } => Reply::Array(vec![Reply::Int(0), Reply::Int(0)]),
                _ => return Err(not_allowed().into()),
            },
        )
    }
}

fn allowed(args: &[&[u8]], redis: Redis) -> Result<&'static Spec, Reply> {
    let spec = command::lookup(args).map_err(|_| unknown())?;
    if !spec.accepts(args.len()) {
        return refusal("ERR Wrong number of args calling Redis command from script");
    }
    if spec.has(Flags::NOSCRIPT) || spec.has(Flags::DEBUG) || spec.has(Flags::ABOUT_TOKENS) {
        return Err(not_allowed());
    }
    if redis >= Redis::V7_4 {
        return Ok(spec);
    }
    if spec.has(Flags::NOSCRIPT_IN_7_0) {
        return Err(not_allowed());
    }
    if command::has_block_option(spec, args) {
        let name = String::from_utf8_lossy(args[0]);
        return refusal(format!(
            "ERR {name} command is not allowed with BLOCK option from scripts"
        ));
    }
    Ok(spec)
}

fn unknown() -> Reply {
    Reply::error("ERR Unknown Redis command called from script")
}

fn not_allowed() -> Reply {
    Reply::error("ERR This Redis command is not allowed from script")
}

fn read_only() -> Failure {
    Reply::error("ERR Write commands are not allowed from read-only scripts.").into()
}
