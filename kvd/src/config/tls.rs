//! The TLS settings: their choices, their derived defaults and the combinations that are allowed.

use std::path::PathBuf;

use super::address::{OFF, is_off, join, split};
use super::{ConfigError, Values};

/// Whether TLS clients must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    No,
    /// A certificate is verified if the client sends one.
    Optional,
    Required,
}

/// Whether members use mutual TLS. Nodes in adjacent modes can talk to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftTls {
    Off,
    /// TLS with every peer that speaks it, plain TCP with the others.
    Prefer,
    Require,
}

/// The files of one port.
#[derive(Debug, Clone)]
pub(crate) struct TlsFiles {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    /// `None` if the other side is not asked for a certificate.
    pub(crate) ca: Option<PathBuf>,
}

impl Values {
    /// The files of the TLS client port, if it is on.
    pub(crate) fn client_tls_files(&self) -> Result<Option<TlsFiles>, ConfigError> {
        if self.tls_addr.is_none() {
            return Ok(None);
        }
        let cert = needed(
            &self.tls_cert_file,
            "tls-addr needs tls-cert-file and tls-key-file",
        )?;
        let ca = (self.tls_auth_clients != ClientAuth::No).then(|| {
            needed(
                &self.tls_ca_cert_file,
                "tls-auth-clients needs tls-ca-cert-file, unless it is set to no",
            )
        });
        Ok(Some(TlsFiles {
            key: self.tls_key_file.clone().unwrap_or_else(|| cert.clone()),
            cert,
            ca: ca.transpose()?,
        }))
    }

    /// The files of the HTTP port, if it uses TLS. Probes and browsers have no client certificate.
    pub(crate) fn http_tls_files(&self) -> Result<Option<TlsFiles>, ConfigError> {
        if !self.http_tls || self.http_addr.is_none() {
            return Ok(None);
        }
        let cert = needed(
            &self.tls_cert_file,
            "http-tls needs tls-cert-file and tls-key-file",
        )?;
        let key = self.tls_key_file.clone().unwrap_or_else(|| cert.clone());
        Ok(Some(TlsFiles {
            cert,
            key,
            ca: None,
        }))
    }

    /// The files of the Raft port, if it uses TLS.
    pub(crate) fn raft_tls_files(&self) -> Result<Option<TlsFiles>, ConfigError> {
        if self.tls_raft == RaftTls::Off {
            return Ok(None);
        }
        let (cert, key) = match (&self.tls_raft_cert_file, &self.tls_raft_key_file) {
            (None, None) => (&self.tls_cert_file, &self.tls_key_file),
            own => own,
        };
        let cert = needed(
            cert,
            "tls-raft needs tls-cert-file and tls-key-file, or tls-raft-cert-file and tls-raft-key-file",
        )?;
        let ca = self
            .tls_raft_ca_cert_file
            .clone()
            .or(self.tls_ca_cert_file.clone());
        Ok(Some(TlsFiles {
            key: key.clone().unwrap_or_else(|| cert.clone()),
            cert,
            ca: Some(needed(
                &ca,
                "tls-raft needs tls-ca-cert-file or tls-raft-ca-cert-file",
            )?),
        }))
    }

    /// Whether clients can connect only with TLS.
    pub(crate) fn is_tls_only(&self) -> bool {
        self.tls_addr.is_some() && is_off(&self.addr)
    }

    /// Completes the TLS address to listen on. `tls-port` alone takes the host of `addr`.
    pub(super) fn resolve_tls_addr(&mut self) {
        let addr = self.tls_addr.take().filter(|addr| !is_off(addr));
        self.tls_addr = addr.map(|addr| match split(&addr) {
            ("", port) => join(split(&self.addr).0, port),
            _ => addr,
        });
    }
}

fn needed(path: &Option<PathBuf>, message: &str) -> Result<PathBuf, ConfigError> {
    path.clone().ok_or_else(|| ConfigError(message.to_owned()))
}

/// Derives the TLS addresses and checks the combination of settings. Call it before `announce_addr`
/// gets its default.
pub(super) fn resolve(
    values: &mut Values,
    given: &[&str],
    warnings: &mut Vec<String>,
) -> Result<(), ConfigError> {
    values.resolve_tls_addr();
    let in_use = values.client_tls_files()?.or(values.raft_tls_files()?);
    if in_use.or(values.http_tls_files()?).is_none() && values.tls_cert_file.is_some() {
        warnings.push("TLS is off: tls-cert-file needs tls-addr or tls-raft".to_owned());
    }
    if values.tls_raft == RaftTls::Off && given.iter().any(|name| name.starts_with("tls-raft-")) {
        warnings.push("TLS between members is off: set tls-raft to prefer or require".to_owned());
    }
    let Some(addr) = &values.tls_addr else {
        values.announce_tls_addr = None;
        // Without TLS, `--addr HOST:0` asks for any free port.
        let is_off = values.addr == OFF || is_off(&values.addr) && given.contains(&"port");
        if is_off && values.unixsocket.is_none() {
            return Err(ConfigError(
                "port 0 or addr off leaves no client port; set tls-addr or unixsocket".to_owned(),
            ));
        }
        return Ok(());
    };
    if *addr == values.addr {
        return Err(ConfigError(format!(
            "addr and tls-addr are both {addr}; for TLS only, set addr to off"
        )));
    }
    let announced =
        values
            .announce_tls_addr
            .take()
            .unwrap_or_else(|| match &*values.announce_addr {
                "" => values.advertised(addr),
                plain => join(split(plain).0, split(addr).1),
            });
    if values.is_tls_only() {
        // The membership has room for one client address.
        values.announce_addr.clone_from(&announced);
    }
    values.announce_tls_addr = Some(announced);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::config::tests::load_pairs as load;

    #[test]
    fn the_tls_address_takes_its_host_from_the_plain_one() {
        for (settings, plain, tls, announced) in [
            ("tls-port=2 bind=h", Some("h:6379"), "h:2", "h:2"),
            ("tls-port=2 addr=off", None, "localhost:2", "localhost:2"),
            (
                "tls-port=2 port=0 bind=* raft-addr=r:3",
                None,
                "0.0.0.0:2",
                "r:2",
            ),
            (
                "tls-addr=:2 addr=h:1 announce-addr=a:9",
                Some("h:1"),
                "0.0.0.0:2",
                "a:2",
            ),
            (
                "tls-addr=h:2 addr=off announce-tls-addr=a:9",
                None,
                "h:2",
                "a:9",
            ),
        ] {
            let node = load(&format!("tls-cert-file=c {settings}")).unwrap();
            assert_eq!(
                (node.plain_addr(), node.values.tls_addr.as_deref()),
                (plain, Some(tls))
            );
            assert_eq!(node.values.announce_tls_addr.as_deref(), Some(announced));
        }
        assert_eq!(load("tls-port=0").unwrap().values.tls_addr, None);
        assert_eq!(load("addr=h:0").unwrap().plain_addr(), Some("h:0"));
    }

    #[test]
    fn incomplete_settings_name_what_is_missing() {
        for (settings, part) in [
            ("port=0", "set tls-addr"),
            ("addr=off", "set tls-addr"),
            ("tls-port=1", "needs tls-cert-file"),
            ("tls-port=6379 tls-cert-file=c", "set addr to off"),
            (
                "tls-port=1 tls-cert-file=c tls-auth-clients=yes",
                "needs tls-ca-cert-file",
            ),
            ("tls-cluster=yes tls-cert-file=c", "needs tls-ca-cert-file"),
        ] {
            let error = load(settings).unwrap_err();
            assert!(error.0.contains(part), "{settings}: {error}");
        }
    }
}
