//! Checks the history of a queue whose elements are unique.
//!
//! A search for a linearization would take exponential time, because the order of concurrent pushes
//! shows only when they are popped. The checker looks for the ways in which a queue can fail to be
//! linearizable instead: an element comes out that never went in, comes out twice, or is passed
//! over by a pop that returns a later element or nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::exchange::Exchange;

/// A time after every request.
const END: u64 = u64::MAX / 2;

struct Push {
    began: u64,
    ended: Option<u64>,
    /// Orders the elements of one command.
    sequence: usize,
    /// In a priority queue the lowest score comes out first, whatever the order of the pushes.
    score: Option<u64>,
}

#[derive(Debug)]
struct Pop {
    began: u64,
    ended: u64,
    element: Option<String>,
}

#[derive(Default)]
pub(super) struct Deliveries {
    pushes: BTreeMap<String, Push>,
    pops: Vec<Pop>,
    /// When the pops with an unknown outcome began. Each may have taken one element.
    unknown_pops: Vec<u64>,
}

impl Deliveries {
    pub(super) fn push(&mut self, exchange: &Exchange, element: &str, score: Option<u64>) {
        let push = Push {
            began: exchange.began,
            ended: exchange.ended_at(),
            sequence: self.pushes.len(),
            score,
        };
        self.pushes.insert(element.to_owned(), push);
    }

    pub(super) fn pop(&mut self, exchange: &Exchange, element: Option<&String>) {
        match exchange.ended_at() {
            Some(ended) => self.pops.push(Pop {
                began: exchange.began,
                ended,
                element: element.cloned(),
            }),
            None => self.unknown_pops.push(exchange.began),
        }
    }

    /// The number of pops that began before their element was pushed.
    pub(super) fn woken(&self) -> usize {
        let waited = |pop: &&Pop| self.push_of(pop).is_some_and(|push| pop.began < push.began);
        self.pops.iter().filter(waited).count()
    }

    /// For a queue that keeps its `consumed` elements, where a lost reply excuses no loss.
    pub(super) fn check_kept(&self, consumed: &[String], left: &[String]) -> Result<(), String> {
        let mut stored = BTreeSet::new();
        for element in consumed.iter().chain(left) {
            if !self.pushes.contains_key(element) {
                return Err(format!("{element} was never pushed"));
            }
            if !stored.insert(element) {
                return Err(format!("{element} is duplicated"));
            }
        }
        let acknowledged = self.pushes.iter().filter(|(_, push)| push.ended.is_some());
        let mut known = acknowledged
            .map(|(element, _)| element)
            .chain(self.popped());
        match known.find(|element| !stored.contains(element)) {
            Some(element) => Err(format!("{element} is lost")),
            None => Ok(()),
        }
    }

    /// Checks the history, given the elements `left` at its end in queue order. Returns the number
    /// of elements that clients received.
    pub(super) fn check(mut self, left: &[String]) -> Result<usize, String> {
        let received = self.popped().count();
        // Drain the queue, so that the last pop passes over every lost element.
        let drained = left.iter().cloned().map(Some).chain([None]);
        self.pops
            .extend(drained.zip(END..).map(|(element, at)| Pop {
                began: at,
                ended: at,
                element,
            }));
        self.pops.sort_by_key(|pop| pop.ended);
        self.unknown_pops.sort_unstable();
        let pops = self.pops_by_element()?;
        let mut missing = Vec::new();
        for (element, push) in &self.pushes {
            let Some(passed) = self.pops.iter().find(|pop| self.passes_over(pop, push)) else {
                continue;
            };
            match pops.get(element) {
                Some(pop) if pop.began < passed.ended => {}
                Some(_) => return Err(format!("{element} was passed over by {passed:?}")),
                None => missing.push((passed.ended, element)),
            }
        }
        // Each missing element needs an unknown pop of its own that began early enough.
        missing.sort_unstable();
        for (n, (gone_by, element)) in missing.iter().enumerate() {
            if self.unknown_pops.get(n).is_none_or(|began| began > gone_by) {
                return Err(format!("{element} is lost"));
            }
        }
        Ok(received)
    }

    fn popped(&self) -> impl Iterator<Item = &String> {
        self.pops.iter().filter_map(|pop| pop.element.as_ref())
    }

    fn push_of(&self, pop: &Pop) -> Option<&Push> {
        self.pushes.get(pop.element.as_ref()?)
    }

    fn pops_by_element(&self) -> Result<BTreeMap<&String, &Pop>, String> {
        let mut pops = BTreeMap::new();
        for pop in &self.pops {
            let Some(element) = &pop.element else {
                continue;
            };
            if self.push_of(pop).is_none_or(|push| push.began > pop.ended) {
                return Err(format!("{element} was never pushed before {pop:?}"));
            }
            if let Some(first) = pops.insert(element, pop) {
                return Err(format!("{element} is duplicated: {first:?} and {pop:?}"));
            }
        }
        Ok(pops)
    }

    /// Whether the result of `pop` is correct only if the element of `push` had been popped before.
    fn passes_over(&self, pop: &Pop, push: &Push) -> bool {
        let Some(pushed) = push.ended else {
            return false;
        };
        match self.push_of(pop) {
            None => pushed < pop.began,
            Some(other) if push.score.is_some() => {
                push.score < other.score && pushed < pop.began.max(other.began)
            }
            Some(other) if other.began == push.began => push.sequence < other.sequence,
            Some(other) => pushed < other.began,
        }
    }
}
