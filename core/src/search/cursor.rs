//! Divides the rows of an aggregation into pages. All come from one view, and the server keeps those
//! after the first page.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::aggregate::Fields;
use super::results::{ResultRow, reply};
use super::schema::Schema;
use crate::allowance;
use crate::resp::writer::Aggregate;
use crate::resp::{self, OutputBuffer, Protocol, Reply, refusal};

/// The rows of a page without COUNT, and the default and longest MAXIDLE, as in Redis.
const COUNT_DEFAULT: usize = 1000;
pub(crate) const IDLE_MS_MAX: u64 = 300_000;

/// A page ends early at this size.
pub const PAGE_BYTES_MAX: usize = 16 << 20;

/// What a row and each of its fields take besides their bytes.
const FIXED_BYTES: usize = 48;

/// WITHCURSOR. A zero asks for the default.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CursorOptions {
    pub(super) count: usize,
    pub(super) idle_ms: u64,
    /// The user could not read a further page, so the first one must have all rows.
    pub(crate) is_one_page: bool,
}

/// Keeps the later rows of one query.
pub trait CursorSink {
    /// Takes a map.
    fn add(&self, row: &Reply) -> Result<(), Reply>;

    /// Returns the id of the cursor.
    fn finish(&self, paging: Paging) -> u64;
}

/// What the later pages of a cursor have in common.
pub struct Paging {
    pub count: usize,
    pub idle_max: Duration,
    total: u64,
    pub(crate) schema: Arc<Schema>,
}

impl Paging {
    /// The reply with some rows of a [`CursorSink`]. The last has the `id` 0.
    pub fn reply(&self, rows: Vec<Reply>, id: u64, protocol: Protocol) -> Reply {
        let fields = |row| match row {
            Reply::Map(pairs) => pairs,
            _ => Vec::new(),
        };
        let rows = rows.into_iter().map(fields);
        Reply::Array(vec![
            reply_of(self.total, rows, protocol),
            Reply::Int(id as i64),
        ])
    }

    /// The bytes of [`Self::reply`] before and after its rows, of which it has `count`.
    pub fn frame(&self, count: usize, id: u64, protocol: Protocol) -> [OutputBuffer; 2] {
        let mut head = OutputBuffer::new();
        let mut end = OutputBuffer::new();
        head.put_aggregate(Aggregate::Array, 2, protocol);
        if let Reply::Map(fields) = reply(self.total, Vec::new(), protocol) {
            head.put_aggregate(Aggregate::Map, fields.len(), protocol);
            let mut out = &mut head;
            for (name, value) in &fields {
                resp::write(name, protocol, out);
                if *name == Reply::bulk("results") {
                    out.put_aggregate(Aggregate::Array, count, protocol);
                    out = &mut end;
                } else {
                    resp::write(value, protocol, out);
                }
            }
        } else {
            head.put_aggregate(Aggregate::Array, 1 + count, protocol);
            resp::write(&Reply::Int(self.total as i64), protocol, &mut head);
        }
        resp::write(&Reply::Int(id as i64), protocol, &mut end);
        [head, end]
    }
}

/// A row of a [`CursorSink`] as it stands in a [frame](Paging::frame).
pub fn framed_row(row: Reply, protocol: Protocol) -> Reply {
    match protocol {
        Protocol::Resp2 => row,
        Protocol::Resp3 => Reply::fields([
            ("extra_attributes", row),
            ("values", Reply::Array(Vec::new())),
        ]),
    }
}

fn reply_of(
    total: u64,
    rows: impl Iterator<Item = Vec<(Reply, Reply)>>,
    protocol: Protocol,
) -> Reply {
    let rows = rows.map(|fields| ResultRow {
        fields: Some(fields),
        ..ResultRow::default()
    });
    reply(total, rows.collect(), protocol)
}

pub(super) fn pairs(fields: Vec<(Bytes, Reply)>) -> Vec<(Reply, Reply)> {
    fields
        .into_iter()
        .map(|(name, value)| (Reply::Bulk(name), value))
        .collect()
}

/// Collects the reply of FT.AGGREGATE. Without COUNT, it has all rows if they fit.
pub(super) struct FirstPage<'a> {
    options: Option<CursorOptions>,
    sink: Option<&'a dyn CursorSink>,
    pub(super) rows: Vec<Fields>,
    bytes: usize,
    bytes_max: usize,
    has_more: bool,
}

impl<'a> FirstPage<'a> {
    pub(super) fn new(
        options: Option<CursorOptions>,
        sink: Option<&'a dyn CursorSink>,
        bytes_max: usize,
    ) -> Self {
        FirstPage {
            options,
            sink,
            rows: Vec::new(),
            bytes: 0,
            bytes_max,
            has_more: false,
        }
    }

    pub(super) fn add(&mut self, row: Fields) -> Result<(), Reply> {
        let paged = self.options.filter(|options| !options.is_one_page);
        let count = paged.map_or(0, |options| options.count);
        if self.has_more || count > 0 && (self.rows.len() == count || self.bytes >= PAGE_BYTES_MAX)
        {
            return self.keep_for_later(row);
        }
        let sizes = row
            .iter()
            .map(|(name, value)| FIXED_BYTES + name.len() + value.bytes());
        self.bytes += FIXED_BYTES + sizes.sum::<usize>();
        self.rows.push(row);
        if self.bytes > self.bytes_max {
            if paged.is_none() || self.rows.len() == 1 {
                return refusal(format!(
                    "ERR the aggregation needs more than {} bytes",
                    self.bytes_max
                ));
            }
            for row in self.rows.split_off(COUNT_DEFAULT.min(self.rows.len() - 1)) {
                self.keep_for_later(row)?;
            }
        }
        Ok(allowance::reserve(0)?)
    }

    fn keep_for_later(&mut self, row: Fields) -> Result<(), Reply> {
        self.has_more = true;
        let sink = self
            .sink
            .ok_or(Reply::error("ERR only a connection can open a cursor"))?;
        sink.add(&Reply::Map(pairs(row)))
    }

    pub(super) fn finish(self, total: u64, schema: &Arc<Schema>, protocol: Protocol) -> Reply {
        let page = reply_of(total, self.rows.into_iter().map(pairs), protocol);
        let Some(CursorOptions { count, idle_ms, .. }) = self.options else {
            return page;
        };
        let paging = Paging {
            count: if count == 0 { COUNT_DEFAULT } else { count },
            idle_max: Duration::from_millis(if idle_ms == 0 {
                IDLE_MS_MAX
            } else {
                idle_ms.min(IDLE_MS_MAX)
            }),
            total,
            schema: schema.clone(),
        };
        let id = self
            .sink
            .filter(|_| self.has_more)
            .map_or(0, |sink| sink.finish(paging));
        Reply::Array(vec![page, Reply::Int(id as i64)])
    }
}
