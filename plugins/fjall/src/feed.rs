//! Reads a view as a [`Feed`], for compaction.

use std::collections::VecDeque;

use kvd_plugin_api::{Feed, Flow, Range, Result, View};

/// Bytes of entries read by one scan.
const CHUNK_BYTES: usize = 1 << 20;

/// All entries of a view in key order.
pub(crate) struct ViewFeed<'a, V> {
    view: &'a V,
    chunk: VecDeque<(Vec<u8>, Vec<u8>)>,
    /// The start of the next scan; `None` after the last.
    resume_at: Option<Vec<u8>>,
}

impl<'a, V: View> ViewFeed<'a, V> {
    pub(crate) fn new(view: &'a V) -> Self {
        ViewFeed {
            view,
            chunk: VecDeque::new(),
            resume_at: Some(Vec::new()),
        }
    }
}

impl<V: View> Feed for ViewFeed<'_, V> {
    fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> Result<bool> {
        if self.chunk.is_empty()
            && let Some(from) = self.resume_at.take()
        {
            let range = Range {
                from: &from,
                to: None,
                reverse: false,
            };
            let mut bytes = 0;
            self.view.scan(range, &mut |key, value| {
                if bytes >= CHUNK_BYTES {
                    self.resume_at = Some(key.to_vec());
                    return Flow::Stop;
                }
                bytes += key.len() + value.len();
                self.chunk.push_back((key.to_vec(), value.to_vec()));
                Flow::Continue
            })?;
        }
        let Some((key, value)) = self.chunk.pop_front() else {
            return Ok(false);
        };
        out(&key, &value);
        Ok(true)
    }
}
