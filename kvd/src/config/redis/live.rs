//! CONFIG SET of the directives that are no settings. It accepts what a file would.

use super::directives::{Treatment, listed_name, treatment};
use super::remarks::remark;
use crate::config::InertParameters;

/// Redis does not change these while it runs either.
const IMMUTABLE: &str =
    "cluster-databases daemonize databases loadmodule replicaof sentinel slaveof";

/// A tool that learns or sets one of these goes on to copy that file, which kvd may not write.
const FILES: &str = "appenddirname appendfilename dbfilename";

/// CONFIG GET does not report these.
const SECRETS: &str = "masterauth primaryauth tls-client-key-file-pass";

fn is_among(name: &str, names: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

impl InertParameters {
    /// The canonical name of a directive that is no setting.
    pub(crate) fn directive_named(given: &str) -> Option<&'static str> {
        listed_name(&given.to_ascii_lowercase().replace('_', "-"))
    }

    /// Applies CONFIG SET to such a directive. Returns what to log, or the reason for a refusal.
    pub(crate) fn change(
        &mut self,
        name: &'static str,
        text: &str,
    ) -> Result<Option<String>, String> {
        let value = text.trim().to_ascii_lowercase();
        if is_among(name, IMMUTABLE) {
            return Err("can't set immutable config".to_owned());
        } else if is_among(name, FILES) {
            return Err(
                "kvd writes no file under a name from a client; use `kvd export FILE`".to_owned(),
            );
        } else if let Some(Treatment::MootIf(accepts, reason)) = treatment(name)
            && !accepts(&value)
        {
            return Err(format!("argument {reason}"));
        }
        self.accept(name, text)?;
        Ok(remark(name, &value))
    }

    /// Takes a value for CONFIG GET. The error is the reason in Redis's words.
    pub(super) fn accept(&mut self, name: &str, text: &str) -> Result<(), &'static str> {
        let is_reported = ![IMMUTABLE, FILES, SECRETS]
            .iter()
            .any(|names| is_among(name, names));
        if !self.set(name, text)?
            && let Some(name) = listed_name(name).filter(|_| is_reported)
        {
            self.keep(name, text.trim());
        }
        Ok(())
    }
}
