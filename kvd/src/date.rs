//! Times as people read them.

use std::time::Duration;

use x509_cert::der::DateTime;

/// Milliseconds since the Unix epoch in ISO 8601, as UTC.
pub fn iso(time_ms: u64) -> String {
    match DateTime::from_unix_duration(Duration::from_millis(time_ms)) {
        Ok(time) => time
            .to_string()
            .replace('Z', &format!(".{:03}Z", time_ms % 1000)),
        Err(_) => format!("{time_ms} ms after 1970"),
    }
}
