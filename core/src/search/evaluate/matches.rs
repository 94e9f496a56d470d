//! The matches of a whole query, in blocks with their scores.

use super::matcher::{AllBut, AnyMatcher, Found, Intersection, Listed, Union, Weighted};
use super::{Hit, Need, ROWS_PER_DOCUMENT, Searcher};
use crate::search::index::{END, Index};
use crate::search::query::{Node, Query};
use crate::search::request::Scorer;
use crate::search::schema::Format;

/// Blocks double between these sizes, since a caller may need only the first matches.
const BLOCK_MIN: usize = 16;
const BLOCK_MAX: usize = 2048;

/// A block also ends when its scores have this many parts.
const PARTS_MAX: usize = 8 * BLOCK_MAX;

pub(in crate::search) struct Matches<'s> {
    searcher: &'s Searcher<'s>,
    root: AnyMatcher<'s>,
    next: u64,
    count: u64,
    /// They are only the candidates of a KNN clause.
    is_filter: bool,
}

impl<'s> Searcher<'s> {
    /// The matches among the documents at `keys`, or among all.
    pub(in crate::search) fn matches(
        &'s self,
        query: &'s Query,
        keys: Option<&[bytes::Bytes]>,
    ) -> Found<Matches<'s>> {
        let of = |root, is_filter| Matches {
            searcher: self,
            root,
            next: 1,
            count: 0,
            is_filter,
        };
        let among = |numbers: Option<Vec<u64>>| -> Found<AnyMatcher<'s>> {
            let filter = self.matcher(&query.filter)?;
            Ok(match numbers {
                Some(numbers) => Box::new(Intersection::new(
                    self,
                    vec![Box::new(Listed::new(numbers)), filter],
                )),
                None => filter,
            })
        };
        let root = among(keys.map(|keys| self.documents_at(keys)).transpose()?)?;
        let Some(nearest) = &query.nearest else {
            return Ok(of(root, false));
        };
        let filter = (query.filter != Node::All || keys.is_some()).then(|| of(root, true));
        let numbers = self.nearest(nearest, filter)?;
        Ok(match self.scoring {
            Some(_) => of(among(Some(numbers))?, false),
            None => of(Box::new(Listed::new(numbers)), false),
        })
    }

    /// What `scorer` takes as the size of each document.
    fn sizes(&self, hits: &[Hit], scorer: Scorer) -> Found<Vec<f64>> {
        let mut sizes = Vec::with_capacity(hits.len());
        if scorer == Scorer::TfIdf || self.schema.format == Format::First {
            self.summaries(hits, Need::Summary, |_, summary| {
                sizes.push(match scorer {
                    Scorer::TfIdf => summary.top_frequency as f64,
                    _ => summary.length as f64,
                });
                Ok(())
            })?;
            return Ok(sizes);
        }
        let runs = Vec::from_iter(
            hits.chunk_by(|left, right| Index::share_lengths(left.number, right.number)),
        );
        let (index, mut length_of) = (self.definition.number, self.index.lengths());
        for run in self.view.reading_ahead(&runs, move |view, run| {
            Index::open(view, index)?.lengths()(run[0].number)
        }) {
            self.spend_on_document()?;
            for hit in *run {
                sizes.push(length_of(hit.number)? as f64);
            }
        }
        Ok(sizes)
    }

    fn documents_at(&self, keys: &[bytes::Bytes]) -> Found<Vec<u64>> {
        let mut numbers = Vec::new();
        for key in keys {
            self.spend_on_document()?;
            numbers.extend(self.index.number_of(key)?);
        }
        Ok(numbers)
    }

    fn matcher(&'s self, node: &'s Node) -> Found<AnyMatcher<'s>> {
        self.budget.spend(ROWS_PER_DOCUMENT)?;
        let each = |nodes: &'s [Node]| {
            nodes
                .iter()
                .map(|node| self.matcher(node))
                .collect::<Found<_>>()
        };
        Ok(match node {
            Node::All => AllBut::boxed(self, None),
            Node::Not(node) => AllBut::boxed(self, Some(self.matcher(node)?)),
            Node::And(nodes) => Box::new(Intersection::new(self, each(nodes)?)),
            Node::Or(nodes) => Union::boxed(self, each(nodes)?),
            Node::Optional(node) => {
                Union::boxed(self, vec![AllBut::boxed(self, None), self.matcher(node)?])
            }
            Node::Weighted(weight, node) => Box::new(Weighted(*weight, self.matcher(node)?)),
            Node::Word { fields, pattern } => self.term(fields, pattern, false)?,
            Node::Tag { field, pattern } => self.term(&[*field], pattern, false)?,
            Node::Phrase { fields, words } => self.phrase(fields, words)?,
            Node::Missing { field } => self.missing(*field)?,
            Node::Range { .. } | Node::Radius { .. } => self.in_range(node)?,
            Node::VectorRange { probe, radius } => self.within(probe, *radius),
        })
    }
}

impl Matches<'_> {
    #[inline(always)]
    pub(super) fn next_number(&mut self) -> Found<Option<u64>> {
        let Searcher { expired, view, .. } = self.searcher;
        while self.next != END {
            let number = self.root.seek(self.next)?;
            self.next = number.saturating_add(1);
            if number != END && !expired.documents.contains(&number) {
                if !self.is_filter {
                    expired.meet_deadline(view, number);
                }
                self.count += 1;
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    /// The next matches, in the order of their numbers.
    pub(in crate::search) fn next_block(&mut self) -> Found<Option<Vec<Hit>>> {
        let size = (self.count as usize).clamp(BLOCK_MIN, BLOCK_MAX);
        let (mut hits, mut parts, mut ends) = (Vec::with_capacity(size), Vec::new(), vec![0]);
        let scoring = self.searcher.scoring.filter(|_| !self.is_filter);
        while hits.len() < size
            && parts.len() < PARTS_MAX
            && let Some(number) = self.next_number()?
        {
            hits.push(Hit::of(number));
            if scoring.is_some() {
                self.root.parts(number, &mut parts);
                ends.push(parts.len());
            }
        }
        if let Some(scoring) = scoring {
            let sizes = self
                .searcher
                .sizes(if parts.is_empty() { &[] } else { &hits }, scoring.scorer)?;
            for (at, hit) in hits.iter_mut().enumerate() {
                let own = parts[ends[at]..ends[at + 1]].iter();
                let sum = own.fold(0.0, |sum, part| {
                    sum + scoring.score(part.factor, part.frequency, sizes[at])
                });
                hit.score = scoring.total(sum, self.searcher.schema.score);
            }
        }
        Ok((!hits.is_empty()).then_some(hits))
    }

    /// The number of all matches, also of those that were not asked for.
    pub(in crate::search) fn total(mut self) -> Found<u64> {
        if self.root.is_counted() && self.searcher.expired.is_empty() {
            return Ok(self.root.estimate());
        }
        while self.next_number()?.is_some() {}
        Ok(self.count)
    }
}
