//! Sets up peer authentication from the cluster secret file.

use std::sync::Arc;

use kvd::config::{self, NodeConfig, TextFile};
use kvd::env::Random;
use kvd::exit;
use kvd::raft::transport::{Auth, NoAuth, Secret};

use crate::Failed;

const SECRET_BYTES_MIN: usize = 16;

pub(crate) fn peer_auth(node: &NodeConfig) -> Result<Arc<dyn Auth>, Failed> {
    let config = &node.values;
    let Some(path) = &config.cluster_secret_file else {
        if config::is_loopback(&config.raft_addr)
            || config.insecure_raft
            || node.certificates_prove_membership()
        {
            return Ok(Arc::new(NoAuth));
        }
        let message = format!(
            "raft-addr {} can be reached from elsewhere, and there is no cluster secret",
            config.raft_addr
        );
        let hint = "--cluster-secret-file FILE, --tls-raft require with --tls-raft-ca-cert-file, or \
             --insecure-raft if only members can reach the port";
        return Err(Failed::new(exit::USAGE, message).with_hint(Some(hint)));
    };
    let failed = |reason: String| {
        Failed::new(
            exit::CONFIG,
            format!("cluster secret {}: {reason}", path.display()),
        )
        .with_hint(Some(
            "`openssl rand -hex 32 > FILE` creates one; copy it to every node",
        ))
    };
    let file = TextFile::read(path).map_err(|error| failed(error.to_string()))?;
    let key = |bytes: &[u8]| Secret::new(bytes.trim_ascii(), Random::from_os());
    if file.raw().trim_ascii().len() < SECRET_BYTES_MIN {
        return Err(failed(format!("shorter than {SECRET_BYTES_MIN} bytes")));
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
