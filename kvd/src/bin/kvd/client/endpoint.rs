//! A server's address, with the credentials and TLS settings for it.

use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use kvd::config::ConfigError;
use kvd::tls::Dialer;
use kvd_core::address;
use kvd_core::resp::Reply;
use percent_encoding::percent_decode_str;

use super::{Client, Stream};

/// Where and how to connect. It displays as its address, without credentials.
#[derive(Clone)]
pub(crate) struct Endpoint {
    addr: String,
    user: Option<Vec<u8>>,
    password: Option<Vec<u8>>,
    database: Option<u32>,
    security: Security,
}

#[derive(Clone)]
enum Security {
    Plain,
    /// TLS with the system's CAs, which are not loaded until they are needed.
    SystemCas,
    Tls(Dialer),
}

impl Endpoint {
    /// A plain connection to `HOST:PORT` or to the absolute path of a unix socket, without
    /// credentials.
    pub(crate) fn new(addr: &str) -> Self {
        Endpoint {
            addr: addr.to_owned(),
            user: None,
            password: None,
            database: None,
            security: Security::Plain,
        }
    }

    /// Parses `redis[s]://[[USER:]PASSWORD@]HOST[:PORT][/DATABASE]`, as `redis-cli -u` does. Errors
    /// do not quote the URL, which may hold a password.
    pub(crate) fn from_url(url: &str) -> Result<Self, ConfigError> {
        let invalid = |reason: &str| ConfigError(format!("invalid URL: {reason}"));
        let (scheme, rest) = url.trim().split_once("://").unwrap_or_default();
        let security = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" => Security::Plain,
            "rediss" | "valkeys" => Security::SystemCas,
            _ => return Err(invalid("it must start with redis:// or rediss://")),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        if rest.contains(['?', '#']) {
            return Err(invalid("options after ? or # are not supported"));
        }
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let database = (!path.is_empty()).then(|| path.parse()).transpose();
        let (host, port) = address::split_port(authority).unwrap_or((authority, "6379"));
        let port: u16 = port.parse().map_err(|_| invalid("bad port number"))?;
        let decode = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        Ok(Endpoint {
            addr: match host {
                "" => address::join("localhost", port),
                _ => address::join(address::bare(host), port),
            },
            user: decode(user),
            password: decode(password),
            database: database.map_err(|_| invalid("the path must be a database number"))?,
            security,
        })
    }

    /// Fills in the user and the password where the URL gave none.
    pub(crate) fn or_login(self, user: Option<&str>, password: Option<&str>) -> Self {
        Endpoint {
            user: self.user.or(user.map(Vec::from)),
            password: self.password.or(password.map(Vec::from)),
            ..self
        }
    }

    /// Turns TLS on. `ca` replaces the system's CAs, and `key` defaults to the file `cert`. `name`
    /// replaces the host as the name that the server's certificate must have.
    pub(crate) fn with_tls(
        self,
        ca: Option<&Path>,
        cert: Option<&Path>,
        key: Option<&Path>,
        name: Option<&str>,
    ) -> Result<Self, ConfigError> {
        let security = Security::Tls(Dialer::new(ca, cert, key, name)?);
        Ok(Endpoint { security, ..self })
    }

    /// The same credentials and TLS settings for another address.
    pub(crate) fn at(&self, addr: &str) -> Self {
        Endpoint {
            addr: addr.to_owned(),
            ..self.clone()
        }
    }

    /// The same address and TLS settings with the credentials of `other`.
    pub(crate) fn with_login_of(&self, other: &Endpoint) -> Self {
        Endpoint {
            user: other.user.clone(),
            password: other.password.clone(),
            ..self.clone()
        }
    }

    /// `HOST:PORT`.
    pub(crate) fn addr(&self) -> &str {
        &self.addr
    }

    /// The user to log in as, unless it is `default`.
    pub(crate) fn user(&self) -> Option<&[u8]> {
        self.user.as_deref()
    }

    /// Whether a connection begins with AUTH.
    pub(crate) fn has_login(&self) -> bool {
        self.user.is_some() || self.password.is_some()
    }

    /// The database that the URL named. [`connect`](Self::connect) does not select it.
    pub(crate) fn database(&self) -> Option<u32> {
        self.database
    }

    /// Whether connections use TLS.
    pub(crate) fn is_tls(&self) -> bool {
        !matches!(self.security, Security::Plain)
    }

    /// Connects and authenticates. `timeout` limits each read and write. A refused AUTH is
    /// [`io::ErrorKind::PermissionDenied`], with the server's text.
    pub(crate) fn connect(&self, timeout: Duration) -> io::Result<Client> {
        let tls = match &self.security {
            Security::Plain => None,
            Security::SystemCas => {
                Some(Dialer::new(None, None, None, None).map_err(io::Error::other)?)
            }
            Security::Tls(config) => Some(config.clone()),
        };
        let mut client = Client::new(Stream::connect(&self.addr, tls, timeout)?);
        if self.has_login() {
            let mut auth = vec![&b"AUTH"[..]];
            auth.extend(self.user.as_deref());
            auth.push(self.password.as_deref().unwrap_or_default());
            if let Reply::Error(text) = client.call(&auth)? {
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
            }
        }
        Ok(client)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_optional_parts_and_escapes() {
        for (url, addr, user, password) in [
            ("redis://host", "host:6379", "", ""),
            ("REDIS://:7000/", "localhost:7000", "", ""),
            ("redis://[::1]", "[::1]:6379", "", ""),
            ("redis://secret@[::1]:1", "[::1]:1", "", "secret"),
            ("redis://:a/b@c:d@host", "host:6379", "", "a/b@c:d"),
            ("redis://a%3Ab:%40+@host", "host:6379", "a:b", "@+"),
        ] {
            let endpoint = Endpoint::from_url(url).unwrap();
            assert_eq!(endpoint.addr, addr);
            assert_eq!(endpoint.user.unwrap_or_default(), user.as_bytes());
            assert_eq!(endpoint.password.unwrap_or_default(), password.as_bytes());
        }
        let endpoint = Endpoint::from_url("rediss://host/3").unwrap();
        assert!(endpoint.is_tls() && endpoint.database() == Some(3));
    }

    #[test]
    fn an_invalid_url_is_not_quoted() {
        for url in [
            "http://secret@host",
            "redis://user:secret",
            "redis://secret@host/x",
            "redis://host?password=secret",
        ] {
            assert!(!Endpoint::from_url(url).err().unwrap().0.contains("secret"));
        }
    }
}
