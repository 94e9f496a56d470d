//! The names and the contents of an archive's objects.

use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::Store;
use super::folder::Folder;
use super::store::{Fill, Object};
use crate::raft::Entry;
use crate::raft::apply::entries::history::HistoryHash;
use crate::raft::apply::entries::inspect::time_after;
use crate::raft::codec::{self, Reader};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A snapshot of the state after one entry.
    Base,
    /// Consecutive entries, during which replicated time does not fall.
    Log,
    /// A record of entries that were purged before they could be archived.
    Gap,
}

impl Kind {
    pub(crate) fn path_in(self, folder: Folder) -> String {
        let name = match self {
            Kind::Base => "base",
            Kind::Log => "log",
            Kind::Gap => "gap",
        };
        format!("{folder}/{name}")
    }
}

/// One object. The name of a [hashed](Self::is_hashed) piece determines its contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Piece {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// Replicated time after the first entry, and after the last.
    pub(crate) begin_ms: u64,
    pub(crate) end_ms: u64,
    pub(crate) kind: Kind,
    pub(crate) folder: Folder,
    /// The history hash before the first entry, and after the last. A base has the latter twice.
    pub(crate) before: HistoryHash,
    pub(crate) after: HistoryHash,
    /// These two come from a listing. The writer of a large piece sets `bytes` to its body's size.
    pub(crate) bytes: u64,
    pub(crate) modified_ms: u64,
}

impl Piece {
    /// A piece that so far covers one entry.
    pub(crate) fn at(folder: Folder, kind: Kind, index: u64, time_ms: u64) -> Self {
        Piece {
            first: index,
            last: index,
            begin_ms: time_ms,
            end_ms: time_ms,
            kind,
            folder,
            before: HistoryHash::NONE,
            after: HistoryHash::NONE,
            bytes: 0,
            modified_ms: 0,
        }
    }

    /// Whether its name says which history it is of. Otherwise it has format 1.
    pub(crate) fn is_hashed(&self) -> bool {
        self.before != HistoryHash::NONE
    }

    /// The pieces among the objects of one kind, in order.
    pub(super) fn among(objects: &[Object], folder: Folder, kind: Kind) -> Vec<Self> {
        let parse = |object| Self::parse(folder, kind, object);
        let mut pieces = Vec::from_iter(objects.iter().filter_map(parse));
        pieces.sort();
        pieces
    }

    fn parse(folder: Folder, kind: Kind, object: &Object) -> Option<Self> {
        let mut fields = object.name.strip_suffix(".lz4")?.split('-');
        let mut number = || fields.next()?.parse::<i64>().ok().map(|n| n as u64);
        let (first, last, begin_ms, end_ms) = (number()?, number()?, number()?, number()?);
        let mut hash = || u64::from_str_radix(fields.next().unwrap_or("0"), 16).ok();
        let piece = Piece {
            first,
            last,
            begin_ms,
            end_ms,
            kind,
            folder,
            before: HistoryHash(hash()?),
            after: HistoryHash(hash()?),
            bytes: object.bytes,
            modified_ms: object.modified_ms,
        };
        (first <= last && piece.name() == object.name).then_some(piece)
    }

    fn name(&self) -> String {
        let Piece { first, last, .. } = self;
        let span = format!("{first:020}-{last:020}-{}-{}", self.begin_ms, self.end_ms);
        if self.is_hashed() {
            format!("{span}-{}-{}.lz4", self.before, self.after)
        } else {
            format!("{span}.lz4")
        }
    }

    pub(crate) fn path(&self) -> String {
        format!("{}/{}", self.kind.path_in(self.folder), self.name())
    }

    /// The path is part of it, so that a file in the wrong place counts as damaged.
    fn header(&self) -> String {
        let format = if self.is_hashed() { 2 } else { 1 };
        format!("kvd archive {format} {}\n", self.path())
    }

    pub(crate) fn write(&self, store: &Store, body: Fill<'_>) -> io::Result<()> {
        store.write_sized(&self.path(), self.bytes, &mut |out| {
            let frame = FrameInfo::new()
                .block_size(BlockSize::Max256KB)
                .block_checksums(true);
            let mut out = FrameEncoder::with_frame_info(frame, out);
            out.write_all(self.header().as_bytes())?;
            body(&mut out)?;
            Ok(out.finish().map(drop)?)
        })
    }

    /// The body. A body that is cut short may just end, so its reader must notice that.
    pub(crate) fn open<'a>(&self, store: &'a Store) -> io::Result<impl Read + use<'a>> {
        let header = self.header();
        if self.bytes == 0 {
            return Err(damaged("it is empty"));
        }
        let mut body = FrameDecoder::new(store.read(&self.path())?);
        let mut found = vec![0; header.len()];
        body.read_exact(&mut found)?;
        match found == header.as_bytes() {
            true => Ok(body),
            false => Err(damaged("it was renamed, or a newer kvd wrote it")),
        }
    }

    /// All entries of a log piece.
    pub(crate) fn entries(&self, store: &Store) -> io::Result<Vec<Entry>> {
        let (mut body, mut entries) = (self.open(store)?, Vec::new());
        for index in self.first..=self.last {
            let mut length = [0; 4];
            body.read_exact(&mut length)?;
            let length = u32::from_le_bytes(length) as usize;
            let mut record = Vec::with_capacity(length.min(1 << 20));
            if (&mut body).take(length as u64).read_to_end(&mut record)? < length {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let mut record = Reader::new(Bytes::from(record));
            let log_id = codec::read_log_id(&mut record).map_err(damaged)?;
            if log_id.index != index {
                return Err(damaged(format!("it lacks entry {index}")));
            }
            let payload = codec::read_payload(record.rest()).map_err(damaged)?;
            entries.push(Entry { log_id, payload });
        }
        if self.is_hashed() && entries.iter().fold(self.before, HistoryHash::after) != self.after {
            return Err(damaged("its entries do not match its name"));
        }
        Ok(entries)
    }

    /// As [`Self::entries`], with `None` for a piece that is damaged or gone.
    pub(super) fn intact_entries(&self, store: &Store) -> io::Result<Option<Vec<Entry>>> {
        match self.entries(store) {
            Err(error) if is_damage(&error) => Ok(None),
            entries => entries.map(Some),
        }
    }

    /// Replicated time after each of its entries.
    pub(crate) fn times<'a>(&self, entries: &'a [Entry]) -> impl Iterator<Item = u64> + use<'a> {
        entries.iter().scan(self.begin_ms, |time_ms, entry| {
            *time_ms = time_after(entry, *time_ms);
            Some(*time_ms)
        })
    }

    pub(super) fn covers(&self, index: u64) -> bool {
        (self.first..=self.last).contains(&index)
    }
}

/// Appends an entry to the body of a log piece.
pub(crate) fn put_entry(body: &mut Vec<u8>, entry: &Entry) {
    let start = body.len() + 4;
    body.resize(start, 0);
    codec::put_log_id(body, &entry.log_id);
    codec::put_payload(body, &entry.payload);
    let length = u32::try_from(body.len() - start).expect("limits keep entries below 4 GiB");
    body[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

pub(super) fn damaged(reason: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason.to_string())
}

/// Whether the piece is at fault, rather than the way to it.
pub(super) fn is_damage(error: &io::Error) -> bool {
    use ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    matches!(
        error.kind(),
        InvalidData | InvalidInput | NotFound | UnexpectedEof
    )
}
