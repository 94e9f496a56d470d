//! Keeps a source's commands away from skipped keys.
//!
//! A key that a command would give a part of its value, or derive from a skipped key, is deleted and
//! skipped too. It comes back when the source deletes or overwrites it.

use kvd_core::command::replicated::ingest::keys::keys_of;
use kvd_core::command::replicated::ingest::records::{Change, Reader, command_named};
use kvd_core::keyspace::{DATABASES, Db, Limits};
use kvd_core::rdb::{ITEM_ROOM_BYTES, quoted};
use kvd_core::resp::number;

use super::{Skipped, key_misfit, named};
use crate::import::session::Batch;

type Args<'a> = &'a [&'a [u8]];

/// A key of a command.
#[derive(PartialEq)]
struct Key<'a> {
    db: u64,
    name: &'a [u8],
    is_written: bool,
    is_overwritten: bool,
}

/// Handles one command.
struct Filter<'a> {
    skipped: &'a mut Skipped,
    limits: Limits,
    now_ms: u64,
    batch: &'a mut Batch,
}

impl Skipped {
    /// Adds to `batch` what can be applied of a command that arrived at `now_ms`.
    pub(in crate::import) fn filter(
        &mut self,
        (db, now_ms, args): (u64, u64, Args<'_>),
        limits: Limits,
        batch: &mut Batch,
    ) {
        Filter {
            skipped: self,
            limits,
            now_ms,
            batch,
        }
        .command(db, args);
    }

    /// Skips the keys of the command that `error` blames, such as an APPEND beyond the limit, and returns
    /// the batch to send instead. `None` if the error identifies no command.
    pub(in crate::import) fn without_failed(
        &mut self,
        batch: &Batch,
        error: &str,
        limits: Limits,
    ) -> Option<Batch> {
        let mut reader = Reader::new(&batch.records.bytes);
        let changes = Vec::from_iter(std::iter::from_fn(|| reader.change().ok()?));
        let mut blamed = changes.iter().enumerate().filter_map(|(at, change)| {
            let Change::Command(db, _, args) = change else {
                return None;
            };
            let (_, reason) = error.split_once(&command_named(db.number().into(), args))?;
            Some((
                at,
                keys(db.number().into(), args)?,
                reason.strip_prefix(": ")?,
            ))
        });
        let (failed, failed_keys, reason) = blamed.next()?;
        // A key is skipped by a DEL, so a failed one cannot be helped.
        let is_del = matches!(&changes[failed], Change::Command(.., args) if args[0] == b"DEL");
        if is_del || blamed.any(|(_, keys, _)| keys != failed_keys) {
            return None;
        }
        // The batch has passed the filter of the other keys, as they were at each of its commands.
        let (mut more, mut rest) = (Skipped::default(), Batch::default());
        for (at, change) in changes.into_iter().enumerate() {
            match change {
                Change::Command(db, now_ms, args) => {
                    let mut filter = Filter {
                        skipped: &mut more,
                        limits,
                        now_ms,
                        batch: &mut rest,
                    };
                    match at == failed {
                        true => filter.give_up(db.number().into(), &args, &failed_keys, reason),
                        false => filter.command(db.number().into(), &args),
                    }
                }
                Change::Libraries(libraries) => {
                    let owned = |(library, code): (_, &[u8])| (library, code.to_vec());
                    (rest.records).libraries(&Vec::from_iter(libraries.into_iter().map(owned)));
                }
            }
        }
        self.is_used |= more.is_used;
        self.found.append(&mut more.found);
        for (db, mut keys) in more.keys {
            self.keys.entry(db).or_default().append(&mut keys);
        }
        Some(rest)
    }
}

impl Filter<'_> {
    fn command(&mut self, db: u64, args: Args<'_>) {
        let name = args[0].to_ascii_uppercase();
        let Some(keys) = keys(db, args) else {
            return self.unsupported(db, &name, args);
        };
        if keys.is_empty() {
            return self.without_keys(db, &name, args);
        }
        let absent = keys.iter().find(|key| self.is_absent(key));
        let too_long = self.too_long(args);
        if absent.is_none() && too_long.is_none() {
            return self.emit(db, args);
        }
        let reason = too_long.clone().unwrap_or_else(|| {
            let key = absent.unwrap_or(&keys[0]);
            format!("it needs the skipped {}", named(key.db, key.name))
        });
        // No skipped value is needed, and the result can be stored.
        let fits = too_long.is_none()
            && keys.iter().all(|key| match key.is_overwritten {
                true => self.misfit(key).is_none(),
                false => !self.is_absent(key),
            });
        match (&name[..], &args[1..]) {
            (b"DEL" | b"UNLINK", _) => keys.iter().for_each(|key| self.delete(key)),
            (b"MSET" | b"MSETNX", pairs) => {
                for [key, value] in pairs.as_chunks::<2>().0 {
                    self.command(db, &[b"SET", key, value]);
                }
            }
            (b"MSETEX", [_, rest @ ..]) => {
                let (pairs, options) = rest.split_at(2 * keys.len());
                for pair in pairs.as_chunks::<2>().0 {
                    self.command(db, &[&[&b"SET"[..]][..], pair, options].concat());
                }
            }
            (b"SET", [_, _, options @ ..]) if has(options, b"KEEPTTL") => {
                self.give_up(db, args, &keys, &reason)
            }
            // The source has met the condition, and nobody needs the old value.
            (b"SET", [_, _, options @ ..]) if options.iter().any(needs_old_value) => {
                let options = options.iter().filter(|word| !needs_old_value(word));
                self.command(
                    db,
                    &Vec::from_iter(args[..3].iter().chain(options).copied()),
                );
            }
            _ if fits => {
                for key in &keys {
                    self.skipped.remove(key.db, key.name);
                }
                self.emit(db, args);
            }
            (b"RENAME" | b"RENAMENX" | b"MOVE", _)
                if keys.len() == 2 && (keys[0].db, keys[0].name) != (keys[1].db, keys[1].name) =>
            {
                self.give_up(db, args, &keys[1..], &reason);
                self.delete(&keys[0]);
            }
            (b"RPOPLPUSH" | b"LMOVE", [source, _, ends @ ..]) => {
                let is_left = ends.first().is_some_and(|end| has(&[end], b"LEFT"));
                self.command(db, &[if is_left { b"LPOP" } else { b"RPOP" }, source]);
                self.give_up(db, args, &keys[1..], &reason);
            }
            (b"SMOVE", [source, destination, member]) => {
                self.command(db, &[b"SREM", source, member]);
                self.command(db, &[b"SADD", destination, member]);
            }
            _ if keys.iter().any(|key| key.is_written) => self.give_up(db, args, &keys, &reason),
            _ => {}
        }
    }

    /// Follows the commands on whole databases, which may be beyond kvd's.
    fn without_keys(&mut self, db: u64, name: &[u8], args: Args<'_>) {
        let is_stored = |db: u64| db < DATABASES as u64;
        match (name, &args[1..]) {
            (b"FLUSHALL", _) => self.skipped.keys.clear(),
            (b"FLUSHDB", _) => {
                self.skipped.keys.remove(&db);
                if !is_stored(db) {
                    return;
                }
            }
            (b"SWAPDB", [a, b]) => {
                let (a, b) = (database(a), database(b));
                let keys = &mut self.skipped.keys;
                for (db, moved) in [(b, keys.remove(&a)), (a, keys.remove(&b))] {
                    keys.insert(db, moved.unwrap_or_default());
                }
                let (low, high) = (a.min(b), a.max(b));
                if is_stored(low) && !is_stored(high) {
                    self.emit(low, &[b"FLUSHDB"]);
                    let reason = format!(
                        "SWAPDB has moved the keys of database {low} to {high}: kvd has only {DATABASES} databases"
                    );
                    self.skipped.found.push((None, reason));
                }
                if !is_stored(high) {
                    return;
                }
            }
            _ => {}
        }
        self.emit(if is_stored(db) { db } else { 0 }, args);
    }

    /// A module's command usually writes the key in its first argument. A search index has no key.
    fn unsupported(&mut self, db: u64, name: &[u8], args: Args<'_>) {
        const REASON: &str = "kvd does not support this command";
        if self.skipped.commands.insert(name.to_vec()) {
            self.give_up(db, args, &[], REASON);
        }
        let is_search = name.starts_with(b"FT.") || name.starts_with(b"_FT.");
        if let Some(name) = args.get(1).filter(|_| !is_search) {
            let key = Key {
                db,
                name,
                is_written: true,
                is_overwritten: false,
            };
            self.give_up(db, args, &[key], REASON);
        }
    }

    /// Drops a command, and skips the keys that it writes.
    fn give_up(&mut self, db: u64, args: Args<'_>, keys: &[Key<'_>], reason: &str) {
        if !keys.iter().any(|key| key.is_written) {
            let reason = format!("{}: {reason}", command_named(db, args));
            return self.skipped.found.push((None, reason));
        }
        for key in keys.iter().filter(|key| key.is_written) {
            if !self.skipped.contains(key.db, key.name) {
                let reason = (self.misfit(key))
                    .unwrap_or_else(|| format!("written by {}: {reason}", quoted(args[0])));
                self.delete(key);
                self.skipped.insert(key.db, key.name, reason.clone());
                let key = Some((key.db, key.name.to_vec()));
                self.skipped.found.push((key, reason));
            }
        }
    }

    fn delete(&mut self, key: &Key<'_>) {
        match self.is_absent(key) {
            true => self.skipped.remove(key.db, key.name),
            false => self.emit(key.db, &[b"DEL", key.name]),
        }
    }

    fn is_absent(&self, key: &Key<'_>) -> bool {
        self.skipped.contains(key.db, key.name) || self.misfit(key).is_some()
    }

    fn misfit(&self, key: &Key<'_>) -> Option<String> {
        key_misfit(key.db, key.name, self.limits)
    }

    fn too_long(&self, args: Args<'_>) -> Option<String> {
        let limit = self.limits.value_bytes_max;
        let lengths = || args.iter().map(|arg| arg.len() as u64);
        (lengths().any(|len| len > limit) || lengths().sum::<u64>() > limit + ITEM_ROOM_BYTES)
            .then(|| format!("the command is longer than {limit} bytes (--max-entry-bytes)"))
    }

    fn emit(&mut self, db: u64, args: Args<'_>) {
        let db = Db::new(db).expect("the keys of other databases are skipped");
        self.batch.command(db, self.now_ms, args);
    }
}

/// The keys of a command that runs in `db`; `None` if kvd does not have it.
fn keys<'a>(db: u64, args: &[&'a [u8]]) -> Option<Vec<Key<'a>>> {
    let mut keys = Vec::from_iter(keys_of(args)?.into_iter().map(|key| Key {
        db,
        name: key.name,
        is_written: key.is_written,
        is_overwritten: key.is_overwritten,
    }));
    if let [verb, name, to] = args
        && has(&[verb], b"MOVE")
    {
        keys.push(Key {
            db: database(to),
            name,
            is_written: true,
            is_overwritten: true,
        });
    } else if has(&args[..1], b"COPY")
        && let Some(pair) = args[3..].windows(2).rfind(|pair| has(&pair[..1], b"DB"))
    {
        keys[1].db = database(pair[1]);
    }
    Some(keys)
}

fn needs_old_value(option: &&[u8]) -> bool {
    has(&[option], b"XX") || has(&[option], b"GET")
}

fn database(word: &[u8]) -> u64 {
    number::parse_int(word).unwrap_or(-1) as u64
}

fn has(words: Args<'_>, wanted: &[u8]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        key_bytes_max: 4,
        value_bytes_max: 10,
    };

    fn filtered(skipped: &mut Skipped, lines: &str) -> Batch {
        let mut batch = Batch::default();
        for line in lines.split("; ") {
            let (db, line) = line.split_once(": ").unwrap_or(("0", line));
            let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
            skipped.filter((db.parse().unwrap(), 0, &args), LIMITS, &mut batch);
        }
        batch
    }

    fn shown(batch: &Batch) -> String {
        let (mut reader, mut lines) = (Reader::new(&batch.records.bytes), Vec::new());
        while let Some(Change::Command(_, _, args)) = reader.change().unwrap() {
            lines.push(String::from_utf8(args.join(&b' ')).unwrap());
        }
        lines.join("; ")
    }

    fn names(skipped: Skipped) -> String {
        let keys = skipped.into_misfits("").filter_map(|misfit| misfit.key);
        Vec::from_iter(keys.map(|(db, name)| format!("{db}:{}", name.escape_ascii()))).join(" ")
    }

    #[test]
    fn a_skipped_key_stays_out_until_it_is_deleted_or_overwritten() {
        for (lines, applied, left) in [
            ("APPEND s x; INCR a", "INCR a", "0:s"),
            ("UNLINK a s; INCR s", "DEL a; INCR s", ""),
            ("SET s 1 XX PXAT 5", "SET s 1 PXAT 5", ""),
            ("SET s 1 KEEPTTL", "", "0:s"),
            ("MSET a 1 b 01234567890", "SET a 1; DEL b", "0:b 0:s"),
            ("RENAME s a; INCR s", "DEL a; INCR s", "0:a"),
            ("RENAME a longer", "DEL a", "0:longer 0:s"),
            ("SDIFFSTORE a b s", "DEL a", "0:a 0:s"),
            ("SDIFFSTORE s a s", "", "0:s"),
            ("SDIFFSTORE s a b", "SDIFFSTORE s a b", ""),
            ("RENAME a s; INCR s", "RENAME a s; INCR s", ""),
            ("RENAME s s", "", "0:s"),
            ("SETEX s 9 1", "SETEX s 9 1", ""),
            ("SET s 1 GET", "SET s 1", ""),
            ("SET s 01234567890 XX", "", "0:s"),
            (
                "MSETEX 2 a 1 longer 2 PXAT 5",
                "SET a 1 PXAT 5",
                "0:longer 0:s",
            ),
            (
                "LMOVE a s LEFT RIGHT; SMOVE s b m",
                "LPOP a; SADD b m",
                "0:s",
            ),
            ("MOVE a 16; COPY b c DB 17", "DEL a", "0:s 16:a 17:c"),
            ("16: SET a 1; 16: MOVE a 1", "DEL a", "0:s 1:a"),
            ("16: SET a 1; 16: FLUSHDB; SWAPDB 0 1", "SWAPDB 0 1", "1:s"),
            ("16: SET a 1; SWAPDB 0 16", "FLUSHDB", "0:a 16:s"),
            ("16: FLUSHALL; INCR s", "FLUSHALL; INCR s", ""),
            ("TS.ADD a 1 1; FT.SUGADD b", "DEL a", "0:a 0:s"),
            ("JSON.SET a . 1; JSON.DEL s .b", "JSON.SET a . 1", "0:s"),
        ] {
            let mut skipped = Skipped::default();
            skipped.insert(0, b"s", String::new());
            assert_eq!(shown(&filtered(&mut skipped, lines)), applied, "{lines}");
            assert_eq!(names(skipped), left, "{lines}");
        }
    }

    #[test]
    fn a_failed_command_takes_only_its_own_keys_out_of_the_batch() {
        let mut skipped = Skipped::default();
        let batch = filtered(
            &mut skipped,
            "APPEND a x; APPEND b x; COPY b c; XGROUP DESTROY d g; XGROUP DESTROY e g",
        );
        let blame = |start| format!("the source's command {start} in database 0: too long");
        let mut without = |start| skipped.without_failed(&batch, &blame(start), LIMITS);
        assert!(without("\"XGROUP\" \"DESTROY\"").is_none());
        let rest = shown(&without("\"APPEND\" \"b\"").unwrap());
        assert!(
            rest.starts_with("APPEND a x; DEL b; DEL c; XGROUP"),
            "{rest}"
        );
        assert_eq!(names(skipped), "0:b 0:c");
    }
}
