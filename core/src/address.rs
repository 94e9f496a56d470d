//! The syntax of `HOST:PORT`, where the host may be an IPv6 address in brackets.

use std::fmt::Display;

/// The host as it is written, and the text of the port; `None` if there is no port.
pub fn split_port(addr: &str) -> Option<(&str, &str)> {
    addr.rsplit_once(':').filter(|_| !addr.ends_with(']'))
}

/// The same, if the port is a number.
pub fn parse(addr: &str) -> Option<(&str, u16)> {
    let (host, port) = split_port(addr)?;
    Some((host, port.parse().ok()?))
}

/// The host without the brackets of an IPv6 address.
pub fn bare(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

/// The address of a host without brackets.
pub fn join(host: &str, port: impl Display) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_follows_the_last_colon_outside_brackets() {
        assert_eq!(parse("db:6379"), Some(("db", 6379)));
        assert_eq!(parse("[::1]:80"), Some(("[::1]", 80)));
        assert_eq!(split_port("[::1]"), None);
        assert_eq!(parse("db:65536"), None);
        assert_eq!(join(bare("[::1]"), 80), "[::1]:80");
    }
}
