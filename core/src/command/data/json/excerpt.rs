//! Parses and replaces only the part of a document that a path leads into.
//!
//! The rest of the text is scanned and copied, which is several times as fast. Below [`WORK_LEVEL`]
//! the part is the whole document, since a path's steps count towards a limit.

use std::ops::Range;

use super::document::{no_such_key, store, store_text};
use crate::command::Failure;
use crate::json::outline::{Children, count_values, end_of};
use crate::json::{
    self, DEPTH_MAX, Evaluator, Excess, Location, Path, TEXT_BYTES_MAX, Targets, VALUES_MAX, Value,
};
use crate::keyspace::{Txn, View};
use crate::level::WORK_LEVEL;

/// What an excerpt must contain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Matches,
    Parents,
    Root,
}

/// An excerpt's text. It is parsed later, so as not to keep the store waiting.
pub(super) struct Cutting {
    text: Vec<u8>,
    location: Location,
    document_bytes: usize,
}

pub(super) struct Excerpt {
    pub(super) value: Value,
    /// The command's path from `value` on.
    pub(super) path: Path,
    pub(super) location: Location,
    end: usize,
}

impl Cutting {
    pub(super) fn new(document: &[u8], path: &Path, reach: Reach, level: u16) -> Self {
        let mut location = Location::default();
        if level >= WORK_LEVEL && reach != Reach::Root {
            location = path.locate(document, usize::from(reach == Reach::Parents));
        }
        Cutting {
            text: document[location.start..end_of(document, location.start)].to_vec(),
            location,
            document_bytes: document.len(),
        }
    }

    pub(super) fn parse(self, path: &Path, evaluator: &mut Evaluator) -> Result<Excerpt, Failure> {
        evaluator.spend_on_text(self.document_bytes)?;
        Ok(Excerpt {
            value: json::parse(&self.text)?,
            path: path.below(self.location),
            location: self.location,
            end: self.location.start + self.text.len(),
        })
    }
}

impl Excerpt {
    /// `None` if the key is absent.
    pub(super) fn load(
        view: &View<'_>,
        key: &[u8],
        path: &Path,
        reach: Reach,
        evaluator: &mut Evaluator,
    ) -> Result<Option<Self>, Failure> {
        let cutting = view.document(key, |text| Cutting::new(text, path, reach, view.level()))?;
        cutting.map(|it| it.parse(path, evaluator)).transpose()
    }

    pub(super) fn matches(&self, evaluator: &mut Evaluator) -> Result<Vec<&Value>, Failure> {
        Ok(self.path.select_with(&self.value, evaluator)?)
    }

    pub(super) fn targets(&self, evaluator: &mut Evaluator) -> Result<Targets, Failure> {
        Ok(Targets::new(&self.matches(evaluator)?))
    }

    /// Stores the changed value. The document must not have been written since the load.
    pub(super) fn save(
        &self,
        txn: &mut Txn<'_>,
        key: &[u8],
        event: &'static str,
    ) -> Result<(), Failure> {
        if self.location.depth == 0 {
            store(txn, key, &self.value)?;
        } else {
            let text = text_at(self.location.depth, &self.value)?;
            splice(txn, key, self.location.start..self.end, &text)?;
        }
        txn.tell(event, key);
        Ok(())
    }
}

/// An array whose elements have been counted, but not parsed.
pub(super) struct StoredArray {
    pub(super) len: usize,
    depth: usize,
    /// The position of its closing bracket.
    close: usize,
}

impl StoredArray {
    /// `None` unless the path leads directly to an array.
    pub(super) fn find(view: &View<'_>, key: &[u8], path: &Path) -> Result<Option<Self>, Failure> {
        if view.level() < WORK_LEVEL || !path.is_direct() {
            return Ok(None);
        }
        let found = view.document(key, |text| {
            let location = Some(path.locate(text, 0)).filter(|at| path.below(*at).is_root())?;
            let mut elements = Children::of(text, location.start, b'[')?;
            Some(StoredArray {
                len: elements.by_ref().count(),
                depth: location.depth,
                close: elements.close?,
            })
        })?;
        Ok(found.flatten())
    }

    /// Returns the new length.
    pub(super) fn append(
        self,
        txn: &mut Txn<'_>,
        key: &[u8],
        values: Vec<Value>,
    ) -> Result<usize, Failure> {
        let len = self.len + values.len();
        let mut text = text_at(self.depth, &Value::Array(values))?;
        text[0] = b',';
        let tail = &text[usize::from(self.len == 0)..];
        splice(txn, key, self.close..self.close + 1, tail)?;
        Ok(len)
    }
}

/// The text of a value that has `depth` arrays and objects around it.
fn text_at(depth: usize, value: &Value) -> Result<Vec<u8>, Excess> {
    if value.is_deeper_than(DEPTH_MAX - depth) {
        return Err(Excess::Depth);
    }
    Ok(value.to_text())
}

fn splice(txn: &mut Txn<'_>, key: &[u8], old: Range<usize>, new: &[u8]) -> Result<(), Failure> {
    let spliced = |text: &[u8]| [&text[..old.start], new, &text[old.end..]].concat();
    let text = txn.view().document(key, spliced)?.ok_or_else(no_such_key)?;
    // Each value but one takes two bytes or more.
    if text.len() > 2 * VALUES_MAX && count_values(&text) > VALUES_MAX {
        return Err(Excess::Values.into());
    }
    if text.len() > TEXT_BYTES_MAX {
        return Err(Excess::Bytes.into());
    }
    store_text(txn, key, &text)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::command::test_client::TestClient;
    use crate::level::DOCUMENTS_LEVEL;

    fn random_text(random: &mut StdRng, pieces: &[&str], count_max: usize) -> String {
        (0..random.random_range(0..=count_max))
            .map(|_| *pieces.choose(random).unwrap())
            .collect()
    }

    fn random_value(random: &mut StdRng, levels: usize) -> Value {
        const PIECES: [&str; 9] = ["\\", "\\", "\"", ",", "]", "{", "é", "\n", "\"a\":"];
        let count = random.random_range(0..5);
        match random.random_range(levels.min(3)..if levels > 0 { 7 } else { 3 }) {
            0 => Value::Bool(true),
            1 => Value::Float(random.random()),
            2 => Value::String(random_text(random, &PIECES, 60)),
            3 | 4 => Value::Array(
                (0..count)
                    .map(|_| random_value(random, levels - 1))
                    .collect(),
            ),
            _ => {
                let member = |name: &&str| (name.to_string(), random_value(random, levels - 1));
                Value::Object(["ab", "a", "\"", "b"][..count].iter().map(member).collect())
            }
        }
    }

    #[test]
    fn an_excerpt_gives_the_results_of_the_whole_document() {
        const STEPS: [&str; 13] = [
            ".a", ".a", ".ab", ".b", "['\"']", "[0]", "[0]", "[1]", "[-1]", "[-2]", "[*]", "..a",
            "[?($.a)]",
        ];
        let deep = format!("{}{}", "[".repeat(126), "]".repeat(126));
        let commands = format!(
            "GET;TYPE;ARRLEN;OBJKEYS;DEL;CLEAR;TOGGLE;ARRPOP;SET 1;SET 1 NX;SET 1 XX;SET {deep};MERGE null;\
             MERGE {{\"a\":null}};ARRAPPEND 1 [];ARRAPPEND {deep};NUMINCRBY 1;STRAPPEND \"x\";GET $.a"
        );
        let mut clients = [DOCUMENTS_LEVEL, WORK_LEVEL].map(TestClient::at_level);
        for seed in 0..500 {
            let random = &mut StdRng::seed_from_u64(seed);
            let value = random_value(random, 1 + seed as usize % 3);
            let text = String::from_utf8(value.to_text()).unwrap();
            assert_eq!(count_values(text.as_bytes()), value.count(), "{text}");
            for command in commands.split(';') {
                let (name, rest) = command.split_at(command.find(' ').unwrap_or(command.len()));
                let steps = random_text(random, &STEPS, 3);
                let root = if seed % 4 == 0 && !steps.is_empty() {
                    ""
                } else {
                    "$"
                };
                let line = format!("JSON.{name} d {root}{steps}{rest}");
                let [whole, part] = clients.each_mut().map(|client| {
                    assert!(!client.run(&format!("JSON.SET d $ {text}")).is_error());
                    (
                        client.run(&line),
                        client.events.clone(),
                        client.run("JSON.GET d"),
                    )
                });
                assert_eq!(part, whole, "{line} in {text}");
            }
        }
    }

    #[test]
    fn one_element_is_read_or_appended_without_parsing_the_others() {
        let text = format!(r#"{{"l":[{}]}}"#, ["[1]"; 10_000].join(","));
        for line in [
            "JSON.GET d $.l[9000]",
            "JSON.ARRAPPEND d $.l 1",
            "JSON.ARRLEN d $.l",
        ] {
            let [whole, part] = [DOCUMENTS_LEVEL, WORK_LEVEL].map(|level| {
                let mut client = TestClient::at_level(level);
                client.run(&format!("JSON.SET d $ {text}"));
                client.work_of(line)
            });
            assert!(
                part + text.len() as u64 <= whole,
                "{line}: {part} against {whole}"
            );
        }
    }
}
