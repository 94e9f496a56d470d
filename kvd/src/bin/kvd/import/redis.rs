//! An ordinary connection to the source, and the copy by SCAN and DUMP.

use std::time::Duration;

use kvd_core::command::replicated::eval::decode_libraries;
use kvd_core::keyspace::{DATABASES, Limits};
use kvd_core::rdb::file::Key;
use kvd_core::rdb::{self, Value};
use kvd_core::resp::Reply;

use super::dataset::{Sink, add_library, offer_key};
use super::merge::Merge;
use super::skip::{Misfit, named};
use super::{Failed, Result};
use crate::client::retry::check_stop;
use crate::client::{Client, Endpoint, bytes, integer, items, text};
use kvd::progress;

/// Redis's default `repl-timeout`.
pub(super) const REPLY_TIME: Duration = Duration::from_secs(60);

/// The source may buffer this many payloads at once.
const KEYS_PER_SCAN: &str = "256";

/// Where a server gets its writes from.
pub(super) enum Upstream {
    /// It is a primary, or does not report its role.
    Clients,
    /// It is a replica whose link is up, with the time since it last received data, if reported.
    Primary(Option<Duration>),
    /// It is a replica whose link is down or still syncing.
    Lost,
}

pub(super) struct Redis {
    name: String,
    client: Client,
    db: u64,
    /// It has PEXPIRETIME. Older servers also replicate TTLs as relative times.
    pub(super) has_exact_expiry: bool,
}

impl Redis {
    pub(super) fn connect(endpoint: &Endpoint) -> Result<Self> {
        Self::connect_within(endpoint, REPLY_TIME)
    }

    /// `timeout` also limits each reply.
    pub(super) fn connect_within(endpoint: &Endpoint, timeout: Duration) -> Result<Self> {
        let client = endpoint
            .connect(timeout)
            .map_err(|error| Failed::broken(endpoint, error))?;
        let mut redis = Redis {
            name: endpoint.to_string(),
            client,
            db: 0,
            has_exact_expiry: false,
        };
        let reply = redis.try_call(&["PEXPIRETIME", ""])?;
        match reply.error_prefix() {
            Some("NOAUTH") => {
                return Err(redis
                    .refused(&reply)
                    .hint("give the source's password in its URL or with --source-password-file"));
            }
            prefix => {
                redis.has_exact_expiry =
                    matches!(prefix, None | Some("MOVED" | "ASK" | "CLUSTERDOWN"))
            }
        }
        Ok(redis)
    }

    /// The fields of a section of INFO; `None` if the server refuses it.
    pub(super) fn info(&mut self, section: &str) -> Result<Option<Vec<(String, String)>>> {
        let reply = self.try_call(&["INFO", section])?;
        let field = |line: &str| {
            line.split_once(':')
                .map(|(name, value)| (name.into(), value.into()))
        };
        Ok((!reply.is_error()).then(|| text(&reply).lines().filter_map(field).collect()))
    }

    pub(super) fn is_sharded(&mut self) -> Result<bool> {
        if let Some(fields) = self.info("cluster")? {
            return Ok(field(&fields, "cluster_enabled") == Some("1"));
        }
        // No ACL can forbid HELLO.
        let hello = self.try_call(&["HELLO", "2"])?;
        Ok(text(crate::client::field(&hello, "mode")) == "cluster")
    }

    pub(super) fn cluster_nodes(&mut self) -> Result<String> {
        self.call(&["CLUSTER", "NODES"]).map(|reply| text(&reply))
    }

    pub(super) fn upstream(&mut self) -> Result<Upstream> {
        let Some(fields) = self.info("replication")? else {
            return Ok(match items(&self.try_call(&["ROLE"])?) {
                [_, _, _, state, _] if text(state) == "connected" => Upstream::Primary(None),
                [_, _, _, _, _] => Upstream::Lost,
                _ => Upstream::Clients,
            });
        };
        Ok(match field(&fields, "master_link_status") {
            None => Upstream::Clients,
            Some("up") if field(&fields, "master_sync_in_progress") != Some("1") => {
                let seconds = field(&fields, "master_last_io_seconds_ago")
                    .and_then(|text| text.parse::<u32>().ok());
                // The server rounds down.
                Upstream::Primary(
                    seconds.map(|seconds| Duration::from_secs(u64::from(seconds) + 1)),
                )
            }
            Some(_) => Upstream::Lost,
        })
    }

    fn check_upstream(&mut self) -> Result<()> {
        match self.upstream()? {
            Upstream::Lost => Err(stale_replica(&self.name)),
            Upstream::Clients | Upstream::Primary(_) => Ok(()),
        }
    }

    /// Reads every key that exists throughout, some perhaps twice. A replica must have its link.
    pub(super) fn scan(&mut self, label: &str, limits: Limits, sink: &mut Merge<'_>) -> Result<()> {
        self.check_upstream()?;
        if self.try_call(&["SELECT", &self.db.to_string()])?.is_error() {
            sink.note("the source refuses SELECT, so only database 0 is read".into());
        }
        match self.libraries()? {
            Some(codes) => codes
                .iter()
                .try_for_each(|code| add_library(sink, self.name.clone(), code))?,
            None if self.has_exact_expiry => {
                sink.note("the source refuses FUNCTION DUMP, so functions are left out".into())
            }
            None => {}
        }
        let databases = self.databases()?;
        let bar = progress::items(label, Some(databases.iter().map(|(_, keys)| keys).sum()));
        for (db, _) in databases {
            self.for_each_name(db, |redis, names| {
                check_stop()?;
                bar.inc(names.len() as u64);
                let names = Vec::from_iter(names.iter().copied().filter(|name| sink.admits(name)));
                redis.dump(&names, limits, sink)
            })?;
        }
        self.check_upstream()
    }

    /// The code of all libraries; `None` if the server does not provide it.
    pub(super) fn libraries(&mut self) -> Result<Option<Vec<Vec<u8>>>> {
        let Reply::Bulk(payload) = self.try_call(&["FUNCTION", "DUMP"])? else {
            return Ok(None);
        };
        let codes = decode_libraries(&payload, Limits::default().value_bytes_max);
        codes.map(Some).map_err(|error| self.refused(&error))
    }

    /// The databases that have keys, with their sizes.
    pub(super) fn databases(&mut self) -> Result<Vec<(u64, u64)>> {
        let listed = self.info("keyspace")?.unwrap_or_default();
        let listed = Vec::from_iter(
            listed
                .iter()
                .filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok()),
        );
        let mut databases = Vec::new();
        // INFO may be forbidden or out of date.
        for db in
            (0..DATABASES as u64).chain(listed.iter().copied().filter(|db| *db >= DATABASES as u64))
        {
            if self.select(db)? {
                databases.extend(
                    integer(&self.call(&["DBSIZE"])?)
                        .filter(|keys| *keys > 0)
                        .map(|keys| (db, keys)),
                );
            } else if listed.contains(&db) {
                return Err(Failed::refused(format!(
                    "{}: database {db} has keys, but SELECT is refused",
                    self.name
                )));
            }
        }
        Ok(databases)
    }

    /// Visits the names in one of [`Self::databases`], a batch at a time.
    pub(super) fn for_each_name(
        &mut self,
        db: u64,
        mut visit: impl FnMut(&mut Self, &[&[u8]]) -> Result<()>,
    ) -> Result<()> {
        if !self.select(db)? {
            return Err(Failed::refused(format!(
                "{}: SELECT {db} is refused",
                self.name
            )));
        }
        let mut cursor = "0".to_owned();
        loop {
            let reply = self.call(&["SCAN", &cursor, "COUNT", KEYS_PER_SCAN])?;
            let [next, names] = items(&reply) else {
                return Err(Failed::broken(&self.name, "unexpected reply to SCAN"));
            };
            visit(self, &Vec::from_iter(items(names).iter().map(bytes)))?;
            cursor = text(next);
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    /// Those of these keys that do not exist.
    pub(super) fn absent<'k>(&mut self, db: u64, names: &[&'k [u8]]) -> Result<Vec<&'k [u8]>> {
        if !self.select(db)? {
            return Ok(names.to_vec());
        }
        names
            .iter()
            .try_for_each(|name| self.send(&[&b"EXISTS"[..], name]))?;
        let mut absent = Vec::new();
        for name in names {
            if self.receive()? == Reply::Int(0) {
                absent.push(*name);
            }
        }
        Ok(absent)
    }

    fn dump(&mut self, names: &[&[u8]], limits: Limits, sink: &mut dyn Sink) -> Result<()> {
        let (ttl, origin_ms) = match self.has_exact_expiry {
            true => ("PEXPIRETIME", 0),
            false => ("PTTL", sink.now_ms()),
        };
        for name in names {
            self.send(&[&b"DUMP"[..], name])?;
            self.send(&[ttl.as_bytes(), name])?;
        }
        for name in names {
            // Otherwise the key is gone.
            if let (Reply::Bulk(payload), Reply::Int(ms @ -1..)) =
                (self.receive()?, self.receive()?)
            {
                let expires_at_ms = (ms >= 0).then(|| ms.saturating_add_unsigned(origin_ms) as u64);
                let key = Key {
                    db: self.db,
                    name: name.to_vec(),
                    expires_at_ms,
                    offset: None,
                };
                match read_payload(&key, &payload, limits, sink) {
                    Ok(None) => {}
                    // Unlike a file, a scan can go on after a value of an unknown type.
                    Ok(Some(reason)) | Err(rdb::Error::Unsupported(reason)) => {
                        sink.misfit(Misfit::of_key(&self.name, &key, reason))?
                    }
                    Err(error) => {
                        let place = format_args!("{}: {}", self.name, named(key.db, name));
                        return Err(Failed::decoding(place, error));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether the server has this database. Some forbid even SELECT 0.
    pub(super) fn select(&mut self, db: u64) -> Result<bool> {
        if db != self.db && !self.try_call(&["SELECT", &db.to_string()])?.is_error() {
            self.db = db;
        }
        Ok(db == self.db)
    }

    pub(super) fn try_call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply> {
        self.client
            .call(args)
            .map_err(|error| Failed::broken(&self.name, error))
    }

    pub(super) fn call(&mut self, args: &[&str]) -> Result<Reply> {
        self.send(args)?;
        self.receive()
    }

    fn send(&mut self, args: &[impl AsRef<[u8]>]) -> Result<()> {
        self.client
            .send(args)
            .map_err(|error| Failed::broken(&self.name, error))
    }

    fn receive(&mut self) -> Result<Reply> {
        match self
            .client
            .receive()
            .map_err(|error| Failed::broken(&self.name, error))?
        {
            error @ Reply::Error(_) => Err(self.refused(&error)),
            reply => Ok(reply),
        }
    }

    fn refused(&self, error: &Reply) -> Failed {
        Failed::refused(format!("{}: {}", self.name, text(error)))
    }
}

fn read_payload(
    key: &Key,
    payload: &[u8],
    limits: Limits,
    sink: &mut dyn Sink,
) -> rdb::Result<Option<String>> {
    let (mut body, version) = rdb::unseal(payload).map_err(|_| rdb::Error::Malformed)?;
    let misfit = offer_key(sink, key, Value::dumped(&mut body, version, limits)?)?;
    body.is_empty()
        .then_some(misfit)
        .ok_or(rdb::Error::Malformed)
}

/// The value of one of INFO's fields.
pub(super) fn field<'a>(fields: &'a [(String, String)], wanted: &str) -> Option<&'a str> {
    let found = fields.iter().find(|(name, _)| name == wanted);
    found.map(|(_, value)| value.as_str())
}

/// The source is a replica that may lack writes of its primary.
pub(super) fn stale_replica(source: impl std::fmt::Display) -> Failed {
    Failed::refused(format_args!(
        "{source} is a replica whose link to its primary is down or still syncing, so writes may be missing"
    ))
    .hint("wait for the link, or import from the primary; if that is lost, run REPLICAOF NO ONE on the replica")
}
