//! Checks that an expired key never reappears. Each key has a single writer.

use std::collections::BTreeSet;

use kvd::outcome::Fate;
use kvd::resp::Reply;

/// A client's model of its expiring key. An expired value must never reappear, on any node and
/// under any leader or clock.
pub struct Lease {
    key: String,
    /// The value that was set last, if that is known.
    value: Option<String>,
    /// Values whose SET has an unknown outcome.
    unknown: BTreeSet<String>,
    gone: bool,
}

impl Lease {
    /// A lease that has not been set yet.
    pub fn new(id: usize) -> Self {
        Lease {
            key: format!("lease:{id}"),
            value: None,
            unknown: BTreeSet::new(),
            gone: false,
        }
    }

    /// The key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Records the end of a SET of a new value.
    pub fn set(&mut self, value: String, fate: Option<Fate>) {
        match fate {
            None => (self.value, self.gone) = (Some(value), false),
            Some(Fate::Unknown) => {
                self.unknown.insert(value);
            }
            Some(Fate::NotDone | Fate::Refused) => {}
        }
    }

    /// Checks the reply of a GET.
    ///
    /// # Errors
    ///
    /// The GET returned a value that must not exist.
    pub fn seen(&mut self, reply: Option<&Reply>) -> Result<(), String> {
        match reply {
            Some(Reply::Null) => self.gone = true,
            Some(Reply::Bulk(found)) => {
                let found = String::from_utf8_lossy(found).into_owned();
                if self.unknown.remove(&found) {
                    (self.value, self.gone) = (Some(found), false);
                } else if self.gone || self.value.as_ref() != Some(&found) {
                    let (key, value, gone) = (&self.key, &self.value, self.gone);
                    return Err(format!(
                        "{key} was {found} after it was set to {value:?}, seen gone: {gone}"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
