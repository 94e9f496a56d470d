//! An archive in an S3-compatible bucket.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{
    ClientConfigKey, GetOptions, MultipartUpload, ObjectStore as _, ObjectStoreExt as _,
    RetryConfig,
};
use tokio::runtime::{Builder, Runtime};

use super::{Fill, Object, Objects};

/// The size of one request's body. A request has 30 s, and is repeated as a whole.
const PART_BYTES: usize = 8 << 20;

/// An upload has at most 10,000 parts, so the size of a part doubles after this many.
const PARTS_PER_SIZE: usize = 1000;

/// The HTTP client's own runtime, so that the store can be called from any worker or subcommand.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).thread_name("kvd-archive");
    builder.enable_all().build()
});

pub(super) struct Bucket {
    client: AmazonS3,
    prefix: String,
    runtime: &'static Runtime,
}

fn failed(error: object_store::Error) -> io::Error {
    let kind = match error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        _ => ErrorKind::Other,
    };
    // The reason, such as a refused connection, is at the end of the chain.
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |e| e.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let mut text = error.to_string();
    if !text.contains(&cause) {
        text = format!("{text}: {cause}");
    }
    io::Error::new(kind, text.replace(char::is_control, " "))
}

impl Bucket {
    pub(super) fn open(name: &str, prefix: &str) -> io::Result<Self> {
        let runtime = RUNTIME.as_ref().map_err(|error| error.kind())?;
        // The HTTP client uses the process's default, which an earlier call may have set.
        let _ = (**crate::tls::PROVIDER).clone().install_default();
        let mut builder = AmazonS3Builder::from_env()
            .with_bucket_name(name)
            .with_retry(RetryConfig {
                max_retries: 3,
                retry_timeout: Duration::from_secs(60),
                ..RetryConfig::default()
            });
        // As in Amazon's own tools, an http:// endpoint needs no further setting.
        let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint]
            .iter()
            .find_map(|key| builder.get_config_value(key));
        match endpoint.as_deref().map(reqwest::Url::parse) {
            None => {}
            Some(Ok(url)) if url.scheme() == "https" => {}
            Some(Ok(url)) if url.scheme() == "http" => {
                let allow_http = AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp);
                builder = builder.with_config(allow_http, "true");
            }
            Some(_) => {
                let text = "AWS_ENDPOINT_URL must be an http:// or https:// URL";
                return Err(io::Error::new(ErrorKind::InvalidInput, text));
            }
        }
        Ok(Bucket {
            client: builder.build().map_err(failed)?,
            prefix: prefix.to_owned(),
            runtime,
        })
    }

    fn path(&self, path: &str) -> io::Result<Path> {
        Path::parse(format!("{}/{path}", self.prefix)).map_err(io::Error::other)
    }

    fn wait<T>(&self, call: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        self.runtime.block_on(call).map_err(failed)
    }
}

impl Objects for Bucket {
    fn folders(&self) -> io::Result<Vec<String>> {
        let listed = self.wait(self.client.list_with_delimiter(Some(&self.path("")?)))?;
        let names = listed.common_prefixes.iter().filter_map(Path::filename);
        Ok(names.map(str::to_owned).collect())
    }

    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Object>> {
        let (offset, folder) = (self.path(&format!("{folder}/{after}"))?, self.path(folder)?);
        let listed = match after {
            "" => self.client.list(Some(&folder)),
            _ => self.client.list_with_offset(Some(&folder), &offset),
        };
        let objects = listed.map_ok(|meta| Object {
            name: meta.location.filename().unwrap_or_default().to_owned(),
            bytes: meta.size,
            modified_ms: meta.last_modified.timestamp_millis().max(0) as u64,
        });
        self.wait(objects.try_collect())
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        match self.wait(self.client.head(&self.path(path)?)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    fn read(&self, path: &str) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(Download {
            bucket: self,
            path: self.path(path)?,
            part: Bytes::new(),
            next: 0,
            size: u64::MAX,
        }))
    }

    fn write(&self, path: &str, fill: Fill<'_>) -> io::Result<()> {
        let mut upload = Upload {
            bucket: self,
            path: self.path(path)?,
            part: Vec::new(),
            parts: 0,
            multipart: None,
        };
        let written = fill(&mut upload).and_then(|()| upload.complete());
        if let (Err(_), Some(multipart)) = (&written, &mut upload.multipart) {
            // The first error is the one to report.
            let _ = self.wait(multipart.abort());
        }
        written
    }

    fn delete(&self, paths: &[String]) -> io::Result<()> {
        let paths = paths.iter().map(|path| self.path(path).map(Ok));
        let paths = stream::iter(paths.collect::<io::Result<Vec<_>>>()?).boxed();
        let deleted = self.client.delete_stream(paths);
        self.wait(deleted.try_for_each(async |_| Ok(())))
    }
}

/// Reads by ranges, so that a slow reader does not run into the time limit of a request.
struct Download<'a> {
    bucket: &'a Bucket,
    path: Path,
    part: Bytes,
    next: u64,
    size: u64,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() && self.next < self.size {
            let options = GetOptions {
                range: Some((self.next..self.size.min(self.next + PART_BYTES as u64)).into()),
                ..GetOptions::default()
            };
            (self.size, self.part) = self.bucket.wait(async {
                let result = self.bucket.client.get_opts(&self.path, options).await?;
                Ok((result.meta.size, result.bytes().await?))
            })?;
            self.next += self.part.len() as u64;
        }
        (&mut self.part).reader().read(buffer)
    }
}

struct Upload<'a> {
    bucket: &'a Bucket,
    path: Path,
    part: Vec<u8>,
    parts: usize,
    multipart: Option<Box<dyn MultipartUpload>>,
}

impl Upload<'_> {
    fn part_bytes(&self) -> usize {
        PART_BYTES << (self.parts / PARTS_PER_SIZE)
    }

    fn send_part(&mut self) -> io::Result<()> {
        let Upload { bucket, path, .. } = self;
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(bucket.wait(bucket.client.put_multipart(path))?),
        };
        self.parts += 1;
        bucket.wait(multipart.put_part(std::mem::take(&mut self.part).into()))
    }

    fn complete(&mut self) -> io::Result<()> {
        if self.multipart.is_some() {
            self.send_part()?;
        }
        let (bucket, whole) = (self.bucket, std::mem::take(&mut self.part));
        match &mut self.multipart {
            Some(multipart) => bucket.wait(multipart.complete()),
            None => bucket.wait(bucket.client.put(&self.path, whole.into())),
        }
        .map(drop)
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes() && !bytes.is_empty() {
            self.send_part()?;
        }
        let count = bytes.len().min(self.part_bytes() - self.part.len());
        self.part.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
