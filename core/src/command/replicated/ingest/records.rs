//! The records in the steps of an import. They are logged; see docs/internals/log-format.md.
//!
//! The importer decodes the RDB file, so a new RDB version needs no feature level, and a collection can
//! be cut after any item.

use crate::command::args::owned;
use crate::command::replicated::eval::{Library, parse_name};
use crate::keyspace::collection::{put_sized, put_varint, sized, varint};
use crate::keyspace::types::stream::{Consumer, Deduplication, Group, History, Id, Pending, Token};
use crate::keyspace::{Db, Kind};
use crate::rdb::file::Key;
use crate::rdb::{Error, Item, Result, Visitor, ensure, non_negative, quoted};

const KEY: u8 = 1;
const COMMAND: u8 = 2;
const LIBRARIES: u8 = 3;

// The items, which follow a key.
const ELEMENT: u8 = 16;
const SCORED: u8 = 17;
const FIELD: u8 = 18;
const ENTRY: u8 = 19;
const HISTORY: u8 = 20;
const GROUP: u8 = 21;
const CONSUMER: u8 = 22;
const PENDING: u8 = 23;
const TOKEN: u8 = 24;
const DEDUPLICATION: u8 = 25;

#[derive(Default)]
pub struct Writer {
    pub bytes: Vec<u8>,
}

impl Writer {
    /// Starts a value, or continues the one that the step before has left unfinished.
    pub fn key(&mut self, key: &Key, kind: Kind, continues: bool) {
        let (expiry, offset) = (optional(key.expires_at_ms), optional(key.offset));
        self.put(
            KEY,
            &[key.db, kind.code().into(), continues.into(), expiry, offset],
            &[&key.name],
        );
    }

    /// Removes a key that earlier steps have begun: it becomes a string that expired at time 0.
    pub fn retract(&mut self, key: &Key) {
        let expired = Key {
            expires_at_ms: Some(0),
            ..key.clone()
        };
        self.key(&expired, Kind::String, false);
        self.item(&Item::Element(b""));
    }

    pub fn item(&mut self, item: &Item<'_>) {
        match *item {
            Item::Element(element) => self.put(ELEMENT, &[], &[element]),
            Item::Scored(member, score) => self.put(SCORED, &[score.to_bits()], &[member]),
            Item::Field(name, value, at_ms) => self.put(FIELD, &[optional(at_ms)], &[name, value]),
            Item::Entry(id, fields) => {
                self.put(ENTRY, &[id.ms, id.sequence, fields.len() as u64], fields)
            }
            Item::History(history) => {
                let (last, deleted) = (history.last_id, history.max_deleted_id);
                let added = history.entries_added;
                self.put(
                    HISTORY,
                    &[last.ms, last.sequence, deleted.ms, deleted.sequence, added],
                    &[],
                );
            }
            Item::Group {
                name,
                group,
                has_counter,
            } => {
                let (id, read) = (group.last_delivered_id, optional(group.entries_read));
                self.put(
                    GROUP,
                    &[id.ms, id.sequence, read, has_counter.into()],
                    &[name],
                );
            }
            Item::Consumer {
                group,
                name,
                consumer,
            } => {
                self.put(
                    CONSUMER,
                    &[consumer.seen_ms, optional(consumer.active_ms)],
                    &[group, name],
                );
            }
            Item::Pending { group, ref pending } => {
                let id = pending.id;
                let numbers = [id.ms, id.sequence, pending.delivered_ms, pending.deliveries];
                self.put(PENDING, &numbers, &[&pending.consumer, group]);
            }
            Item::Token(token, id) => {
                self.put(TOKEN, &[id.ms, id.sequence], &[token.producer, token.name])
            }
            Item::Deduplication(it) => {
                let numbers = [it.duration_seconds, it.capacity, it.added, it.duplicates];
                self.put(DEDUPLICATION, &numbers, &[]);
            }
        }
    }

    /// `now_ms` is when the importer received the command.
    pub fn command(&mut self, db: Db, now_ms: u64, args: &[&[u8]]) {
        self.put(
            COMMAND,
            &[db.number().into(), now_ms, args.len() as u64],
            args,
        );
    }

    /// Adds or replaces libraries, each given with its code.
    pub fn libraries(&mut self, libraries: &[(Library, Vec<u8>)]) {
        self.put(LIBRARIES, &[libraries.len() as u64], &[]);
        for (library, code) in libraries {
            for string in [library.name.as_bytes(), &library.encode(), code] {
                put_sized(&mut self.bytes, string);
            }
        }
    }

    fn put(&mut self, tag: u8, numbers: &[u64], strings: &[&[u8]]) {
        self.bytes.push(tag);
        numbers
            .iter()
            .for_each(|number| put_varint(&mut self.bytes, *number));
        strings
            .iter()
            .for_each(|string| put_sized(&mut self.bytes, string));
    }
}

/// How the error of a step names the command that has failed.
pub fn command_named(db: u64, args: &[&[u8]]) -> String {
    let start = Vec::from_iter(args.iter().take(2).map(|arg| quoted(arg))).join(" ");
    format!("the source's command {start} in database {db}")
}

fn optional(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number + 1)
}

/// What [`Writer::key`] wrote.
pub(super) struct Head<'a> {
    pub(super) db: Db,
    pub(super) kind: Kind,
    pub(super) continues: bool,
    pub(super) expires_at_ms: Option<u64>,
    pub(super) offset: Option<u64>,
    pub(super) name: &'a [u8],
}

pub enum Change<'a> {
    /// The database, the time and at least one argument.
    Command(Db, u64, Vec<&'a [u8]>),
    Libraries(Vec<(Library, &'a [u8])>),
}

/// Decodes records from a client, so it checks whatever the RDB decoder guarantees.
pub struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Reader { bytes, at: 0 }
    }

    pub(super) fn key(&mut self) -> Result<Option<Head<'a>>> {
        let Some(tag) = self.tag(0) else {
            return Ok(None);
        };
        ensure(tag == KEY)?;
        Ok(Some(Head {
            db: self.db()?,
            kind: self
                .tag(0)
                .and_then(Kind::from_code)
                .ok_or(Error::Malformed)?,
            continues: self.number()? == 1,
            expires_at_ms: self.optional()?,
            offset: self.optional()?,
            name: self.string()?,
        }))
    }

    /// Visits the items up to the next key.
    pub(super) fn items(&mut self, visit: &mut Visitor<'_>) -> Result<()> {
        while let Some(tag) = self.tag(ELEMENT) {
            if tag == ENTRY {
                let (id, fields) = (self.id()?, self.strings()?);
                ensure(fields.len().is_multiple_of(2))?;
                visit(Item::Entry(id, &fields))?;
            } else {
                visit(self.item(tag)?)?;
            }
        }
        Ok(())
    }

    pub fn change(&mut self) -> Result<Option<Change<'a>>> {
        Ok(match self.tag(0) {
            None => None,
            Some(COMMAND) => Some(Change::Command(self.db()?, self.signed()?, self.strings()?)),
            Some(LIBRARIES) => {
                let libraries = (0..self.number()?).map(|_| self.library());
                Some(Change::Libraries(libraries.collect::<Result<_>>()?))
            }
            Some(_) => return Err(Error::Malformed),
        })
    }

    fn item(&mut self, tag: u8) -> Result<Item<'a>> {
        Ok(match tag {
            ELEMENT => Item::Element(self.string()?),
            SCORED => {
                let score = f64::from_bits(self.number()?);
                ensure(!score.is_nan())?;
                Item::Scored(self.string()?, score)
            }
            FIELD => {
                let at_ms = self.optional()?;
                Item::Field(self.string()?, self.string()?, at_ms)
            }
            HISTORY => Item::History(History {
                last_id: self.id()?,
                max_deleted_id: self.id()?,
                entries_added: self.signed()?,
            }),
            GROUP => Item::Group {
                group: Group {
                    last_delivered_id: self.id()?,
                    entries_read: self.optional()?,
                },
                has_counter: self.number()? == 1,
                name: self.string()?,
            },
            CONSUMER => Item::Consumer {
                consumer: Consumer {
                    seen_ms: self.signed()?,
                    active_ms: self.optional()?,
                },
                group: self.string()?,
                name: self.string()?,
            },
            PENDING => Item::Pending {
                pending: Pending {
                    id: self.id()?,
                    delivered_ms: self.signed()?,
                    deliveries: self.signed()?,
                    consumer: owned(self.string()?),
                    release: None,
                },
                group: self.string()?,
            },
            TOKEN => {
                let (id, producer, name) = (self.id()?, self.string()?, self.string()?);
                Item::Token(Token { producer, name }, id)
            }
            DEDUPLICATION => Item::Deduplication(Deduplication {
                duration_seconds: self.number()?,
                capacity: self.number()?,
                added: self.signed()?,
                duplicates: self.signed()?,
            }),
            _ => return Err(Error::Malformed),
        })
    }

    fn library(&mut self) -> Result<(Library, &'a [u8])> {
        let name = parse_name(self.string()?).map_err(|_| Error::Malformed)?;
        let library = Library::decode(name, self.string()?).map_err(|_| Error::Malformed)?;
        Ok((library, self.string()?))
    }

    /// Takes the next byte, unless it is below `least`.
    fn tag(&mut self, least: u8) -> Option<u8> {
        let tag = *self.bytes.get(self.at).filter(|tag| **tag >= least)?;
        self.at += 1;
        Some(tag)
    }

    fn number(&mut self) -> Result<u64> {
        varint(self.bytes, &mut self.at).ok_or(Error::Malformed)
    }

    /// A number that replies show as a signed one.
    fn signed(&mut self) -> Result<u64> {
        non_negative(self.number()?)
    }

    fn optional(&mut self) -> Result<Option<u64>> {
        self.number()?.checked_sub(1).map(non_negative).transpose()
    }

    fn db(&mut self) -> Result<Db> {
        Db::new(self.number()?).ok_or(Error::Malformed)
    }

    fn id(&mut self) -> Result<Id> {
        Ok(Id {
            ms: self.number()?,
            sequence: self.number()?,
        })
    }

    fn string(&mut self) -> Result<&'a [u8]> {
        sized(self.bytes, &mut self.at).ok_or(Error::Malformed)
    }

    /// At least one string, after their count.
    fn strings(&mut self) -> Result<Vec<&'a [u8]>> {
        let count = self.number()?;
        ensure(count > 0)?;
        (0..count).map(|_| self.string()).collect()
    }
}
