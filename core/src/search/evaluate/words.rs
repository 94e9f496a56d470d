//! The leaves of a query that name terms: words, tags and missing fields.

use std::cmp::Reverse;
use std::ops::Range;

use super::Searcher;
use super::matcher::{AnyMatcher, Found, Listed, Matcher, Union};
use super::scoring::Part;
use crate::search::error::SearchError;
use crate::search::index::{END, POSTINGS, Rows, WORDS, occurrences, terms};
use crate::search::query::Pattern;
use crate::search::schema::{FieldKind, Format};

/// Finding the postings of a term takes as long as a scan of this many rows.
const ROWS_PER_TERM: usize = 128;

/// A pattern may stand for millions of terms, so those with fewer postings share one list.
const RARE_POSTINGS: u64 = 256;

/// The documents of several forms are counted up to this number, and estimated beyond it.
const COUNTED_MAX: u64 = 2048;

/// A word scores as three terms: itself, the inflected forms of its stem, and the bare stem.
const SCORED_TERMS: usize = 3;

type VisitTerm<'v> = &'v mut dyn FnMut(&[u8], Range<u64>) -> Result<(), SearchError>;

/// A tag, or a word with its forms in all fields.
struct Term<'s> {
    searcher: &'s Searcher<'s>,
    forms: Vec<Form>,
    rarities: [f64; SCORED_TERMS],
}

/// The postings of one stored term.
#[derive(Clone)]
struct Form {
    field: usize,
    /// `None` unless it is a word.
    weight: Option<f64>,
    postings: u64,
    rows: Rows,
    scores_as: [bool; SCORED_TERMS],
}

/// A stored term that a pattern stands for. It is far smaller than a [`Form`], since there may be millions.
struct Expansion {
    field: usize,
    /// Its place in a buffer of all the words.
    word: Range<u32>,
    /// The ranks of its postings.
    ranks: Range<u64>,
}

impl Form {
    #[inline(always)]
    fn frequency(&self, number: u64, format: Format) -> Option<f64> {
        Some(
            occurrences::count(self.rows.value_of(number)?, format) as f64
                * self.weight.unwrap_or(1.0),
        )
    }
}

impl<'s> Term<'s> {
    fn unscored(searcher: &'s Searcher<'s>, forms: Vec<Form>) -> Self {
        Term {
            searcher,
            forms,
            rarities: [0.0; _],
        }
    }

    fn new(searcher: &'s Searcher<'s>, forms: Vec<Form>) -> Found<Self> {
        let mut term = Term::unscored(searcher, forms);
        if let Some(scoring) = &searcher.scoring {
            for (at, rarity) in term.rarities.iter_mut().enumerate() {
                let own = term.forms.iter().filter(|form| form.scores_as[at]);
                *rarity =
                    scoring.rarity(Term::unscored(searcher, own.cloned().collect()).documents()?);
            }
        }
        Ok(term)
    }

    fn documents(mut self) -> Found<u64> {
        if self.forms.len() <= 1 {
            return Ok(self.estimate());
        }
        let (mut number, mut postings) = (0, 0);
        for documents in 0..COUNTED_MAX {
            number = self.seek(number + 1)?;
            if number == END {
                return Ok(documents);
            }
            postings += self
                .forms
                .iter()
                .filter_map(|form| form.rows.value_of(number))
                .count() as u64;
        }
        Ok(self.estimate() * COUNTED_MAX / postings)
    }
}

impl Matcher for Term<'_> {
    fn seek(&mut self, target: u64) -> Found<u64> {
        let Searcher {
            index,
            expired,
            budget,
            ..
        } = self.searcher;
        budget.spend(2 * self.forms.len())?;
        let mut first = END;
        for form in &mut self.forms {
            let mut number = form.rows.seek(index, target)?;
            while expired.has_lost(number, form.field) {
                number = form.rows.seek(index, number + 1)?;
            }
            first = first.min(number);
        }
        Ok(first)
    }

    fn estimate(&self) -> u64 {
        self.forms.iter().map(|form| form.postings).sum()
    }

    fn is_counted(&self) -> bool {
        self.forms.len() <= 1
    }

    fn parts(&self, number: u64, out: &mut Vec<Part>) {
        let (mut frequencies, start) = ([0.0; SCORED_TERMS], out.len());
        for form in &self.forms {
            let frequency = form
                .frequency(number, self.searcher.schema.format)
                .unwrap_or(0.0);
            for (sum, counts) in frequencies.iter_mut().zip(form.scores_as) {
                *sum += if counts { frequency } else { 0.0 };
            }
        }
        for (factor, frequency) in self.rarities.into_iter().zip(frequencies) {
            if factor > 0.0 && frequency > 0.0 {
                self.searcher
                    .add_alternative(out, start, Part { factor, frequency });
            }
        }
    }

    fn positions(&self, number: u64, out: &mut Vec<u64>) {
        for form in self
            .forms
            .iter()
            .filter(|_| self.searcher.schema.format == Format::Second)
        {
            let positions = occurrences::positions(form.rows.value_of(number).unwrap_or_default());
            out.extend(positions.map(|position| (form.field as u64) << 48 | position));
        }
    }
}

/// The postings of a pattern's rare terms, each with its rarity and frequency. The next is last.
struct RareTerms<'s>(&'s Searcher<'s>, Vec<(u64, [f32; 2])>);

impl Matcher for RareTerms<'_> {
    fn seek(&mut self, target: u64) -> Found<u64> {
        while self.1.pop_if(|(number, _)| *number < target).is_some() {}
        Ok(self.1.last().map_or(END, |(number, _)| *number))
    }

    fn estimate(&self) -> u64 {
        self.1.len() as u64
    }

    fn parts(&self, number: u64, out: &mut Vec<Part>) {
        let start = out.len();
        for (_, figures) in self.1.iter().rev().take_while(|(own, _)| *own == number) {
            let [factor, frequency] = figures.map(f64::from);
            self.0
                .add_alternative(out, start, Part { factor, frequency });
        }
    }
}

impl<'s> Searcher<'s> {
    /// A word or a tag in any of `fields`.
    pub(super) fn term(
        &'s self,
        fields: &[usize],
        pattern: &Pattern,
        has_positions: bool,
    ) -> Found<AnyMatcher<'s>> {
        let (word, stem) = match pattern {
            Pattern::Exact(word) => (word, None),
            Pattern::Stemmed(word) => (word, Some(self.language.stem(word))),
            _ => return self.expanded(fields, pattern),
        };
        let mut forms = Vec::new();
        for &field in fields {
            let is_stemmed = matches!(
                self.schema.fields[field].kind,
                FieldKind::Text {
                    is_stemmed: true,
                    ..
                }
            );
            self.expand(field, pattern, &mut |term, ranks| {
                let (mut form, own) = (
                    self.form(field, term, ranks, has_positions),
                    terms::word_of(term),
                );
                if let Some(stem) = stem.as_ref().filter(|_| is_stemmed) {
                    let [is_word, is_stem] = [&word[..], &stem[..]].map(|other| *own == *other);
                    form.scores_as = [is_word, !is_stem, is_stem && !is_word];
                }
                forms.extend((form.postings > 0).then_some(form));
                self.budget.keep(size_of::<Form>())
            })?;
        }
        Ok(Box::new(Term::new(self, forms)?))
    }

    /// The union of the words or tags that `pattern` stands for. Each scores as it does alone, unstemmed.
    fn expanded(&'s self, fields: &[usize], pattern: &Pattern) -> Found<AnyMatcher<'s>> {
        let mut operands = Vec::<AnyMatcher<'s>>::new();
        let mut rare = Vec::new();
        self.for_each_word(fields, pattern, |forms| {
            let mut term = Term::new(self, forms)?;
            if term.estimate() >= RARE_POSTINGS {
                let bytes = term.forms.len() * RARE_POSTINGS as usize * size_of::<Part>();
                operands.push(Box::new(term));
                return self.budget.keep(bytes);
            }
            let mut number = term.seek(1)?;
            while number != END {
                let frequency: f64 = term
                    .forms
                    .iter()
                    .filter_map(|form| form.frequency(number, self.schema.format))
                    .sum();
                self.budget.push(
                    &mut rare,
                    (number, [term.rarities[0] as f32, frequency as f32]),
                )?;
                number = term.seek(number + 1)?;
            }
            Ok(())
        })?;
        self.budget.keep(size_of_val(&rare[..]))?;
        rare.sort_by_key(|(number, _)| Reverse(*number));
        operands.push(Box::new(RareTerms(self, rare)));
        Ok(Union::boxed(self, operands))
    }

    /// Visits the forms that `pattern` stands for. In a query with scores, those of one word come together.
    fn for_each_word(
        &self,
        fields: &[usize],
        pattern: &Pattern,
        mut visit: impl FnMut(Vec<Form>) -> Found<()>,
    ) -> Found<()> {
        let needs_grouping = self.scoring.is_some() && fields.len() > 1;
        let mut expansions = Vec::new();
        let mut words = Vec::new();
        for &field in fields {
            self.expand(field, pattern, &mut |term, ranks| {
                if !needs_grouping {
                    return visit(vec![self.form(field, term, ranks, false)]);
                }
                let start = words.len() as u32;
                words.extend_from_slice(&terms::word_of(term));
                expansions.push(Expansion {
                    field,
                    word: start..words.len() as u32,
                    ranks,
                });
                self.budget
                    .allow(words.len() + size_of_val(&expansions[..]))
            })?;
        }
        let word_of =
            |Expansion { word, .. }: &Expansion| &words[word.start as usize..word.end as usize];
        expansions.sort_unstable_by_key(|expansion| (word_of(expansion), expansion.field));
        for of_word in expansions.chunk_by(|left, right| word_of(left) == word_of(right)) {
            self.budget.spend(ROWS_PER_TERM * of_word.len())?;
            let forms = of_word.iter().map(|expansion| {
                let term = terms::of_word(expansion.field, word_of(expansion));
                self.form(expansion.field, &term, expansion.ranks.clone(), false)
            });
            visit(forms.collect())?;
        }
        Ok(())
    }

    pub(super) fn missing(&'s self, field: usize) -> Found<AnyMatcher<'s>> {
        let term = terms::of_missing(field);
        let stored = Term::unscored(
            self,
            vec![self.form(field, &term, self.index.ranks(POSTINGS, &term)?, false)],
        );
        let lost = Listed::new(self.expired.lacking(field).collect());
        Ok(Union::boxed(self, vec![Box::new(stored), Box::new(lost)]))
    }

    fn form(&self, field: usize, term: &[u8], ranks: Range<u64>, has_positions: bool) -> Form {
        let weight = match self.schema.fields[field].kind {
            FieldKind::Text { weight, .. } => Some(weight),
            _ => None,
        };
        let has_values = weight.is_some() && (has_positions || self.scoring.is_some());
        Form {
            field,
            weight,
            postings: ranks.end - ranks.start,
            rows: Rows::new(POSTINGS, term, ranks, has_values),
            scores_as: [true, false, false],
        }
    }

    /// Adds `part` as an operand of the union whose parts begin at `start`.
    #[inline]
    fn add_alternative(&self, out: &mut Vec<Part>, start: usize, part: Part) {
        let middle = out.len();
        out.push(part);
        if middle > start
            && let Some(scoring) = &self.scoring
        {
            scoring.unite(out, start, middle);
        }
    }

    /// Visits each term of `field` that `pattern` stands for, with the ranks of its postings.
    fn expand(
        &self,
        field: usize,
        pattern: &Pattern,
        visit: VisitTerm<'_>,
    ) -> Result<(), SearchError> {
        let mut visit_word = |word: &[u8]| {
            self.budget.spend(ROWS_PER_TERM)?;
            let term = terms::of_word(field, word);
            visit(&term, self.index.ranks(POSTINGS, &term)?)
        };
        let spend = |rows| self.budget.spend(rows);
        match (pattern, &self.schema.fields[field].kind) {
            (
                Pattern::Stemmed(word),
                FieldKind::Text {
                    is_stemmed: true, ..
                },
            ) => {
                let stem = self.language.stem(word);
                // An index in another language may keep the word under another stem.
                if stem[..] != word[..] && self.schema.language.stem(word) != stem {
                    visit_word(word)?;
                }
                // The stem of a stem may be shorter still, and the stem is a form all the same.
                if self.schema.language.stem(&stem) != stem {
                    visit_word(&stem)?;
                }
                let forms = self.index.ranks(WORDS, &terms::of_word(field, &stem))?;
                self.index
                    .scan(WORDS, forms, |key, _| visit_word(terms::stemmed_word(key)?))
            }
            (Pattern::Exact(word) | Pattern::Stemmed(word), _) => visit_word(word),
            (_, FieldKind::Text { .. }) if pattern.prefix().is_empty() => {
                let all = self.index.ranks(WORDS, &terms::of_field(field))?;
                self.index.scan(WORDS, all, |key, _| {
                    let word = terms::stemmed_word(key)?;
                    self.budget.spend(1 + word.len())?;
                    if pattern.matches(word, spend)? {
                        visit_word(word)
                    } else {
                        Ok(())
                    }
                })
            }
            _ => self
                .index
                .terms(&terms::of_prefix(field, pattern.prefix()), |term, ranks| {
                    self.budget.spend(ROWS_PER_TERM + term.len())?;
                    if pattern.matches(&terms::word_of(term), spend)? {
                        visit(term, ranks)
                    } else {
                        Ok(())
                    }
                }),
        }
    }
}
