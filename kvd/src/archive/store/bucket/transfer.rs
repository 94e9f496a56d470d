//! Reads and writes an object in parts, so that memory is bounded and a failure costs one part.

use std::io::{self, ErrorKind, Read, Write};

use bytes::{Buf as _, Bytes};
use futures_util::TryStreamExt as _;
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;
use object_store::{GetOptions, MultipartId, ObjectStore as _, ObjectStoreExt as _, PutPayload};

use super::client::Client;
use super::{BucketLimits, Fill};

/// How often a part is tried when its failure would waste the earlier ones.
const ATTEMPTS: usize = 3;

fn persist<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..ATTEMPTS {
        match attempt() {
            Err(error) if error.kind() == ErrorKind::Other => {}
            outcome => return outcome,
        }
    }
    attempt()
}

/// Reads by ranges, so that no connection waits for a slow reader.
pub(super) struct Download<'a> {
    client: &'a Client,
    path: Path,
    range_bytes: u64,
    part: Bytes,
    next: u64,
    size: u64,
}

impl<'a> Download<'a> {
    pub(super) fn new(client: &'a Client, path: Path, limits: BucketLimits) -> Self {
        Download {
            client,
            path,
            range_bytes: limits.part_bytes,
            part: Bytes::new(),
            next: 0,
            size: u64::MAX,
        }
    }

    /// The next range, or as much of it as came before the connection broke.
    fn fetch(&mut self) -> io::Result<Bytes> {
        let options = GetOptions {
            range: Some((self.next..self.size.min(self.next + self.range_bytes)).into()),
            ..GetOptions::default()
        };
        let (client, mut part) = (self.client, Vec::new());
        let fetched = client.wait(async {
            let result = client.s3().get_opts(&self.path, options).await?;
            self.size = result.meta.size;
            let mut chunks = result.into_stream();
            while let Some(chunk) = chunks.try_next().await? {
                part.extend_from_slice(&chunk);
            }
            Ok(())
        });
        match fetched {
            Err(error) if part.is_empty() => Err(error),
            _ => Ok(part.into()),
        }
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() && self.next < self.size {
            self.part = persist(|| self.fetch())?;
            self.next += self.part.len() as u64;
        }
        (&mut self.part).reader().read(buffer)
    }
}

/// Holds one part in memory. All parts but the last are equal, as Cloudflare's R2 requires.
pub(super) struct Upload<'a> {
    client: &'a Client,
    path: Path,
    part_bytes: usize,
    parts_max: u64,
    part: Vec<u8>,
    sent: Vec<PartId>,
    multipart: Option<MultipartId>,
}

impl<'a> Upload<'a> {
    /// For an object of about `bytes`.
    pub(super) fn new(client: &'a Client, path: Path, bytes: u64, limits: BucketLimits) -> Self {
        // Framing makes data that cannot be compressed slightly larger.
        let needed = bytes.saturating_add(bytes / 64).div_ceil(limits.parts_max);
        Upload {
            client,
            path,
            part_bytes: needed.max(limits.part_bytes) as usize,
            parts_max: limits.parts_max,
            part: Vec::new(),
            sent: Vec::new(),
            multipart: None,
        }
    }

    pub(super) fn run(mut self, fill: Fill<'_>) -> io::Result<()> {
        let written = fill(&mut self).and_then(|()| self.complete());
        if let (Err(_), Some(id)) = (&written, &self.multipart) {
            // The first error is the one to report.
            let abort = self.client.s3().abort_multipart(&self.path, id);
            let _ = self.client.wait(abort);
        }
        written
    }

    fn send_part(&mut self) -> io::Result<()> {
        let (client, path, index) = (self.client, &self.path, self.sent.len());
        if index as u64 >= self.parts_max {
            let text = format!("{path} needs more than {index} parts");
            return Err(io::Error::new(ErrorKind::FileTooLarge, text));
        }
        let id = match &mut self.multipart {
            Some(id) => id,
            none => none.insert(client.wait(client.s3().create_multipart(path))?),
        };
        let s3 = client.s3_for(&self.part)?;
        let body = PutPayload::from(std::mem::take(&mut self.part));
        let send = || client.wait(s3.put_part(path, id, index, body.clone()));
        let sent = if index == 0 { send() } else { persist(send) };
        self.sent.push(sent?);
        Ok(())
    }

    fn complete(&mut self) -> io::Result<()> {
        let client = self.client;
        let Some(id) = self.multipart.clone() else {
            let s3 = client.s3_for(&self.part)?;
            let whole = std::mem::take(&mut self.part).into();
            return client.wait(s3.put(&self.path, whole)).map(drop);
        };
        self.send_part()?;
        let parts = std::mem::take(&mut self.sent);
        let complete = client.s3().complete_multipart(&self.path, &id, parts);
        client.wait(complete).map(drop)
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes && !bytes.is_empty() {
            self.send_part()?;
            self.part.reserve_exact(self.part_bytes);
        }
        let count = bytes.len().min(self.part_bytes - self.part.len());
        self.part.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
