//! The S3 client that the `AWS_*` variables describe, and its errors.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::header::{HeaderMap, HeaderValue};
use md5::{Digest as _, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{ClientOptions, RetryConfig};
use reqwest::Url;
use tokio::runtime::{Builder, Runtime};

use super::http::Connector;
use super::secrets::Secrets;
use super::{BucketLimits, lock};

/// The kind of the error for an object that Object Lock or a retention policy protects.
pub(super) const LOCKED: ErrorKind = ErrorKind::ResourceBusy;

/// The HTTP client's own runtime, so that the store can be called from any worker or subcommand.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).thread_name("kvd-archive");
    // Each retry leaves a thread behind while the resolver hangs.
    builder.max_blocking_threads(16);
    builder.enable_all().build()
});

pub(super) struct Client {
    s3: AmazonS3,
    /// Builds clients that share the connections and the credentials of `s3`.
    builder: AmazonS3Builder,
    options: ClientOptions,
    prefix: String,
    sends_md5: bool,
    secrets: Arc<Secrets>,
    runtime: &'static Runtime,
}

impl Client {
    pub(super) fn new(
        bucket: &str,
        prefix: &str,
        variables: &[(String, String)],
        limits: BucketLimits,
    ) -> io::Result<Self> {
        let runtime = RUNTIME.as_ref().map_err(|error| error.kind())?;
        let secrets = Arc::new(Secrets::of(variables, prefix));
        let (mut builder, mut options) = configure(variables)?;
        let mut endpoints = [Key::S3Endpoint, Key::Endpoint].into_iter();
        if let Some(endpoint) = endpoints.find_map(|key| builder.get_config_value(&key)) {
            let url = endpoint_url(&endpoint)?;
            // As in Amazon's own tools, an http:// endpoint needs no further setting.
            if url.scheme() == "http" {
                options = options.with_allow_http(true);
            }
            builder = builder.with_config(Key::S3Endpoint, url.as_str().trim_end_matches('/'));
        }
        let ca_bundle = variables
            .iter()
            .find(|(name, path)| name == "AWS_CA_BUNDLE" && !path.is_empty())
            .map(|(_, path)| crate::tls::trusting_also(path.as_ref()))
            .transpose()
            .map_err(|error| invalid(format!("AWS_CA_BUNDLE: {error}")))?;
        let builder = builder
            .with_bucket_name(bucket)
            .with_disable_bulk_delete(true)
            .with_client_options(options.clone())
            .with_http_connector(Connector::new(limits, ca_bundle, secrets.clone()))
            .with_retry(RetryConfig {
                max_retries: 3,
                // A request that has stalled is not repeated here, so that it is reported at once.
                retry_timeout: limits.stall,
                ..RetryConfig::default()
            });
        let s3 = (builder.clone().build()).map_err(|error| failed(&error, &secrets))?;
        // S3 Express takes no MD5, and AWS_CHECKSUM_ALGORITHM chooses another checksum.
        let sends_md5 =
            !bucket.ends_with("--x-s3") && builder.get_config_value(&Key::Checksum).is_none();
        Ok(Client {
            builder: builder.with_credentials(s3.credentials().clone()),
            s3,
            options,
            prefix: prefix.to_owned(),
            sends_md5,
            secrets,
            runtime,
        })
    }

    pub(super) fn s3(&self) -> &AmazonS3 {
        &self.s3
    }

    /// A client for uploading `body`. Object Lock requires a checksum, and MD5 is the one that all
    /// stores know. The header must be signed, which `object_store` does only for a client's defaults.
    pub(super) fn s3_for(&self, body: &[u8]) -> io::Result<AmazonS3> {
        if !self.sends_md5 {
            return Ok(self.s3.clone());
        }
        let md5 = HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(body)));
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", md5.expect("base64 is valid in a header"));
        let options = self.options.clone().with_default_headers(headers);
        let built = self.builder.clone().with_client_options(options).build();
        built.map_err(|error| failed(&error, &self.secrets))
    }

    /// Runs a call to its end. The error is one line without secrets.
    pub(super) fn wait<T>(
        &self,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> io::Result<T> {
        let outcome = self.runtime.block_on(call);
        outcome.map_err(|error| match failed(&error, &self.secrets) {
            failed if self.is_locked(&error) => io::Error::new(LOCKED, failed),
            failed => failed,
        })
    }

    pub(super) fn is_locked(&self, error: &object_store::Error) -> bool {
        lock::is_locked(&root_cause(error), &self.prefix)
    }
}

fn configure(variables: &[(String, String)]) -> io::Result<(AmazonS3Builder, ClientOptions)> {
    let (mut builder, mut options) = (AmazonS3Builder::new(), ClientOptions::new());
    for (name, value) in variables
        .iter()
        .filter(|(name, _)| name.starts_with("AWS_"))
    {
        match name.to_ascii_lowercase().parse() {
            // These go into headers, and the signer panics if they cannot.
            Ok(Key::AccessKeyId | Key::Token | Key::Region | Key::DefaultRegion)
                if value.contains(char::is_control) =>
            {
                let text = format!("{name} has a line break or another control character");
                return Err(invalid(text));
            }
            Ok(Key::Client(key)) => options = options.with_config(key, value),
            Ok(key) => builder = builder.with_config(key, value),
            Err(_) => {}
        }
    }
    Ok((builder, options))
}

/// Without a user and a password, which S3 does not use.
fn endpoint_url(text: &str) -> io::Result<Url> {
    let mut url = Url::parse(text)
        .ok()
        .filter(|url| ["http", "https"].contains(&url.scheme()))
        .ok_or_else(|| invalid("AWS_ENDPOINT_URL must be an http:// or https:// URL".into()))?;
    // These fail only for a URL without a host.
    let _ = (url.set_username(""), url.set_password(None));
    Ok(url)
}

fn invalid(text: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, text)
}

/// The end of an error's chain: the store's answer, or a reason such as a refused connection.
pub(super) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

fn failed(error: &object_store::Error, secrets: &Secrets) -> io::Error {
    let kind = match error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        _ => ErrorKind::Other,
    };
    let (whole, cause) = (error.to_string(), root_cause(error));
    // Each layer has put its own preamble before the request.
    let text = whole.rsplit("Error performing ").next().unwrap_or(&whole);
    let text = match text.contains(&cause) {
        true => secrets.redact(text),
        false => secrets.redact(&format!("{text}: {cause}")),
    };
    io::Error::new(kind, text.replace(char::is_control, " "))
}
