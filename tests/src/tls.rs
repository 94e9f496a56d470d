//! Certificates for tests, and nodes and clients that use them.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::{Client, Node, free_port, text};

/// A certificate authority.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key.
pub struct Issued {
    /// The certificate as PEM.
    pub cert: String,
    /// The private key as PEM.
    pub key: String,
}

/// The CA of [`Node::with_tls`].
pub fn authority() -> &'static Authority {
    static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| Authority::new("test CA"));
    &AUTHORITY
}

pub(crate) fn default_client() -> Arc<ClientConfig> {
    static CONFIG: LazyLock<Arc<ClientConfig>> =
        LazyLock::new(|| client_config(&[authority()], Some(&authority().client())));
    CONFIG.clone()
}

/// The settings of a client that trusts these CAs, and may have a certificate.
pub fn client_config(trusted: &[&Authority], own: Option<&Issued>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().map(|ca| ca.0.der().clone()));
    #[expect(deprecated, reason = "ring is the only provider in the build")]
    let builder = ClientConfig::builder().with_root_certificates(roots);
    let Some(own) = own else {
        return builder.with_no_client_auth().into();
    };
    let chain = CertificateDer::pem_slice_iter(own.cert.as_bytes()).map(Result::unwrap);
    let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap();
    builder
        .with_client_auth_cert(chain.collect(), key)
        .unwrap()
        .into()
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

impl Authority {
    /// A new root.
    pub fn new(name: &str) -> Self {
        Self::self_signed(name, |_| {})
    }

    /// A self-signed certificate, which signs others whether or not `adjust` leaves it a CA.
    pub fn self_signed(name: &str, adjust: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = ca_params(name);
        adjust(&mut params);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Its own certificate and key.
    pub fn identity(&self) -> Issued {
        Issued {
            cert: self.pem(),
            key: self.0.key().serialize_pem(),
        }
    }

    /// A CA below this one.
    pub fn intermediate(&self) -> Self {
        self.intermediate_with(|_| {})
    }

    /// The same, after `adjust` has changed it.
    pub fn intermediate_with(&self, adjust: impl FnOnce(&mut CertificateParams)) -> Self {
        let (mut params, key) = (ca_params("intermediate"), KeyPair::generate().unwrap());
        adjust(&mut params);
        Authority(CertifiedIssuer::signed_by(params, key, &self.0).unwrap())
    }

    /// Its own certificate.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate for 127.0.0.1 and localhost, after `adjust` has changed it.
    pub fn issue(&self, adjust: impl FnOnce(&mut CertificateParams)) -> Issued {
        let mut params =
            CertificateParams::new(["127.0.0.1", "localhost"].map(String::from)).unwrap();
        adjust(&mut params);
        let key = KeyPair::generate().unwrap();
        Issued {
            cert: params.signed_by(&key, &self.0).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }

    /// A certificate for server authentication only.
    pub fn server(&self) -> Issued {
        self.issue(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth])
    }

    /// A certificate for client authentication only.
    pub fn client(&self) -> Issued {
        self.issue(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth])
    }
}

impl Node {
    /// Adds a TLS client port, with a certificate from [`authority`].
    #[must_use]
    pub fn with_tls(mut self) -> Self {
        self.tls_port = Some(free_port());
        self.write_certificate(&authority().server());
        fs::write(self.tls_file("ca-cert"), authority().pem()).unwrap();
        for role in ["cert", "key", "ca-cert"] {
            let file = self.tls_file(role);
            self = self.with(&[&format!("--tls-{role}-file"), text(&file)]);
        }
        let addr = self.tls_addr();
        self.with(&["--tls-addr", &addr])
    }

    /// The file of `--tls-ROLE-file`. It is next to the log, where disk faults do not reach it.
    pub fn tls_file(&self, role: &str) -> PathBuf {
        self.log.with_extension(role)
    }

    /// Overwrites its certificate and key.
    pub fn write_certificate(&self, issued: &Issued) {
        fs::write(self.tls_file("cert"), &issued.cert).unwrap();
        fs::write(self.tls_file("key"), &issued.key).unwrap();
    }

    /// Where TLS clients reach it.
    pub fn tls_addr(&self) -> String {
        format!("127.0.0.1:{}", self.tls_port.expect("a node with TLS"))
    }

    /// For [`Client::connect`]: its TLS port if it has one, else its plain port.
    pub fn preferred_addr(&self) -> String {
        match self.tls_port {
            Some(_) => format!("rediss://{}", self.tls_addr()),
            None => self.addr(),
        }
    }

    /// A TLS connection with a client certificate.
    pub fn tls_client(&self) -> Client {
        Client::connect_tls(&self.tls_addr(), default_client())
            .expect("the node accepts a connection")
    }
}
