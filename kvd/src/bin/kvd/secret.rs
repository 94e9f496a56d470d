//! Sets up peer authentication from the cluster secret files, and reloads them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvd::config::{self, NodeConfig, TextFile};
use kvd::env::{self, Random, Threads};
use kvd::exit;
use kvd::raft::transport::{Auth, Keyring, Secret};
use tokio::signal::unix::Signal;

use crate::Failed;

const SECRET_BYTES_MIN: usize = 16;

/// A node's secrets, and the files that they come from.
#[derive(Clone)]
pub(crate) struct ClusterSecrets {
    pub(crate) keyring: Arc<Keyring>,
    current: PathBuf,
    old: Option<PathBuf>,
}

impl ClusterSecrets {
    /// `None` if the node has no secret and needs none.
    pub(crate) fn load(node: &NodeConfig) -> Result<Option<Self>, Failed> {
        let Some(current) = node.values.cluster_secret_file.clone() else {
            return check_needs_none(node).map(|()| None);
        };
        let old = node.values.old_cluster_secret_file.clone();
        let keyring = Arc::new(Keyring::new(read(&current)?, read_old(old.as_deref())?));
        Ok(Some(ClusterSecrets {
            keyring,
            current,
            old,
        }))
    }

    /// Reloads the files after each signal. A hung read holds up only the next reload.
    pub(crate) async fn reload_on(self, mut signal: Signal) {
        while signal.recv().await.is_some() {
            let this = self.clone();
            if let Some(Err(failed)) = env::blocking(&Threads, move || this.reload()).await {
                let reason = failed.message;
                tracing::warn!("{reason}; the reload failed and the secrets stay as they were");
            }
        }
    }

    fn reload(&self) -> Result<(), Failed> {
        let (current, old) = (read(&self.current)?, read_old(self.old.as_deref())?);
        let accepts_old = old.is_some();
        self.keyring.replace(current, old);
        tracing::info!(accepts_old, "cluster secret reloaded");
        Ok(())
    }
}

fn check_needs_none(node: &NodeConfig) -> Result<(), Failed> {
    let config = &node.values;
    if config.old_cluster_secret_file.is_some() {
        let message = "--old-cluster-secret-file needs --cluster-secret-file";
        return Err(Failed::new(exit::USAGE, message));
    }
    if config::is_loopback(&config.raft_addr)
        || config.insecure_raft
        || node.certificates_prove_membership()
    {
        return Ok(());
    }
    let message = format!(
        "raft-addr {} can be reached from elsewhere, and there is no cluster secret",
        config.raft_addr
    );
    let hint = "--cluster-secret-file FILE, --tls-raft require with --tls-raft-ca-cert-file, or \
         --insecure-raft if only members can reach the port";
    Err(Failed::new(exit::USAGE, message).with_hint(Some(hint)))
}

fn unusable(path: &Path, reason: impl std::fmt::Display) -> Failed {
    let message = format!("cluster secret {}: {reason}", path.display());
    let hint = "`openssl rand -hex 32 > FILE` creates one; copy it to every node";
    Failed::new(exit::CONFIG, message).with_hint(Some(hint))
}

fn read(path: &Path) -> Result<Arc<dyn Auth>, Failed> {
    let file = TextFile::read(path).map_err(|error| unusable(path, error))?;
    parse(path, &file)
}

fn read_old(path: Option<&Path>) -> Result<Option<Arc<dyn Auth>>, Failed> {
    let Some(path) = path else { return Ok(None) };
    match TextFile::read(path) {
        Ok(file) if file.raw().trim_ascii().is_empty() => Ok(None),
        Ok(file) => parse(path, &file).map(Some),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unusable(path, error)),
    }
}

fn parse(path: &Path, file: &TextFile) -> Result<Arc<dyn Auth>, Failed> {
    let key = |bytes: &[u8]| Secret::new(bytes.trim_ascii(), Random::from_os());
    if file.raw().trim_ascii().len() < SECRET_BYTES_MIN {
        return Err(unusable(
            path,
            format!("shorter than {SECRET_BYTES_MIN} bytes"),
        ));
    }
    let text = file
        .text()
        .filter(|text| text.trim_ascii().len() >= SECRET_BYTES_MIN);
    if let Some(part) = text
        .as_deref()
        .map(str::trim_ascii)
        .and_then(config::invisible_part)
    {
        tracing::warn!(
            "cluster secret {}: {part}, which is part of the secret",
            path.display()
        );
    }
    let others = text.map_or(Vec::new(), |text| encodings(text.trim_ascii()));
    Ok(Arc::new(TextSecret {
        own: key(file.raw()),
        others: others.iter().map(|bytes| key(bytes)).collect(),
    }))
}

/// A secret that also matches the same text saved with a BOM, with CRLF or as UTF-16.
///
/// The node's own key is not normalized: release 0.1.0 uses the file's bytes, and both must
/// authenticate each other during a rolling upgrade.
struct TextSecret {
    own: Secret,
    others: Vec<Secret>,
}

impl Auth for TextSecret {
    fn nonce(&self) -> Vec<u8> {
        self.own.nonce()
    }

    fn prove(&self, transcript: &[u8]) -> Vec<u8> {
        self.own.prove(transcript)
    }

    fn verify(&self, transcript: &[u8], proof: &[u8]) -> bool {
        self.own.verify(transcript, proof)
            || self.others.iter().any(|key| key.verify(transcript, proof))
    }
}

fn encodings(text: &str) -> Vec<Vec<u8>> {
    let mut files = Vec::new();
    for newline in ["\n", "\r\n"] {
        let text = text.replace('\n', newline);
        for end in ["", newline] {
            let marked = format!("\u{feff}{text}{end}");
            files.push(marked.encode_utf16().flat_map(u16::to_le_bytes).collect());
            files.push(marked.encode_utf16().flat_map(u16::to_be_bytes).collect());
        }
        files.extend([format!("\u{feff}{text}").into_bytes(), text.into_bytes()]);
    }
    files
}
