//! The replicated script cache, in system keys:
//!
//! ```text
//! lua:s:SHA       1 if SCRIPT LOAD has pinned the script, else 0
//! lua:b:SHA       its body
//! lua:q:NUMBER    body length u64 | SHA: the scripts that EVAL added, oldest first
//! lua:cache       scripts u64 | first NUMBER u64 | next NUMBER u64 | queued bytes u64
//! ```

use bytes::Bytes;

use super::{Catalog, damaged};
use crate::command::Failure;
use crate::keyspace::{Txn, View};

/// The limits on scripts that only EVAL has added. Clients that build scripts from their arguments
/// would otherwise fill the disk.
const QUEUED_MAX: u64 = if cfg!(test) { 3 } else { 10_000 };
const QUEUED_BYTES_MAX: u64 = 64 << 20;

const STATUS: &str = "lua:s:";
const BODY: &str = "lua:b:";
const TOTALS: &str = "lua:cache";

const PINNED: &[u8] = &[1];
const SHA_DIGITS: usize = 40;

#[derive(Default)]
struct Totals {
    scripts: u64,
    first: u64,
    next: u64,
    bytes: u64,
}

impl Totals {
    fn read(view: &View<'_>) -> Result<Self, Failure> {
        let Some(stored) = view.system(TOTALS)? else {
            return Ok(Totals::default());
        };
        let numbers: [[u8; 8]; 4] = stored.as_chunks().0.try_into().map_err(|_| damaged())?;
        let [scripts, first, next, bytes] = numbers.map(u64::from_le_bytes);
        Ok(Totals {
            scripts,
            first,
            next,
            bytes,
        })
    }

    fn encode(&self) -> Vec<u8> {
        [self.scripts, self.first, self.next, self.bytes]
            .map(u64::to_le_bytes)
            .concat()
    }
}

fn key(prefix: &str, sha: &[u8]) -> String {
    let mut key = [prefix, &String::from_utf8_lossy(sha)].concat();
    key.make_ascii_lowercase();
    key
}

fn queue_key(number: u64) -> String {
    format!("lua:q:{number:016x}")
}

pub fn is_cached(view: &View<'_>, sha: &[u8]) -> Result<bool, Failure> {
    Ok(sha.len() == SHA_DIGITS && view.system(&key(STATUS, sha))?.is_some())
}

/// The body of a script that is cached.
pub fn script_body(view: &View<'_>, sha: &[u8]) -> Result<Bytes, Failure> {
    view.system(&key(BODY, sha))?.ok_or_else(damaged)
}

pub fn cached_scripts(view: &View<'_>) -> Result<u64, Failure> {
    Ok(Totals::read(view)?.scripts)
}

/// The SHA of each cached script, and whether it is pinned.
pub(crate) fn list_scripts(view: &View<'_>) -> Result<Vec<(String, bool)>, Failure> {
    let scripts = view.systems(STATUS)?.into_iter();
    let describe =
        |(key, status): (String, Bytes)| (key[STATUS.len()..].to_owned(), status == PINNED);
    Ok(scripts.map(describe).collect())
}

pub(super) fn flush(txn: &mut Txn<'_>) -> Result<(), Failure> {
    let totals = Totals::read(&txn.view())?;
    for (status, _) in txn.view().systems(STATUS)? {
        txn.set_system(&key(BODY, &status.as_bytes()[STATUS.len()..]), None);
        txn.set_system(&status, None);
    }
    for number in totals.first..totals.next {
        txn.set_system(&queue_key(number), None);
    }
    txn.set_system(TOTALS, None);
    Ok(())
}

impl Catalog<'_, '_> {
    /// Caches a script. A pinned one is never evicted.
    pub fn add_script(&mut self, sha: &[u8], body: &[u8], pin: bool) -> Result<(), Failure> {
        if let Some(status) = self.txn.view().system(&key(STATUS, sha))? {
            if pin && status != PINNED {
                self.set(&key(STATUS, sha), Some(PINNED));
            }
            return Ok(());
        }
        let mut totals = Totals::read(&self.txn.view())?;
        if !pin {
            let len = body.len() as u64;
            totals.bytes += len;
            while totals.first < totals.next
                && (totals.next - totals.first >= QUEUED_MAX || totals.bytes > QUEUED_BYTES_MAX)
            {
                self.evict_oldest(&mut totals)?;
            }
            self.set(
                &queue_key(totals.next),
                Some(&[&len.to_le_bytes(), sha].concat()),
            );
            totals.next += 1;
        }
        totals.scripts += 1;
        self.set(&key(STATUS, sha), Some(&[u8::from(pin)]));
        self.set(&key(BODY, sha), Some(body));
        self.set(TOTALS, Some(&totals.encode()));
        Ok(())
    }

    fn evict_oldest(&mut self, totals: &mut Totals) -> Result<(), Failure> {
        let queued = self
            .txn
            .view()
            .system(&queue_key(totals.first))?
            .unwrap_or_default();
        let (len, sha) = queued.split_first_chunk().ok_or_else(damaged)?;
        self.set(&queue_key(totals.first), None);
        totals.first += 1;
        totals.bytes = totals.bytes.saturating_sub(u64::from_le_bytes(*len));
        if self.txn.view().system(&key(STATUS, sha))?.as_deref() != Some(PINNED) {
            self.set(&key(STATUS, sha), None);
            self.set(&key(BODY, sha), None);
            totals.scripts = totals.scripts.saturating_sub(1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemoryEngine;

    #[test]
    fn the_oldest_unpinned_scripts_are_evicted() {
        let engine = MemoryEngine::new();
        let mut txn = Txn::new(&engine, 1, 1, 0, Default::default()).unwrap();
        // Upper case pins.
        for name in *b"AbcBdef" {
            Catalog::new(&mut txn, &mut |_, _| {})
                .add_script(&[name; SHA_DIGITS], b"return 1", name.is_ascii_uppercase())
                .unwrap();
        }
        let cached =
            (b'a'..=b'f').filter(|name| is_cached(&txn.view(), &[*name; SHA_DIGITS]).unwrap());
        assert_eq!(cached.collect::<Vec<_>>(), b"abdef");
        assert_eq!(cached_scripts(&txn.view()).unwrap(), 5);
        flush(&mut txn).unwrap();
        assert_eq!(txn.view().systems("lua:").unwrap(), []);
    }
}
