//! All users of a cluster. They are one system value, so that a node can replace its copy at once.
//!
//! ```text
//! users  = version (LF name TAB record)*      in the order of the names
//! record = id (TAB rule)*
//! ```
//!
//! Numbers are decimal. The version counts changes, and an id is the version that created the user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::user::{DEFAULT_USER, User};

/// The name of the system value.
pub const USERS_KEY: &str = "acl";

/// The parsed users. `default` is among them only once ACL SETUSER has changed it.
#[derive(Default)]
pub struct Users {
    pub version: u64,
    pub stored: Bytes,
    pub by_name: BTreeMap<Bytes, Arc<User>>,
    fingerprints: BTreeSet<u64>,
}

impl Users {
    /// The fingerprint of a node's own `default` user.
    pub const LOCAL_DEFAULT: u64 = 0;

    /// Whether the user with this fingerprint exists and is unchanged.
    pub fn has_grant(&self, fingerprint: u64) -> bool {
        match fingerprint {
            Self::LOCAL_DEFAULT => !self.by_name.contains_key(DEFAULT_USER),
            _ => self.fingerprints.contains(&fingerprint),
        }
    }

    /// Parses another version, sharing the users that have not changed. `None` if it is damaged.
    pub fn successor(&self, stored: Bytes) -> Option<Users> {
        let (old, new) = (Records::decode(&self.stored)?, Records::decode(&stored)?);
        let mut by_name = BTreeMap::new();
        for (name, record) in new.by_name {
            let user = match old.by_name.get(name) == Some(&record) {
                true => self.by_name.get(name)?.clone(),
                false => {
                    let mut user = decode_user(record)?;
                    user.fingerprint = fingerprint(name, record);
                    Arc::new(user)
                }
            };
            by_name.insert(stored.slice_ref(name), user);
        }
        Some(Users {
            version: new.version,
            stored: stored.clone(),
            fingerprints: by_name.values().map(|user| user.fingerprint).collect(),
            by_name,
        })
    }
}

/// Another cluster's users, as the successor of `own`. `None` if either is damaged.
pub(crate) fn adopt_users(own: &[u8], theirs: &[u8]) -> Option<Vec<u8>> {
    Users::default().successor(Bytes::copy_from_slice(theirs))?;
    let mut records = Records::decode(theirs)?;
    records.version = records.version.max(Records::decode(own)?.version) + 1;
    Some(records.encode())
}

fn fingerprint(name: &[u8], record: &[u8]) -> u64 {
    let digest = Sha256::digest([name, b"\t", record].concat());
    u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// The stored value, split but not parsed.
#[derive(Default)]
pub(super) struct Records<'a> {
    pub(super) version: u64,
    pub(super) by_name: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Records<'a> {
    /// An empty value has version 0 and no users.
    pub(super) fn decode(stored: &'a [u8]) -> Option<Self> {
        if stored.is_empty() {
            return Some(Records::default());
        }
        let mut lines = stored.split(|byte| *byte == b'\n');
        let split =
            |line: &'a [u8]| memchr::memchr(b'\t', line).map(|at| (&line[..at], &line[at + 1..]));
        Some(Records {
            version: number(lines.next()?)?,
            by_name: lines.map(split).collect::<Option<_>>()?,
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut stored = self.version.to_string().into_bytes();
        for (name, record) in &self.by_name {
            for part in [b"\n", *name, b"\t", *record] {
                stored.extend_from_slice(part);
            }
        }
        stored
    }
}

pub(super) fn encode_user(user: &User) -> Vec<u8> {
    [user.id.to_string().into_bytes(), user.rules().join(&b'\t')].join(&b'\t')
}

pub(super) fn decode_user(record: &[u8]) -> Option<User> {
    let (mut user, mut fields) = (User::default(), record.split(|byte| *byte == b'\t'));
    user.id = number(fields.next()?)?;
    fields.try_for_each(|rule| user.apply(rule)).ok()?;
    Some(user)
}

fn number(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}
