//! A cache that is too small for its keys, beside keys that look alike but must stay.
//!
//! Each client writes and reads keys of its own, so it knows the values that one may have. A key may
//! be missing only if the log has the eviction of such a value. The driver therefore also passes the
//! log's commands to [`CacheHistory::add_logged`].

use std::collections::{BTreeMap, BTreeSet};

use kvd::outcome::Fate;
use kvd::resp::Reply;

use crate::history;

/// The clients of a run.
pub const CLIENTS: usize = 3;

/// The value of `cache-prefixes`.
pub const PREFIX: &str = "cache:";

/// The limit. It holds about half of the keys.
pub const LIMIT_BYTES: u64 = 8 << 10;

const KEYS_PER_CLIENT: u64 = 24;
const VALUE_BYTES_MIN: u64 = 100;
const VALUE_BYTES_MAX: u64 = 300;

/// What a string counts beside its key and value, and what its TTL adds.
const KEY_OVERHEAD_BYTES: u64 = 62;
const TTL_BYTES: u64 = 8;

/// In 2100, so that no jump of a clock reaches it.
const DEADLINE: &str = "4102444800";

/// Numbers the writes of a run. A value begins with its number.
type WriteId = u64;

/// The requests and replies of one run, and the commands in its log.
#[derive(Default)]
pub struct CacheHistory {
    /// The policy evicts only keys with a TTL.
    is_volatile: bool,
    last_id: WriteId,
    registers: BTreeMap<String, Register>,
    misses: Vec<Miss>,
    violation: Option<String>,
    /// By key and log index.
    logged_writes: BTreeMap<(String, u64), BTreeSet<WriteId>>,
    /// The key of each victim, and the log index of the write that it names.
    victims: BTreeSet<(String, u64)>,
}

#[derive(Default)]
struct Register {
    /// The value that was last acknowledged or read, with its length.
    known: Option<(WriteId, usize)>,
    /// The writes of unknown outcome, which may take effect at any time.
    unknown: BTreeSet<WriteId>,
}

/// A read that found no key.
struct Miss {
    key: String,
    /// The value that had to be there, unless one of `unknown` had replaced it.
    known: WriteId,
    unknown: BTreeSet<WriteId>,
}

impl CacheHistory {
    /// Even seeds evict any key with the prefix, and odd ones only those with a TTL.
    pub fn new(seed: u64) -> Self {
        CacheHistory {
            is_volatile: !seed.is_multiple_of(2),
            ..CacheHistory::default()
        }
    }

    /// The value of `maxmemory-policy`.
    pub fn policy(&self) -> &'static str {
        if self.is_volatile {
            "volatile-lru"
        } else {
            "allkeys-lru"
        }
    }

    /// Picks a client's next request from a random number.
    pub fn next(&mut self, client: usize, chance: u64) -> Vec<String> {
        let key = key(client, chance % KEYS_PER_CLIENT);
        let chance = chance / KEYS_PER_CLIENT;
        if chance.is_multiple_of(2) {
            return vec!["GET".to_owned(), key];
        }
        let bytes = VALUE_BYTES_MIN + chance / 2 % (VALUE_BYTES_MAX - VALUE_BYTES_MIN);
        self.write(key, bytes)
    }

    /// Writes that fill the cache of a healed cluster. No value becomes shorter by them.
    pub fn final_writes(&mut self) -> Vec<Vec<String>> {
        keys().map(|key| self.write(key, VALUE_BYTES_MAX)).collect()
    }

    /// The reads of all keys, once eviction has ended.
    pub fn final_reads() -> Vec<Vec<String>> {
        keys().map(|key| vec!["GET".to_owned(), key]).collect()
    }

    fn write(&mut self, key: String, bytes: u64) -> Vec<String> {
        self.last_id += 1;
        let value = format!("{:.<width$}", self.last_id, width = bytes as usize);
        let ttl = has_ttl(&key).then_some(["EXAT", DEADLINE].map(str::to_owned));
        let command = ["SET".to_owned(), key, value].into_iter();
        command.chain(ttl.into_iter().flatten()).collect()
    }

    /// Records a request's reply; `None` means that the connection was lost.
    pub fn record(&mut self, request: &[String], reply: Option<&Reply>) {
        let key = &request[1];
        let register = self.registers.entry(key.clone()).or_default();
        let written = request.get(2).map(|value| (id_of(value), value.len()));
        match (history::fate(reply), written, reply) {
            (Some(Fate::NotDone), ..) | (Some(Fate::Unknown), None, _) => {}
            (Some(Fate::Unknown), Some((id, _)), _) => drop(register.unknown.insert(id)),
            (None, Some(_), Some(Reply::Ok)) => register.known = written,
            (None, None, Some(Reply::Null)) => {
                if let Some((id, _)) = register.known.take() {
                    self.misses.push(Miss {
                        key: key.clone(),
                        known: id,
                        unknown: register.unknown.clone(),
                    });
                }
            }
            (None, None, Some(Reply::Bulk(value))) => {
                let id = id_of(&String::from_utf8_lossy(value));
                let is_known = register.known.is_some_and(|(known, _)| known == id);
                if !is_known && !register.unknown.remove(&id) {
                    let violation = format!("{key} has the old or invented value {id}");
                    self.violation.get_or_insert(violation);
                }
                register.known = Some((id, value.len()));
            }
            _ => {
                let violation = format!("{request:?} was answered with {reply:?}");
                self.violation.get_or_insert(violation);
            }
        }
    }

    /// Takes a command of entry `index`. An eviction is `EVICT key WRITTEN index`.
    pub fn add_logged(&mut self, index: u64, args: &[&str]) {
        match args {
            ["SET", key, value, ..] if key.starts_with(PREFIX) => {
                let writes = self.logged_writes.entry(((*key).to_owned(), index));
                writes.or_default().insert(id_of(value));
            }
            ["EVICT", key, "WRITTEN", written] => {
                let written = written.parse().expect("a log index");
                self.victims.insert(((*key).to_owned(), written));
            }
            _ => {}
        }
    }

    fn may_be_evicted(&self, key: &str) -> bool {
        key.starts_with(PREFIX) && (has_ttl(key) || !self.is_volatile)
    }

    /// Checks the history against the log.
    ///
    /// # Errors
    ///
    /// A protected key was chosen, a key is missing without its eviction, or a value is wrong.
    pub fn check(&self) -> Result<(), String> {
        if let Some((key, _)) = self
            .victims
            .iter()
            .find(|(key, _)| !self.may_be_evicted(key))
        {
            return Err(format!("the protected key {key} is a victim"));
        }
        if let Some(violation) = &self.violation {
            return Err(violation.clone());
        }
        match self.misses.iter().find(|miss| !self.explains(miss)) {
            Some(Miss { key, known, .. }) => Err(format!(
                "{key} is missing, but the log evicts neither its value {known} nor a later one"
            )),
            None => Ok(()),
        }
    }

    /// Whether the log evicts the known value, or one of unknown outcome that was logged after it.
    fn explains(&self, miss: &Miss) -> bool {
        let all_indexes = (miss.key.clone(), 0)..=(miss.key.clone(), u64::MAX);
        let writes = self.logged_writes.range(all_indexes);
        let mut since_known = writes.skip_while(|(_, ids)| !ids.contains(&miss.known));
        since_known.any(|(write, ids)| {
            self.victims.contains(write)
                && (ids.contains(&miss.known) || !ids.is_disjoint(&miss.unknown))
        })
    }

    /// How often a client has found its key missing so far.
    pub fn misses(&self) -> usize {
        self.misses.len()
    }

    /// Checks a member's count, after the final reads through that member.
    ///
    /// # Errors
    ///
    /// It is not the size of the keys that were read, or more was evicted than the limit asks for.
    pub fn check_count(&self, used_bytes: u64) -> Result<(), String> {
        let size_of = |(key, register): (&String, &Register)| {
            let (_, value_bytes) = register.known.filter(|_| self.may_be_evicted(key))?;
            let ttl_bytes = if has_ttl(key) { TTL_BYTES } else { 0 };
            Some(KEY_OVERHEAD_BYTES + ttl_bytes + (key.len() + value_bytes) as u64)
        };
        let true_bytes: u64 = self.registers.iter().filter_map(size_of).sum();
        if used_bytes != true_bytes {
            return Err(format!(
                "the count is {used_bytes} bytes, but the keys take {true_bytes}"
            ));
        }
        if !(LIMIT_BYTES - 3 * VALUE_BYTES_MAX..=LIMIT_BYTES).contains(&true_bytes) {
            return Err(format!(
                "the count is {used_bytes} bytes, which is no full cache"
            ));
        }
        Ok(())
    }
}

/// Two of a client's keys lack the prefix, and two lack the TTL.
fn key(client: usize, number: u64) -> String {
    match number {
        0 | 1 => format!("session:{client}:{number}"),
        2 | 3 => format!("{PREFIX}lasting:{client}:{number}"),
        _ => format!("{PREFIX}{client}:{number}"),
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..CLIENTS).flat_map(|client| (0..KEYS_PER_CLIENT).map(move |number| key(client, number)))
}

fn has_ttl(key: &str) -> bool {
    !key.contains("lasting")
}

/// 0, which no write has, for a value without a number. `kvd archive find` quotes a long one.
fn id_of(value: &str) -> WriteId {
    let digits = value.trim_start_matches('"').split('.').next();
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "cache:0:9";

    /// Writes the values 1 and 2 in the entries 10 and 20, and then misses the key.
    fn with_a_miss(key: &str, second_reply: Option<Reply>) -> CacheHistory {
        let mut history = CacheHistory::new(1);
        for (index, reply) in [(10, Some(Reply::Ok)), (20, second_reply)] {
            let request = history.write(key.to_owned(), 100);
            history.record(&request, reply.as_ref());
            let args: Vec<_> = request.iter().map(String::as_str).collect();
            history.add_logged(index, &args);
        }
        history.record(&["GET".to_owned(), key.to_owned()], Some(&Reply::Null));
        history
    }

    #[test]
    fn a_miss_needs_the_eviction_of_a_value_that_the_key_may_have_had() {
        let mut history = with_a_miss(KEY, Some(Reply::Ok));
        assert!(history.check().unwrap_err().contains("missing"));
        history.add_logged(30, &["EVICT", KEY, "WRITTEN", "10"]);
        assert!(history.check().unwrap_err().contains("missing"));
        history.add_logged(31, &["EVICT", KEY, "WRITTEN", "20"]);
        assert_eq!(history.check(), Ok(()));

        for written in ["10", "20"] {
            let mut history = with_a_miss(KEY, None);
            history.add_logged(30, &["EVICT", KEY, "WRITTEN", written]);
            assert_eq!(history.check(), Ok(()));
        }
    }

    #[test]
    fn the_eviction_of_an_unknown_write_does_not_excuse_the_loss_of_a_later_one() {
        let mut history = with_a_miss(KEY, None);
        history.add_logged(30, &["EVICT", KEY, "WRITTEN", "20"]);
        let request = history.write(KEY.to_owned(), 100);
        history.record(&request, Some(&Reply::Ok));
        history.add_logged(40, &["SET", KEY, &request[2]]);
        history.record(&["GET".to_owned(), KEY.to_owned()], Some(&Reply::Null));
        assert!(history.check().unwrap_err().contains("missing"));
    }

    #[test]
    fn no_eviction_excuses_a_protected_key() {
        for key in ["session:0:0", "cache:lasting:0:2"] {
            let mut history = with_a_miss(key, Some(Reply::Ok));
            history.add_logged(30, &["EVICT", key, "WRITTEN", "20"]);
            assert!(history.check().unwrap_err().contains("protected"));
        }
    }

    #[test]
    fn an_evicted_value_must_not_come_back() {
        let mut history = with_a_miss(KEY, Some(Reply::Ok));
        history.add_logged(30, &["EVICT", KEY, "WRITTEN", "20"]);
        let old = Reply::bulk("2...");
        history.record(&["GET".to_owned(), KEY.to_owned()], Some(&old));
        assert!(history.check().unwrap_err().contains("old"));
    }
}
