//! The names and the contents of an archive's objects.

use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::Store;
use super::store::{Fill, Object};
use crate::raft::Entry;
use crate::raft::codec::{self, Reader};

const MAGIC: &str = "kvd archive 1";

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
    pub(crate) fn folder(self, cluster: u128) -> String {
        let name = match self {
            Kind::Base => "base",
            Kind::Log => "log",
            Kind::Gap => "gap",
        };
        format!("{cluster:032x}/{name}")
    }
}

pub(super) fn cluster_of(folder: &str) -> Option<u128> {
    let cluster = u128::from_str_radix(folder, 16).ok()?;
    (format!("{cluster:032x}") == folder).then_some(cluster)
}

/// One object. Only committed entries are archived, so its name determines its contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Piece {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// Replicated time after the first entry, and after the last.
    pub(crate) begin_ms: u64,
    pub(crate) end_ms: u64,
    pub(crate) kind: Kind,
    pub(crate) cluster: u128,
    /// These two come from a listing. The writer of a large piece sets `bytes` to its body's size.
    pub(crate) bytes: u64,
    pub(crate) modified_ms: u64,
}

impl Piece {
    /// A piece that so far covers one entry.
    pub(crate) fn at(cluster: u128, kind: Kind, index: u64, time_ms: u64) -> Self {
        Piece {
            first: index,
            last: index,
            begin_ms: time_ms,
            end_ms: time_ms,
            kind,
            cluster,
            bytes: 0,
            modified_ms: 0,
        }
    }

    /// The pieces of one kind in order, except those that begin before entry `from`.
    pub(crate) fn list(
        store: &Store,
        cluster: u128,
        kind: Kind,
        from: u64,
    ) -> io::Result<Vec<Self>> {
        let after = match from {
            0 => String::new(),
            _ => format!("{from:020}"),
        };
        let objects = store.list(&kind.folder(cluster), &after)?;
        let parsed = objects
            .iter()
            .map(|found| Self::parse(cluster, kind, found));
        let mut pieces = Vec::from_iter(parsed.flatten());
        pieces.sort();
        Ok(pieces)
    }

    fn parse(cluster: u128, kind: Kind, object: &Object) -> Option<Self> {
        let numbers = object.name.strip_suffix(".lz4")?.split('-');
        let mut numbers = numbers.map(|text| text.parse::<i64>().ok().map(|n| n as u64));
        let piece = Piece {
            first: numbers.next()??,
            last: numbers.next()??,
            begin_ms: numbers.next()??,
            end_ms: numbers.next()??,
            kind,
            cluster,
            bytes: object.bytes,
            modified_ms: object.modified_ms,
        };
        (piece.first <= piece.last && piece.name() == object.name).then_some(piece)
    }

    fn name(&self) -> String {
        let Piece { first, last, .. } = self;
        format!(
            "{first:020}-{last:020}-{}-{}.lz4",
            self.begin_ms, self.end_ms
        )
    }

    pub(crate) fn path(&self) -> String {
        format!("{}/{}", self.kind.folder(self.cluster), self.name())
    }

    /// The path is part of it, so that a file in the wrong place counts as damaged.
    fn header(&self) -> String {
        format!("{MAGIC} {}\n", self.path())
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
        Ok(entries)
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
