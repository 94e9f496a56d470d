//! The rows of a cursor, in RESP3 and in pieces of whole rows.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use kvd_core::resp::{self, OutputBuffer, Protocol, Reply, ReplyDecoder};
use kvd_core::search::cursor::PAGE_BYTES_MAX;
use tokio::time::timeout;

use crate::node::SpooledPiece;

/// An idle cursor has at most two pieces of about this size in memory.
const PIECE_BYTES: usize = 32 << 10;
const READ_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct StoredRows {
    pieces: VecDeque<RowPiece>,
    count: usize,
}

/// Its rows are either in `memory` or `spooled`.
#[derive(Default)]
struct RowPiece {
    count: usize,
    bytes: usize,
    memory: OutputBuffer,
    spooled: Option<SpooledPiece>,
}

impl StoredRows {
    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn uses_spool(&self) -> bool {
        self.pieces.iter().any(|piece| piece.spooled.is_some())
    }

    pub(super) fn push(&mut self, row: &Reply) {
        let mut last = self
            .pieces
            .pop_back_if(|last| last.bytes < PIECE_BYTES)
            .unwrap_or_default();
        last.push(row);
        self.pieces.push_back(last);
        self.count += 1;
    }

    /// Passes the last piece to `store` if the last row has filled it.
    pub(super) fn spool_full_piece(
        &mut self,
        store: impl FnOnce(&OutputBuffer) -> io::Result<SpooledPiece>,
    ) -> io::Result<()> {
        if let Some(last) = self
            .pieces
            .back_mut()
            .filter(|last| last.memory.len() >= PIECE_BYTES)
        {
            last.spooled = Some(store(&std::mem::take(&mut last.memory))?);
        }
        Ok(())
    }

    /// Removes the first `count` rows, or fewer large ones. It reads only the piece that it divides.
    pub(super) async fn split_page(&mut self, count: usize) -> io::Result<StoredRows> {
        let mut page = StoredRows::default();
        let mut bytes = 0;
        while page.count < count
            && bytes < PAGE_BYTES_MAX
            && let Some(mut piece) = self.pieces.pop_front()
        {
            if piece.count > count - page.count {
                let rows = piece.read().await?;
                let (wanted, rest) = rows.split_at(count - page.count);
                self.pieces.push_front(RowPiece::of(rest));
                piece = RowPiece::of(wanted);
            }
            bytes += piece.bytes;
            page.count += piece.count;
            page.pieces.push_back(piece);
        }
        self.count -= page.count;
        Ok(page)
    }

    /// Removes the rows of the first piece.
    pub(super) async fn take_piece(&mut self) -> io::Result<Vec<Reply>> {
        let piece = self.pieces.pop_front().unwrap_or_default();
        self.count -= piece.count;
        piece.read().await
    }
}

impl RowPiece {
    fn of(rows: &[Reply]) -> Self {
        let mut piece = RowPiece::default();
        for row in rows {
            piece.push(row);
        }
        piece
    }

    fn push(&mut self, row: &Reply) {
        resp::write(row, Protocol::Resp3, &mut self.memory);
        self.bytes = self.memory.len();
        self.count += 1;
    }

    async fn read(self) -> io::Result<Vec<Reply>> {
        let mut decoder = ReplyDecoder::new();
        if let Some(spooled) = self.spooled {
            let read = timeout(READ_TIME_MAX, spooled.take()).await?;
            decoder.feed(&read.map_err(io::Error::other)??);
        }
        for chunk in self.memory.chunks() {
            decoder.feed(chunk);
        }
        let mut rows = Vec::with_capacity(self.count);
        for _ in 0..self.count {
            let row = decoder.next().map_err(io::Error::other)?;
            rows.push(row.ok_or(io::ErrorKind::UnexpectedEof)?);
        }
        Ok(rows)
    }
}
