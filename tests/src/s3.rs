//! An S3 server on loopback, as strict as the least capable real ones: it has no bulk delete,
//! requires a checksum as Object Lock does, and takes only equal parts as R2 does.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::tls::Issued;

/// The name of its only bucket.
pub const BUCKET: &str = "backups";

const CHUNK_BYTES: usize = 16 << 10;

/// What the server holds, and how it misbehaves.
#[derive(Default)]
pub struct State {
    /// By key.
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The parts of each unfinished upload, by key.
    pub uploads: BTreeMap<String, BTreeMap<u64, Vec<u8>>>,
    /// The code and the message with which every request is refused. `TOKEN` in the message stands
    /// for the request's session token, in several forms.
    pub refusal: Option<(&'static str, String)>,
    /// The message with which a change to each of these objects is refused.
    pub protected: BTreeMap<String, &'static str>,
    /// Requests are read and never answered.
    pub hangs: bool,
    /// The number of those requests.
    pub unanswered: usize,
    /// The speed of bodies in both directions.
    pub bytes_per_second: Option<u64>,
    /// A body is taken at once and answered when it would have arrived, as by a proxy.
    pub buffers: bool,
    /// A download falls silent after this many bytes.
    pub silent_after: Option<usize>,
}

/// Serves until it is dropped.
pub struct S3 {
    endpoint: String,
    port: u16,
    state: Arc<Mutex<State>>,
}

impl S3 {
    /// With a certificate, it serves only TLS.
    pub fn start(certificate: Option<&Issued>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        rustix::net::sockopt::set_socket_recv_buffer_size(&listener, 128 << 10).unwrap();
        let (port, tls) = (
            listener.local_addr().unwrap().port(),
            certificate.map(server_config),
        );
        let scheme = if tls.is_some() { "https" } else { "http" };
        let state = Arc::default();
        let weak = Arc::downgrade(&state);
        thread::spawn(move || accept(&listener, tls, &weak));
        S3 {
            endpoint: format!("{scheme}://127.0.0.1:{port}"),
            port,
            state,
        }
    }

    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The endpoint and the keys, so that a client asks no other host.
    pub fn variables(&self) -> Vec<(String, String)> {
        let variables = [
            ("AWS_ENDPOINT_URL", &*self.endpoint),
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", "unguessable"),
        ];
        Vec::from_iter(variables.map(|(name, value)| (name.to_owned(), value.to_owned())))
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        // The listener wakes, and finds the state gone.
        self.state = Arc::default();
        drop(TcpStream::connect(("127.0.0.1", self.port)));
    }
}

fn server_config(issued: &Issued) -> Arc<ServerConfig> {
    let chain = CertificateDer::pem_slice_iter(issued.cert.as_bytes()).map(Result::unwrap);
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
    #[expect(deprecated, reason = "ring is the only provider in the build")]
    let builder = ServerConfig::builder().with_no_client_auth();
    Arc::new(builder.with_single_cert(chain.collect(), key).unwrap())
}

fn accept(listener: &TcpListener, tls: Option<Arc<ServerConfig>>, state: &Weak<Mutex<State>>) {
    for socket in listener.incoming().flatten() {
        let (Some(state), tls) = (state.upgrade(), tls.clone()) else {
            return;
        };
        thread::spawn(move || match tls {
            Some(config) => {
                let session = ServerConnection::new(config).unwrap();
                serve(StreamOwned::new(session, socket), &state)
            }
            None => serve(socket, &state),
        });
    }
}

struct Request {
    method: String,
    key: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

/// The status, further headers and the body.
type Response = (u16, String, Vec<u8>);

/// Answers one request.
fn serve(stream: impl Read + Write, state: &Mutex<State>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = read_head(&mut stream)?;
    let (hangs, speed, buffers, silent_after) = {
        let mut state = state.lock().unwrap();
        state.unanswered += usize::from(state.hangs);
        (
            state.hangs,
            state.bytes_per_second,
            state.buffers,
            state.silent_after,
        )
    };
    let pace = |began: Instant, bytes: usize| {
        let due = speed.map_or(0.0, |speed| bytes as f64 / speed as f64);
        thread::sleep(Duration::from_secs_f64(due).saturating_sub(began.elapsed()));
    };
    let began = Instant::now();
    for (n, chunk) in request.body.chunks_mut(CHUNK_BYTES).enumerate() {
        pace(began, if buffers { 0 } else { n * CHUNK_BYTES });
        stream.read_exact(chunk)?;
    }
    pace(began, request.body.len());
    if !hangs {
        let is_download = request.headers.contains_key("range");
        let (status, headers, mut body) = state.lock().unwrap().respond(request);
        let (out, length) = (stream.get_mut(), body.len());
        let head = format!(
            "HTTP/1.1 {status} -\r\nConnection: close\r\nETag: \"1\"\r\n\
             Content-Length: {length}\r\n{headers}\r\n"
        );
        out.write_all(head.as_bytes())?;
        body.truncate(silent_after.filter(|_| is_download).unwrap_or(length));
        let began = Instant::now();
        for (n, chunk) in body.chunks(CHUNK_BYTES).enumerate() {
            pace(began, n * CHUNK_BYTES);
            out.write_all(chunk)?;
        }
        out.flush()?;
    }
    io::copy(&mut stream, &mut io::sink()).map(drop)
}

fn read_head(stream: &mut impl BufRead) -> io::Result<Request> {
    let mut lines = stream.lines().map_while(Result::ok);
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)?;
    let headers = lines.map_while(|line| {
        let (name, value) = line.split_once(": ")?;
        Some((name.to_ascii_lowercase(), value.to_owned()))
    });
    let headers = BTreeMap::from_iter(headers);
    let words = Vec::from_iter(first.split(' '));
    let (path, query) = words[1].split_once('?').unwrap_or((words[1], ""));
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let query = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let length = headers
        .get("content-length")
        .map_or(0, |n| n.parse().unwrap());
    Ok(Request {
        method: words[0].to_owned(),
        key: decode(path[1 + BUCKET.len()..].trim_start_matches('/')),
        query: query
            .map(|(name, value)| (name.to_owned(), decode(value)))
            .collect(),
        headers,
        body: vec![0; length],
    })
}

fn done(document: &str) -> Response {
    (200, String::new(), document.into())
}

fn refuse(status: u16, code: &str, message: &str) -> Response {
    let document = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    (status, String::new(), document.into())
}

impl Request {
    fn has_signed_checksum(&self) -> bool {
        let md5 = BASE64_STANDARD.encode(Md5::digest(&self.body));
        self.headers.get("content-md5") == Some(&md5)
            && self.headers["authorization"].contains("content-md5")
    }
}

impl State {
    fn respond(&mut self, request: Request) -> Response {
        if let Some((code, message)) = &self.refusal {
            let token = request.headers.get("x-amz-security-token");
            let token = token.map_or("", String::as_str);
            let in_url = utf8_percent_encode(token, NON_ALPHANUMERIC);
            let forms = format!("{token} {in_url} {}", token.replace('/', "&#x2F;"));
            let status = if *code == "NoSuchBucket" { 404 } else { 400 };
            return refuse(status, code, &message.replace("TOKEN", &forms));
        }
        let (key, is_upload) = (request.key.clone(), request.query.contains_key("uploadId"));
        match &*request.method {
            "PUT" if !request.has_signed_checksum() => refuse(
                400,
                "InvalidRequest",
                "Content-MD5 is required with Object Lock",
            ),
            "PUT" | "DELETE" if let Some(message) = self.protected.get(&key) => {
                refuse(403, "AccessDenied", message)
            }
            "PUT" if is_upload => {
                let number = request.query["partNumber"].parse().unwrap();
                self.uploads
                    .entry(key)
                    .or_default()
                    .insert(number, request.body);
                done("")
            }
            "PUT" => {
                self.objects.insert(key, request.body);
                done("")
            }
            "POST" if request.query.contains_key("uploads") => {
                done("<R><UploadId>1</UploadId></R>")
            }
            "POST" if is_upload => self.complete(key),
            "DELETE" if is_upload => {
                self.uploads.remove(&key);
                done("")
            }
            "DELETE" if self.objects.remove(&key).is_some() => done(""),
            "GET" if key.is_empty() => self.list(&request.query),
            "HEAD" if self.objects.contains_key(&key) => done(""),
            "GET" if let Some(object) = self.objects.get(&key) => {
                let (first, last) = request.headers["range"][6..].split_once('-').unwrap();
                let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
                let (last, size) = (last.min(object.len() - 1), object.len());
                let range = format!("Content-Range: bytes {first}-{last}/{size}\r\n");
                (206, range, object[first..=last].to_vec())
            }
            "POST" => refuse(501, "NotImplemented", "There is no bulk delete"),
            _ => (404, String::new(), Vec::new()),
        }
    }

    fn complete(&mut self, key: String) -> Response {
        let parts = Vec::from_iter(self.uploads[&key].values().map(Vec::as_slice));
        let (last, others) = parts.split_last().unwrap();
        if others
            .iter()
            .any(|part| part.len() != parts[0].len() || part.len() < last.len())
        {
            return refuse(400, "InvalidPart", "All non-trailing parts must be equal");
        }
        self.objects.insert(key.clone(), parts.concat());
        self.uploads.remove(&key);
        done("<R><ETag>1</ETag></R>")
    }

    fn list(&self, query: &BTreeMap<String, String>) -> Response {
        let value = |name: &str| query.get(name).map_or("", String::as_str);
        let (prefix, after) = (value("prefix"), value("start-after"));
        let listed = self.objects.iter().filter(|(key, _)| ***key > *after);
        let entries = listed.filter_map(|(key, bytes)| {
            Some(match key.strip_prefix(prefix)?.split_once('/') {
                Some((folder, _)) if query.contains_key("delimiter") => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                _ => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size>\
                     <LastModified>2030-01-01T00:00:00Z</LastModified></Contents>",
                    bytes.len()
                ),
            })
        });
        let mut entries = Vec::from_iter(entries);
        entries.sort();
        entries.dedup();
        done(&format!("<R>{}</R>", entries.concat()))
    }
}
