//! The cluster that is imported into, or one shard. Every unanswered request is sent again after a
//! failover, so all requests must be idempotent.

use kvd::env::stopwatch;
use kvd::exit;
use kvd_core::keyspace::{KEY_BYTES_MAX, Limits};
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::resp::Reply;

use super::{Failed, Result};
use crate::client::retry::{COPY_PATIENCE, retry};
use crate::client::shards::Shard;
use crate::client::{Cause, Cluster, Endpoint, REPLY_TIME, field, integer, items, text};

pub(super) struct Target {
    pub(super) cluster: Cluster,
    /// Its name, if the cluster has shards.
    pub(super) shard: Option<String>,
    pub(super) limits: Limits,
    /// The cluster's feature level.
    pub(super) level: u16,
    pub(super) clock: Clock,
    /// It presents itself as a Redis Cluster.
    pub(super) is_cluster: bool,
}

/// The cluster's time. A wrong clock on the importer's machine must not expire keys.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    origin_ms: u64,
}

impl Clock {
    pub(super) fn starting_at(now_ms: u64) -> Self {
        Clock {
            origin_ms: now_ms.saturating_sub(stopwatch().as_millis() as u64),
        }
    }

    pub(super) fn now_ms(self) -> u64 {
        self.origin_ms + stopwatch().as_millis() as u64
    }
}

/// The reply of IMPORT STATUS.
pub(super) struct Status {
    pub(super) state: String,
    pub(super) number: u64,
    pub(super) source: String,
    pub(super) sequence: u64,
    pub(super) position: String,
    pub(super) wants_cutover: bool,
    pub(super) is_vacant: bool,
}

impl Status {
    pub(super) fn is_running(&self) -> bool {
        matches!(&*self.state, "loading" | "following")
    }
}

impl Target {
    /// Learns the cluster's limits, level, time and members. A node that is unreachable now is not retried.
    pub(super) fn connect(endpoint: &Endpoint) -> Result<Self> {
        let failed =
            |error| Failed::broken(endpoint, error).hint("--addr names a node of the kvd cluster");
        let mut client = endpoint.connect(REPLY_TIME).map_err(failed)?;
        let mut ask = |args: &[&str]| match client.call(args).map_err(failed)? {
            Reply::Error(text) => Err(Failed::refused(format!("{endpoint}: {text}"))),
            reply => Ok(reply),
        };
        let (limit, time) = (ask(&["CONFIG", "GET", "max-entry-bytes"])?, ask(&["TIME"])?);
        let number = |reply, at: usize| items(reply).get(at).and_then(integer);
        let (Some(limit @ 1..), Some(seconds), Some(micros)) =
            (number(&limit, 1), number(&time, 0), number(&time, 1))
        else {
            return Err(
                Failed::refused(format!("{endpoint} is not a kvd node that can import"))
                    .hint("--addr names a node of the kvd cluster"),
            );
        };
        let clock = Clock::starting_at(seconds.saturating_mul(1000).saturating_add(micros / 1000));
        // A user who may not run INFO gets an error only if the source has data of a later level.
        let level = ask(&["INFO", "raft"])
            .ok()
            .and_then(|info| feature_level(&info));
        let mut cluster = Cluster::new(endpoint, &[]);
        Ok(Target {
            shard: None,
            limits: Limits {
                key_bytes_max: limit.min(KEY_BYTES_MAX as u64),
                value_bytes_max: limit,
            },
            level: level.unwrap_or(FEATURE_LEVEL),
            clock,
            is_cluster: cluster.discover(),
            cluster,
        })
    }

    /// The same for one shard, whose members are known.
    pub(super) fn of_shard(shard: &Shard) -> Result<Self> {
        let member = shard
            .member()
            .map_err(|error| Failed::line(exit::IO, error))?;
        let target = Target::connect(member).map_err(|error| error.at(shard.name()))?;
        Ok(Target {
            shard: Some(shard.name().to_owned()),
            cluster: Cluster::new(member, &shard.members),
            ..target
        })
    }

    /// The shard's name and a colon, to begin a message with.
    pub(super) fn prefix(&self) -> String {
        (self.shard.as_ref()).map_or(String::new(), |name| format!("{name}: "))
    }

    /// The member that is in use.
    pub(super) fn member(&self) -> Endpoint {
        self.cluster.member().clone()
    }

    pub(super) fn status(&mut self) -> Result<Status> {
        let reply = self.call(&["IMPORT", "STATUS"])?;
        let field = |name| field(&reply, name);
        Ok(Status {
            state: text(field("state")),
            number: integer(field("number")).unwrap_or(0),
            source: text(field("source")).replace(char::is_control, " "),
            sequence: integer(field("sequence")).unwrap_or(0),
            position: text(field("position")),
            wants_cutover: integer(field("cutover")) == Some(1),
            is_vacant: integer(field("vacant")) == Some(1),
        })
    }

    /// Sends a request after all earlier ones have succeeded. An error reply is an error.
    pub(super) fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply> {
        self.settle(0)?;
        self.cluster.send(args);
        self.receive()
    }

    /// Waits until at most `count` requests are unanswered.
    pub(super) fn settle(&mut self, count: usize) -> Result<()> {
        while self.cluster.unanswered() > count {
            self.receive()?;
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<Reply> {
        retry(COPY_PATIENCE, || {
            self.cluster.receive().map_err(|mut failed| {
                failed.message = failed.message.trim_start_matches("ERR ").to_owned();
                // The login has worked before, so this counts as a failed connection.
                if failed.cause == Cause::Login && self.cluster.member().has_login() {
                    failed.code = exit::IO;
                }
                failed.at(self.prefix() + self.cluster.member().addr())
            })
        })
    }
}

fn feature_level(info: &Reply) -> Option<u16> {
    let info = text(info);
    let (_, rest) = info.split_once("raft_feature_level:")?;
    rest.lines().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::scripted;

    #[test]
    fn a_login_that_is_refused_midway_keeps_the_released_exit_code() {
        for (password, refusal, code) in [
            (Some("old"), "WRONGPASS invalid password", exit::IO),
            (None, "NOAUTH Authentication required.", exit::CONFIG),
        ] {
            let node = scripted::server(format!("-{refusal}\r\n")).or_login(None, password);
            let mut target = Target {
                cluster: Cluster::new(&node, &[]),
                shard: None,
                limits: Limits::default(),
                level: FEATURE_LEVEL,
                clock: Clock::starting_at(0),
                is_cluster: false,
            };
            let failed = target.call(&["IMPORT", "STATUS"]).unwrap_err();
            assert!(failed.message.ends_with(refusal), "{failed}");
            assert_eq!(failed.code, code, "{refusal}");
        }
    }
}
