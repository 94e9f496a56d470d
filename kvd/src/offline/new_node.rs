//! A new cluster of one, which executes commands before its first start.

use std::path::Path;

use kvd_core::keyspace::Limits;
use kvd_core::resp::Reply;
use openraft::EntryPayload;

use super::new_cluster::bootstrap;
use super::{Error, StoppedNode, replay_budget};
use crate::config::Values;
use crate::data_dir::{Birth, DataDir};
use crate::env::{Clock as _, Random, SystemClock};
use crate::node::{OpenEngine, offered_level};
use crate::raft::entry::{self, GroupBuilder, Rule, Stamp};
use crate::raft::{Entry, Member, Proposal, log_id};

/// Applies commands as a leader with these settings would, but without a log or a socket. No node
/// starts on its directory before [`Self::finish`].
pub struct NewNode {
    dir: DataDir,
    state: StoppedNode,
    /// Its time stands still, so that no key expires between two commands.
    stamp: Stamp,
    member: Member,
    random: Random,
}

impl NewNode {
    /// Creates the directory.
    pub fn create(
        path: &Path,
        birth: &Birth,
        open_engine: &OpenEngine,
        values: &Values,
    ) -> Result<Self, Error> {
        let random = Random::from_os();
        let dir = DataDir::create(path, birth, &random)?;
        let state = StoppedNode::open(&dir, open_engine)?;
        state.store.set_budget(replay_budget());
        let stamp = Stamp {
            level: offered_level(values, &state.store.engine().limits()),
            time_ms: SystemClock.wall_ms(),
            seed: 0,
            limits: values.limits.keyspace(),
        };
        let member = Member {
            name: birth.name.clone(),
            raft_addr: values.announce_raft_addr.clone(),
            client_addr: values.announce_addr.clone(),
        };
        Ok(NewNode {
            member,
            dir,
            state,
            stamp,
            random,
        })
    }

    /// The feature level of its cluster.
    pub fn level(&self) -> u16 {
        self.stamp.level
    }

    /// The limits on keys and values.
    pub fn limits(&self) -> Limits {
        self.stamp.limits
    }

    /// The cluster's time.
    pub fn now_ms(&self) -> u64 {
        self.stamp.time_ms
    }

    /// Executes a command. Any reply but OK is an error.
    pub fn execute(&mut self, args: &[&[u8]]) -> Result<(), Error> {
        let mut batch = GroupBuilder::new(Rule::All);
        batch.command(args);
        let stamp = Stamp {
            seed: self.random.next(),
            ..self.stamp
        };
        let entry = Entry {
            log_id: log_id(1, self.state.position().index() + 1),
            payload: EntryPayload::Normal(Proposal::new(entry::encode(stamp, &[batch.finish()]))),
        };
        let outcomes = self.state.executor.apply(std::iter::once(&entry))?;
        let batches = outcomes.iter().flat_map(|outcome| &outcome.applied.groups);
        match batches.flatten().next() {
            Some(Reply::Ok) => self.state.flush_if_full(),
            Some(Reply::Error(text)) => Err(Error::Refused(text.to_string())),
            other => Err(Error::Refused(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Makes the data durable, and the directory that of a member.
    pub fn finish(self) -> Result<(), Error> {
        bootstrap(self.dir, self.state, self.member, 0, &self.random).map(drop)
    }
}
