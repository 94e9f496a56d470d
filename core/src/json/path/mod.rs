//! Paths into a document: JSONPath as Redis understands it, and the legacy form without `$`.

mod evaluate;
mod locate;
mod parser;
mod pattern;
mod syntax;
#[cfg(test)]
mod tests;

pub(crate) use self::evaluate::Evaluator;
use self::evaluate::from_start;
pub(crate) use self::locate::Location;
pub(crate) use self::syntax::PathError;
use self::syntax::{Selector, Step};
use super::{DEPTH_MAX, Value};

/// A parsed path.
#[derive(Debug, Clone)]
pub(crate) struct Path {
    steps: Vec<Step>,
    is_legacy: bool,
}

/// The end of a path that names one child, which may not exist yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastStep<'a> {
    Member(&'a str),
    Element,
}

impl Path {
    /// Parses either kind of path.
    pub(crate) fn parse(text: &[u8]) -> Result<Path, PathError> {
        let is_legacy = Path::is_legacy_text(text);
        let steps = match text {
            b"$" | b"." => Vec::new(),
            _ => parser::parse(text, is_legacy)?,
        };
        Ok(Path { steps, is_legacy })
    }

    /// Whether `text` is a legacy path, if it is a path at all. `$a` names the member `$a`.
    pub(crate) fn is_legacy_text(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    /// Commands reply with one value for a legacy path, and with all matches otherwise.
    pub(crate) fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub(crate) fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// Whether each step names one child, so that its work is at most the document's size.
    pub(crate) fn is_direct(&self) -> bool {
        self.steps.iter().all(|step| {
            !step.descends && matches!(step.selectors[..], [Selector::Name(_) | Selector::Index(_)])
        })
    }

    /// All matches, for either kind of path. Fails if they take too much work or are too many.
    pub(crate) fn select<'a>(&self, root: &'a Value) -> Result<Vec<&'a Value>, PathError> {
        self.select_with(root, &mut Evaluator::default())
    }

    /// As [`Self::select`], within the work that `evaluator` has left.
    pub(crate) fn select_with<'a>(
        &self,
        root: &'a Value,
        evaluator: &mut Evaluator,
    ) -> Result<Vec<&'a Value>, PathError> {
        evaluator.select(&self.steps, root, root)
    }

    /// Puts `value` where a direct path leads, possibly as a new member, without a walk through the
    /// whole document. Changes nothing and returns false in any other case.
    pub(crate) fn assign(
        &self,
        root: &mut Value,
        value: Value,
        evaluator: &mut Evaluator,
    ) -> Result<bool, PathError> {
        let levels = DEPTH_MAX.checked_sub(self.steps.len());
        if !self.is_direct() || levels.is_none_or(|levels| value.is_deeper_than(levels)) {
            return Ok(false);
        }
        let mut place = root;
        for (taken, step) in (1..).zip(&self.steps) {
            let child = match (&step.selectors[0], place) {
                (Selector::Name(name), Value::Object(members)) => {
                    match evaluator.position(members, name)? {
                        Some(at) => Some(&mut members[at].1),
                        None if taken < self.steps.len() => None,
                        None => Some(&mut members.push_mut((name.clone(), Value::Null)).1),
                    }
                }
                (Selector::Index(index), Value::Array(elements)) => {
                    let at = usize::try_from(from_start(*index, elements.len()));
                    at.ok().and_then(|at| elements.get_mut(at))
                }
                _ => None,
            };
            let Some(child) = child else { return Ok(false) };
            place = child;
        }
        *place = value;
        Ok(true)
    }

    pub(crate) fn last_step(&self) -> Option<LastStep<'_>> {
        let step = self.steps.last().filter(|step| !step.descends)?;
        match &step.selectors[..] {
            [Selector::Name(name)] => Some(LastStep::Member(name)),
            [Selector::Index(_)] => Some(LastStep::Element),
            _ => None,
        }
    }

    /// The matches of the path without its last step.
    pub(crate) fn select_parents<'a>(
        &self,
        root: &'a Value,
        evaluator: &mut Evaluator,
    ) -> Result<Vec<&'a Value>, PathError> {
        let steps = &self.steps[..self.steps.len().saturating_sub(1)];
        evaluator.select(steps, root, root)
    }
}

/// The body of a fuzz target. The input is a path, and optionally a newline and a document.
///
/// # Panics
///
/// If the document's two compact forms differ, or a removal leaves no valid document.
pub fn fuzz_paths(input: &[u8]) {
    const SAMPLE: &[u8] = br#"{"a":[1,2.5,"x",{"a":null,"b":[true]}],"b":{"a":"y","c":{}}}"#;
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let path = Path::parse(parts.next().unwrap_or_default());
    let text = parts.next().unwrap_or(SAMPLE);
    let document = super::parse(text).ok();
    assert_eq!(
        super::compact(text).ok().map(Vec::from),
        document.as_ref().map(Value::to_text)
    );
    if let (Ok(path), Some(mut document)) = (path, document)
        && let Ok(selected) = path.select(&document)
    {
        let targets = super::Targets::new(&selected);
        let removed = targets.remove(&mut document);
        assert!(removed <= targets.len());
        assert_eq!(removed == 0, targets.len() == 0 || path.is_root());
        assert_eq!(super::parse(&document.to_text()).ok(), Some(document));
    }
}
