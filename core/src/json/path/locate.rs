//! Follows the first steps of a path in stored text, so that a command parses only what lies below.

use super::Path;
use super::evaluate::from_start;
use super::syntax::{Selector, Step};
use crate::json::outline::Children;
use crate::json::write::put_string;

/// A negative index takes a pass over its whole array, so only this many are followed.
const NEGATIVE_INDEXES_MAX: usize = 3;

/// A value in stored text. The default is the root.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Location {
    pub(crate) start: usize,
    /// The steps that lead to it.
    pub(crate) depth: usize,
}

impl Path {
    /// A value that contains all matches, as deep as can be found without the last `spared` steps.
    pub(crate) fn locate(&self, text: &[u8], spared: usize) -> Location {
        let (mut location, mut negative_indexes) = (Location::default(), 0);
        // A filter may refer to the root.
        let mut selectors = self.steps.iter().flat_map(|step| &step.selectors);
        if selectors.any(|selector| matches!(selector, Selector::Filter(_))) {
            return location;
        }
        for step in &self.steps[..self.steps.len().saturating_sub(spared)] {
            negative_indexes += usize::from(matches!(step.selectors[..], [Selector::Index(..0)]));
            if step.descends || negative_indexes > NEGATIVE_INDEXES_MAX {
                break;
            }
            let Some(start) = child(text, location.start, step) else {
                break;
            };
            location = Location {
                start,
                depth: location.depth + 1,
            };
        }
        location
    }

    /// The steps that remain at `location`.
    pub(crate) fn below(&self, location: Location) -> Path {
        Path {
            steps: self.steps[location.depth..].to_vec(),
            is_legacy: self.is_legacy,
        }
    }
}

/// The start of the one child that `step` names.
fn child(text: &[u8], parent: usize, step: &Step) -> Option<usize> {
    let elements = || Children::of(text, parent, b'[');
    match &step.selectors[..] {
        [Selector::Name(name)] => {
            let mut label = Vec::with_capacity(name.len() + 3);
            put_string(&mut label, name);
            label.push(b':');
            let member =
                Children::of(text, parent, b'{')?.find(|at| text[*at..].starts_with(&label));
            Some(member? + label.len())
        }
        [Selector::Index(-1)] => elements()?.last(),
        [Selector::Index(index)] => {
            let len = if *index < 0 { elements()?.count() } else { 0 };
            elements()?.nth(from_start(*index, len).try_into().ok()?)
        }
        _ => None,
    }
}
