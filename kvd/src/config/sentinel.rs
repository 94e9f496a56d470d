//! The settings of the Sentinel port.

use super::address::{join, split};
use super::text_file::read_password;
use super::{ConfigError, Values, is_wildcard};

impl Values {
    /// Whether the Sentinel port names the members' TLS addresses.
    pub(crate) fn sentinel_names_tls(&self) -> bool {
        self.sentinel_tls || self.is_tls_only()
    }

    /// Derives the defaults and reads the password. Call it once the client addresses are complete.
    pub(super) fn resolve_sentinel(
        &mut self,
        given: &[&str],
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigError> {
        let refuse = |text: &str| Err(ConfigError(text.to_owned()));
        let Some(addr) = &self.sentinel_addr else {
            if self.sentinel_password.is_some() || self.sentinel_password_file.is_some() {
                warnings.push("sentinel-password has no effect without sentinel-addr".to_owned());
            }
            self.announce_sentinel_addr = None;
            return Ok(());
        };
        if *addr == self.addr || Some(addr) == self.tls_addr.as_ref() {
            return refuse("sentinel-addr needs a port of its own");
        }
        if !given.contains(&"sentinel-tls") {
            self.sentinel_tls = self.is_tls_only();
        }
        if self.sentinel_tls && self.tls_addr.is_none() {
            return refuse("sentinel-tls needs tls-addr");
        }
        if self.announce_sentinel_addr.is_none() {
            let follows_clients = is_wildcard(addr) || split(addr).0 == split(&self.addr).0;
            self.announce_sentinel_addr = Some(match follows_clients {
                true => join(split(&self.announce_addr).0, split(addr).1),
                false => addr.clone(),
            });
        }
        if let Some(path) = &self.sentinel_password_file {
            if self.sentinel_password.is_some() {
                return refuse(
                    "sentinel-password contradicts sentinel-password-file; set only one of them",
                );
            }
            let (password, warning) = read_password(path)?;
            self.sentinel_password = Some(password);
            warnings.extend(warning);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::config::tests::load_pairs as load;

    #[test]
    fn the_advertised_sentinel_address_follows_the_client_address() {
        for (settings, announced) in [
            ("sentinel-addr=localhost:26379", "localhost:26379"),
            ("sentinel-addr=0.0.0.0:26379 announce-addr=a:1", "a:26379"),
            (
                "sentinel-addr=b:26379 addr=b:1 announce-addr=a:1",
                "a:26379",
            ),
            ("sentinel-addr=b:26379 announce-addr=a:1", "b:26379"),
            ("sentinel-addr=b:26379 announce-sentinel-addr=c:2", "c:2"),
        ] {
            let values = load(settings).unwrap().values;
            assert_eq!(values.announce_sentinel_addr.as_deref(), Some(announced));
        }
    }

    #[test]
    fn a_node_with_only_a_tls_port_serves_its_sentinel_with_tls() {
        let uses_tls = |more| {
            let settings = format!("sentinel-addr=a:1 tls-port=2 tls-cert-file=c {more}");
            load(&settings).unwrap().values.sentinel_tls
        };
        assert!(uses_tls("port=0") && uses_tls("sentinel-tls=yes"));
        assert!(!uses_tls("") && !uses_tls("port=0 sentinel-tls=no"));
        assert!(load("sentinel-addr=a:1 sentinel-tls=yes").is_err());
    }
}
