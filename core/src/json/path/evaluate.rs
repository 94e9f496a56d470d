//! Evaluates paths. Work is counted and never timed, so that every member stops at the same point.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::pattern::Pattern;
use super::syntax::{
    Comparison, Condition, MATCHES_MAX, Operand, PathError, Selector, Step, WORK_MAX,
};
use crate::allowance;
use crate::json::Value;
use crate::level::SEARCH_LEVEL;
use crate::work::{self, Work};

/// Reading this many bytes counts as much as visiting a value.
const BYTES_PER_VISIT: usize = 16;

/// The work and the compiled patterns of one command, which may have many paths or documents.
#[derive(Default)]
pub(crate) struct Evaluator {
    work: usize,
    patterns: BTreeMap<String, Pattern>,
    /// `!=` is false if a side matches nothing, as it was below [`SEARCH_LEVEL`].
    skips_absent: bool,
}

impl Evaluator {
    pub(crate) fn at_level(level: u16) -> Self {
        Evaluator {
            skips_absent: level < SEARCH_LEVEL,
            ..Evaluator::default()
        }
    }

    /// The visits so far.
    pub(crate) fn spent(&self) -> usize {
        self.work
    }

    /// Counts work that is proportional to a text, such as parsing a document.
    pub(crate) fn spend_on_text(&mut self, bytes: usize) -> Result<(), PathError> {
        self.spend(1 + bytes / BYTES_PER_VISIT)
    }

    /// Counts visits of values.
    pub(crate) fn spend(&mut self, visits: usize) -> Result<(), PathError> {
        Work::Visited.count(visits.min(WORK_MAX));
        self.work = self.work.saturating_add(visits);
        if self.work > WORK_MAX || work::check_limit().is_err() {
            return Err(PathError::TooMuchWork);
        }
        Ok(())
    }

    /// Whether two values are equal, in any order of members. An integer equals no float.
    pub(crate) fn identical(&mut self, left: &Value, right: &Value) -> Result<bool, PathError> {
        self.equal(left, right, |left, right| left == right)
    }

    pub(super) fn select<'a>(
        &mut self,
        steps: &[Step],
        start: &'a Value,
        root: &'a Value,
    ) -> Result<Vec<&'a Value>, PathError> {
        self.spend(1)?;
        let mut matches = vec![start];
        for step in steps {
            for value in std::mem::take(&mut matches) {
                self.apply_all(&step.selectors, value, root, &mut matches)?;
                if step.descends {
                    self.descend(&step.selectors, value, root, &mut matches)?;
                }
            }
            if matches.is_empty() {
                break;
            }
        }
        Ok(matches)
    }

    /// Applies the selectors to all descendants, each before its children. It keeps a stack, since
    /// recursion would be as deep as the document for each nested filter.
    fn descend<'a>(
        &mut self,
        selectors: &[Selector],
        value: &'a Value,
        root: &'a Value,
        matches: &mut Vec<&'a Value>,
    ) -> Result<(), PathError> {
        let mut open = vec![value.children()];
        while let Some(siblings) = open.last_mut() {
            match siblings.next() {
                Some(child @ (Value::Array(_) | Value::Object(_))) => {
                    self.apply_all(selectors, child, root, matches)?;
                    open.push(child.children());
                }
                Some(_) => self.spend(1)?,
                None => drop(open.pop()),
            }
        }
        Ok(())
    }

    fn apply_all<'a>(
        &mut self,
        selectors: &[Selector],
        value: &'a Value,
        root: &'a Value,
        matches: &mut Vec<&'a Value>,
    ) -> Result<(), PathError> {
        for selector in selectors {
            let before = matches.len();
            self.apply(selector, value, root, matches)?;
            self.spend(1 + matches.len() - before)?;
            let has_grown = matches.len() > before;
            if matches.len() > MATCHES_MAX || has_grown && allowance::reserve(0).is_err() {
                return Err(PathError::TooManyMatches);
            }
        }
        Ok(())
    }

    fn apply<'a>(
        &mut self,
        selector: &Selector,
        value: &'a Value,
        root: &'a Value,
        matches: &mut Vec<&'a Value>,
    ) -> Result<(), PathError> {
        match (selector, value) {
            (Selector::Name(name), Value::Object(members)) => {
                matches.extend(self.member(members, name)?);
            }
            (Selector::Index(index), Value::Array(elements)) => {
                let at = usize::try_from(from_start(*index, elements.len()));
                matches.extend(at.ok().and_then(|at| elements.get(at)));
            }
            (Selector::Slice { start, end, step }, Value::Array(elements)) => {
                let len = elements.len();
                let clip = |index| from_start(index, len).clamp(0, len as i64) as usize;
                let slice = elements.get(clip(*start)..clip(*end)).unwrap_or_default();
                matches.extend(slice.iter().step_by(*step));
            }
            (Selector::Wildcard, _) => matches.extend(value.children()),
            (Selector::Filter(condition), _) => {
                for child in value.children() {
                    if self.holds(condition, child, root)? {
                        matches.push(child);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn member<'a>(
        &mut self,
        members: &'a [(String, Value)],
        name: &str,
    ) -> Result<Option<&'a Value>, PathError> {
        Ok(self.position(members, name)?.map(|at| &members[at].1))
    }

    pub(super) fn position(
        &mut self,
        members: &[(String, Value)],
        name: &str,
    ) -> Result<Option<usize>, PathError> {
        let at = members.iter().position(|(known, _)| known == name);
        let compared = at.map_or(members.len(), |at| at + 1);
        self.spend(compared.saturating_mul(1 + name.len() / (4 * BYTES_PER_VISIT)))?;
        Ok(at)
    }

    fn holds(
        &mut self,
        condition: &Condition,
        current: &Value,
        root: &Value,
    ) -> Result<bool, PathError> {
        self.spend(1)?;
        match condition {
            Condition::Any(parts) => any(parts, |part| self.holds(part, current, root)),
            Condition::All(parts) => all(parts, |part| self.holds(part, current, root)),
            Condition::Not(inner) => Ok(!self.holds(inner, current, root)?),
            Condition::Exists(operand) => Ok(!self.values(operand, current, root)?.is_empty()),
            Condition::Compare(left, comparison, right) => {
                let lefts = self.values(left, current, root)?;
                let rights = self.values(right, current, root)?;
                if lefts.is_empty() != rights.is_empty() {
                    return Ok(matches!(comparison, Comparison::NotEqual) && !self.skips_absent);
                }
                any(lefts, |left| {
                    any(&rights, |right| self.compare(left, *comparison, right))
                })
            }
        }
    }

    fn values<'a>(
        &mut self,
        operand: &'a Operand,
        current: &'a Value,
        root: &'a Value,
    ) -> Result<Vec<&'a Value>, PathError> {
        match operand {
            Operand::Literal(value) => Ok(vec![value]),
            Operand::Current(steps) => self.select(steps, current, root),
            Operand::Root(steps) => self.select(steps, root, root),
        }
    }

    fn compare(
        &mut self,
        left: &Value,
        comparison: Comparison,
        right: &Value,
    ) -> Result<bool, PathError> {
        let same =
            |left: &Value, right: &Value| left.order(right).map_or(left == right, Ordering::is_eq);
        let is_in_order = match comparison {
            Comparison::Equal => return self.equal(left, right, same),
            Comparison::NotEqual => return Ok(!self.equal(left, right, same)?),
            Comparison::Matches => return self.search(left, right),
            Comparison::Less => Ordering::is_lt,
            Comparison::LessOrEqual => Ordering::is_le,
            Comparison::Greater => Ordering::is_gt,
            Comparison::GreaterOrEqual => Ordering::is_ge,
        };
        self.spend_on_pair(left, right)?;
        Ok(left.order(right).is_some_and(is_in_order))
    }

    /// Compares structures, and leaves all other pairs to `same`.
    fn equal(
        &mut self,
        left: &Value,
        right: &Value,
        same: fn(&Value, &Value) -> bool,
    ) -> Result<bool, PathError> {
        self.spend_on_pair(left, right)?;
        match (left, right) {
            (Value::Array(left), Value::Array(right)) => Ok(left.len() == right.len()
                && all(left.iter().zip(right), |(left, right)| {
                    self.equal(left, right, same)
                })?),
            (Value::Object(left), Value::Object(right)) => Ok(left.len() == right.len()
                && all(left, |(name, left)| match self.member(right, name)? {
                    Some(right) => self.equal(left, right, same),
                    None => Ok(false),
                })?),
            _ => Ok(same(left, right)),
        }
    }

    fn spend_on_pair(&mut self, left: &Value, right: &Value) -> Result<(), PathError> {
        self.spend_on_text(match (left, right) {
            (Value::String(left), Value::String(right)) => left.len().min(right.len()),
            _ => 0,
        })
    }

    fn search(&mut self, text: &Value, pattern: &Value) -> Result<bool, PathError> {
        let (Value::String(text), Value::String(pattern)) = (text, pattern) else {
            self.spend(1)?;
            return Ok(false);
        };
        if !self.patterns.contains_key(pattern) {
            let compiled = Pattern::compile(pattern)?;
            self.spend(compiled.compile_work())?;
            self.patterns.insert(pattern.clone(), compiled);
        }
        self.spend_on_text(pattern.len())?;
        self.spend(self.patterns[pattern].search_work(text))?;
        Ok(self.patterns[pattern].is_found_in(text))
    }
}

/// An index that counts from the start. It may be out of range on either side.
pub(super) fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

fn any<T>(
    items: impl IntoIterator<Item = T>,
    mut test: impl FnMut(T) -> Result<bool, PathError>,
) -> Result<bool, PathError> {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn all<T>(
    items: impl IntoIterator<Item = T>,
    mut test: impl FnMut(T) -> Result<bool, PathError>,
) -> Result<bool, PathError> {
    Ok(!any(items, |item| Ok(!test(item)?))?)
}
