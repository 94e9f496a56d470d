//! Keeps the documents parsed that one JSON.MSET changes several times.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::document::store;
use super::excerpt::{Excerpt, Reach};
use crate::command::Failure;
use crate::json::{self, Evaluator, Path, Value};
use crate::keyspace::Txn;

/// Parsed documents take many times their text, so no further one stays open beyond this much of it.
const TEXT_BYTES_MAX: u64 = 4 << 20;

#[derive(Default)]
pub(super) struct OpenDocuments<'a> {
    /// The writes that are still to come for each key.
    writes: BTreeMap<&'a [u8], usize>,
    open: BTreeMap<&'a [u8], OpenDocument>,
    text_bytes: u64,
}

struct OpenDocument {
    value: Value,
    text_bytes: u64,
    /// The text that has been assigned to it.
    added_bytes: u64,
}

impl<'a> OpenDocuments<'a> {
    /// Announces a later call of [`Self::set`].
    pub(super) fn expect(&mut self, key: &'a [u8]) {
        *self.writes.entry(key).or_default() += 1;
    }

    /// Returns false if the caller must do this write, on the stored document.
    pub(super) fn set(
        &mut self,
        txn: &mut Txn<'_>,
        key: &'a [u8],
        path: &Path,
        text: &[u8],
        evaluator: &mut Evaluator,
    ) -> Result<bool, Failure> {
        let Some(writes) = self.writes.get_mut(key) else {
            return Ok(false);
        };
        *writes -= 1;
        let is_last = *writes == 0;
        let may_open = !is_last && path.is_direct() && !path.is_root();
        let mut entry = match self.open.entry(key) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) if may_open && self.text_bytes < TEXT_BYTES_MAX => {
                let Some(Excerpt { value, .. }) =
                    Excerpt::load(&txn.view(), key, path, Reach::Root, evaluator)?
                else {
                    return Ok(false);
                };
                let text_bytes = txn.view().value_bytes(key)?.unwrap_or(0);
                self.text_bytes += text_bytes;
                entry.insert_entry(OpenDocument {
                    value,
                    text_bytes,
                    added_bytes: 0,
                })
            }
            Entry::Vacant(_) => return Ok(false),
        };
        let document = entry.get_mut();
        let is_set = path.assign(&mut document.value, json::parse(text)?, evaluator)?;
        if is_set {
            document.added_bytes += text.len() as u64;
        } else {
            // Otherwise each further path without a place would parse it twice.
            self.writes.remove(key);
        }
        if is_last || !is_set || document.added_bytes >= TEXT_BYTES_MAX {
            let document = entry.remove();
            self.text_bytes -= document.text_bytes;
            if document.added_bytes > 0 {
                store(txn, key, &document.value)?;
            }
        }
        Ok(is_set)
    }
}

#[cfg(test)]
mod tests {
    use crate::command::test_client::TestClient;
    use crate::level::{DOCUMENTS_LEVEL, WORK_LEVEL};

    /// Level 10 parses and stores a document for each of its paths.
    fn clients() -> [TestClient; 2] {
        [DOCUMENTS_LEVEL, WORK_LEVEL].map(TestClient::at_level)
    }

    /// The work of setting 50 members of `parent`, for each of the [`clients`].
    fn work_below(parent: &str) -> [u64; 2] {
        clients().map(|mut client| {
            client.run(&format!(
                r#"JSON.SET d $ {{"pad":"{}"}}"#,
                "x".repeat(50_000)
            ));
            let paths: Vec<_> = (0..50).map(|n| format!("d {parent}.n{n} {n}")).collect();
            client.work_of(&format!("JSON.MSET {}", paths.join(" ")))
        })
    }

    #[test]
    fn a_document_is_read_once_for_all_its_paths() {
        let [each, once] = work_below("$");
        assert!(once < each / 40, "{once} against {each}");
        let [each, once] = work_below("$.missing");
        assert!(once < each + each / 10, "{once} against {each}");
    }

    #[test]
    fn open_documents_change_as_stored_ones_do() {
        let deep = format!("a $.o.p {}{}", "[".repeat(127), "]".repeat(127));
        let writes = [
            "a $.n 2",
            "a .new {}",
            "a $.new.x [1]",
            "a $.l[-1] 3",
            "a $.l[5] 4",
            "a $..n 5",
            "a $.n.x 6",
            "a $ {}",
            "a $.n {",
            "b $.n 7",
            "c $.n 8",
            "s $.n 9",
            &deep,
        ];
        let mut clients = clients();
        for first in writes {
            for second in writes {
                let [each, once] = clients.each_mut().map(|client| {
                    client.run(r#"JSON.MSET a $ {"n":1,"l":[1,2],"o":{"n":0}} b $ {}"#);
                    client.run("SET s text");
                    let reply = client.run(&format!("JSON.MSET {first} {second} {first}"));
                    (
                        reply,
                        client.events.clone(),
                        client.run("JSON.MGET a b c $"),
                    )
                });
                assert_eq!(once, each, "{first}, {second}");
            }
        }
    }
}
