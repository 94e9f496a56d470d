//! Throwaway TLS certificates, made with openssl.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::cleanup::{self, RUN_TIMEOUT};

/// File names in the run's directory.
pub(crate) const CA: &str = "ca.crt";
pub(crate) const CERTIFICATE: &str = "node.crt";
pub(crate) const KEY: &str = "node.key";

/// Creates a CA and a certificate for the loopback address.
pub(crate) fn create(dir: &Path) -> Result<()> {
    let common = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365";
    let ca = format!("{common} -subj /CN=kvd-bench -keyout ca.key -out {CA}");
    let node = format!(
        "{common} -subj /CN=localhost -keyout {KEY} -out {CERTIFICATE} -CA {CA} -CAkey ca.key \
         -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    );
    for args in [ca, node] {
        let mut openssl = Command::new("openssl");
        openssl.args(args.split(' ')).current_dir(dir);
        cleanup::run(&mut openssl, dir, RUN_TIMEOUT)?;
    }
    Ok(())
}
