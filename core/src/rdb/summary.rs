//! What a written RDB file holds, and which servers cannot load it.

use std::fmt;

use super::format::{FIELD_EXPIRY_VERSION, OLDEST_VERSION, VALKEY_VERSION};
use super::server::Server;

/// Describes a written file.
#[derive(Debug, Default)]
pub struct Summary {
    pub(super) version: u16,
    /// The server that the file is for.
    pub(super) server: Option<Server>,
    pub(super) databases: u64,
    pub(super) keys: u64,
    pub(super) expiring: u64,
    pub(super) libraries: u64,
    pub(super) has_documents: bool,
    pub(super) short_backlens: bool,
    /// The number of streams that only some servers can read, and the first one's name.
    pub(super) unportable: Option<(u64, String)>,
}

impl Summary {
    /// Says why a server would refuse the file, or would load it and then crash.
    pub fn warning(&self) -> Option<String> {
        let warnings = [self.refusal_warning(), self.crash_warning()];
        let warnings: Vec<_> = warnings.into_iter().flatten().collect();
        (!warnings.is_empty()).then(|| warnings.join(". "))
    }

    fn refusal_warning(&self) -> Option<String> {
        let server = self.server?;
        let has_field_expiry = matches!(self.version, FIELD_EXPIRY_VERSION | VALKEY_VERSION);
        let mut obstacles = Vec::new();
        if !server.has_streams() {
            obstacles.push("kvd writes no format older than that of Redis 5.0");
        }
        if self.libraries > 0 && !server.has_functions() {
            obstacles.push("function libraries need Redis 7.0 (FUNCTION FLUSH removes them)");
        }
        if has_field_expiry && !server.has_field_expiry() {
            obstacles
                .push("TTLs of hash fields need Redis 7.4 or Valkey 9 (HPERSIST removes them)");
        }
        if self.has_documents && !server.has_documents() {
            obstacles.push("JSON documents need a JSON module, unless it has loaded one");
        }
        (!obstacles.is_empty()).then(|| {
            format!(
                "{server} cannot load this file: {}",
                obstacles.join(", and ")
            )
        })
    }

    fn crash_warning(&self) -> Option<String> {
        let (count, first) = self.unportable.as_ref()?;
        let (servers, remedy) = if self.short_backlens {
            ("Redis before 8.8 and Valkey before 9.1", "without")
        } else {
            ("Redis 8.8 or later and Valkey 9.1 or later", "with")
        };
        Some(format!(
            "{servers} crash when they read a stream field or value of exactly 16,378, 2,097,146 or \
             268,435,450 bytes from this file (streams with one: {count}, first {first}). \
             For them, run `kvd export` {remedy} --short-backlen"
        ))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let readers = match self.version {
            OLDEST_VERSION => "Redis 5.0 or later, and Valkey",
            FIELD_EXPIRY_VERSION => "Redis 7.4 or later only, because hash fields have TTLs",
            VALKEY_VERSION => "Valkey 9 or later only, because hash fields have TTLs",
            _ => "Redis 7.0 or later, and Valkey",
        };
        write!(
            f,
            "keys: {} ({} with a TTL); databases: {}; function libraries: {}; RDB version: {}, for {readers}",
            self.keys, self.expiring, self.databases, self.libraries, self.version
        )?;
        self.warning()
            .map_or(Ok(()), |warning| write!(f, "; warning: {warning}"))
    }
}
