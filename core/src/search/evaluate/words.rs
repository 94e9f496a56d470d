//! The leaves of a query that name terms: words, phrases, tags and missing fields.

use std::collections::VecDeque;
use std::ops::Range;

use super::hits::{self, Hit};
use super::scoring::{Scoring, Size};
use super::{Candidates, Need, Searcher};
use crate::search::error::SearchError;
use crate::search::index::{POSTINGS, WORDS, decode_count, terms};
use crate::search::query::{Node, Pattern};
use crate::search::schema::FieldKind;
use crate::search::text;

/// Finding the postings of a term takes as long as a scan of this many rows.
const ROWS_PER_TERM: usize = 128;

type VisitTerm<'v> = &'v mut dyn FnMut(&[u8], Range<u64>) -> Result<(), SearchError>;

/// A word in a document.
struct Occurrence {
    number: u64,
    /// Which of the query's words it is.
    word: u32,
    /// Its count, times the weight of its field.
    frequency: f32,
}

impl Searcher<'_> {
    pub(super) fn tag(
        &self,
        field: usize,
        pattern: &Pattern,
        among: Candidates<'_>,
    ) -> Result<Vec<Hit>, SearchError> {
        let mut hits = Vec::new();
        self.expand(field, pattern, &mut |term, ranks| {
            self.postings(field, term, ranks, among, |number, _| {
                self.budget.push(&mut hits, Hit::of(number))
            })
        })?;
        Ok(hits::normalize(hits))
    }

    pub(super) fn missing(
        &self,
        field: usize,
        among: Candidates<'_>,
    ) -> Result<Vec<Hit>, SearchError> {
        let is_candidate = |number: &u64| among.is_none_or(|among| hits::contains(among, *number));
        let mut hits: Vec<Hit> = self
            .expired
            .lacking(field)
            .filter(is_candidate)
            .map(Hit::of)
            .collect();
        let term = terms::of_missing(field);
        let ranks = self.index.ranks(POSTINGS, &term)?;
        self.postings(field, &term, ranks, among, |number, _| {
            self.budget.push(&mut hits, Hit::of(number))
        })?;
        Ok(hits::normalize(hits))
    }

    pub(super) fn word(
        &self,
        fields: &[usize],
        pattern: &Pattern,
        among: Candidates<'_>,
    ) -> Result<Vec<Hit>, SearchError> {
        // The forms of one stem count as one word, in whichever field they are.
        let is_one_word = matches!(pattern, Pattern::Exact(_) | Pattern::Stemmed(_));
        let (mut found, mut postings) = (Vec::new(), vec![0]);
        for &field in fields {
            let FieldKind::Text { weight, .. } = self.schema.fields[field].kind else {
                continue;
            };
            self.expand(field, pattern, &mut |term, ranks| {
                if !is_one_word {
                    postings.push(0);
                }
                let word = postings.len() - 1;
                postings[word] += ranks.end - ranks.start;
                self.postings(field, term, ranks, among, |number, count| {
                    let (word, frequency) = (word as u32, (count as f64 * weight) as f32);
                    self.budget.push(
                        &mut found,
                        Occurrence {
                            number,
                            word,
                            frequency,
                        },
                    )
                })
            })?;
        }
        found.sort_by_key(|occurrence| (occurrence.number, occurrence.word));
        let by_document = found.chunk_by(|left, right| left.number == right.number);
        let mut hits: Vec<Hit> = by_document.map(|words| Hit::of(words[0].number)).collect();
        if let Some(scoring) = &self.scoring {
            self.score(scoring, &mut hits, &found, &postings)?;
        }
        Ok(hits)
    }

    /// Positions are not stored, so each document that has all the words is read.
    pub(super) fn phrase(
        &self,
        field: usize,
        words: &[Vec<u8>],
        among: Candidates<'_>,
    ) -> Result<Vec<Hit>, SearchError> {
        let node = |word: &Vec<u8>| Node::Word {
            fields: vec![field],
            pattern: Pattern::Exact(word.clone()),
        };
        let hits = self.intersect(&words.iter().map(node).collect::<Vec<_>>(), among)?;
        if words.len() == 1 {
            return Ok(hits);
        }
        let (definition, mut kept) = (&self.schema.fields[field], Vec::new());
        self.summaries(&hits, Need::Record, |hit, summary| {
            if self.expired.documents.contains(&hit.number) {
                return Ok(());
            }
            let content = self.content(summary.key)?;
            let selected = content.select(definition)?;
            let texts = selected.texts(&definition.kind).unwrap_or_default();
            self.spend_on_document()?;
            self.budget
                .spend(texts.iter().map(|text| text.len()).sum())?;
            for text in &texts {
                if self.has_phrase(text, words)? {
                    kept.push(hit);
                    break;
                }
            }
            Ok(())
        })?;
        Ok(kept)
    }

    fn has_phrase(&self, text: &[u8], phrase: &[Vec<u8>]) -> Result<bool, SearchError> {
        // The lengths of the phrase's beginnings that end at the current word.
        let (mut begun, mut is_found) = (VecDeque::new(), Ok(false));
        text::words(text, |word| {
            if !matches!(is_found, Ok(false)) || self.schema.stop_words.contains(word) {
                return;
            }
            begun.push_back(0);
            begun.retain_mut(|length| {
                *length += 1;
                phrase[*length - 1] == word
            });
            let spent = self.budget.spend(begun.len());
            is_found = spent.map(|()| begun.front() == Some(&phrase.len()));
        });
        is_found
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

    /// Visits the candidates that have `term`, with its count.
    fn postings(
        &self,
        field: usize,
        term: &[u8],
        ranks: Range<u64>,
        among: Candidates<'_>,
        mut visit: impl FnMut(u64, u64) -> Result<(), SearchError>,
    ) -> Result<(), SearchError> {
        self.budget.spend(among.map_or(0, |among| {
            among.len().min((ranks.end - ranks.start) as usize)
        }))?;
        self.index.rows_of(
            (POSTINGS, term, ranks),
            among,
            |hit| hit.number,
            |number, row| {
                if self.expired.has_lost(number, field) {
                    return Ok(());
                }
                visit(number, decode_count(&row.value()?))
            },
        )
    }

    /// `found` is sorted, and has the documents of `hits`. `postings` has a count for each word.
    fn score(
        &self,
        scoring: &Scoring,
        hits: &mut [Hit],
        found: &[Occurrence],
        postings: &[u64],
    ) -> Result<(), SearchError> {
        let mut sizes = self.sizes.borrow_mut();
        let unknown: Vec<Hit> = hits
            .iter()
            .filter(|hit| !sizes.contains_key(&hit.number))
            .copied()
            .collect();
        self.budget
            .keep(2 * unknown.len() * size_of::<(u64, Size)>())?;
        self.summaries(&unknown, Need::Summary, |hit, summary| {
            let (length, top_frequency) = (summary.length as f64, summary.top_frequency as f64);
            sizes.insert(
                hit.number,
                Size {
                    length,
                    top_frequency,
                },
            );
            Ok(())
        })?;
        let rarities: Vec<f64> = postings
            .iter()
            .map(|count| scoring.rarity(*count))
            .collect();
        for (hit, words) in hits
            .iter_mut()
            .zip(found.chunk_by(|left, right| left.number == right.number))
        {
            let size = sizes[&hit.number];
            for forms in words.chunk_by(|left, right| left.word == right.word) {
                let frequency = forms.iter().map(|form| f64::from(form.frequency)).sum();
                let score = scoring.score(rarities[forms[0].word as usize], frequency, size);
                hit.score = scoring.united(hit.score, score);
            }
        }
        Ok(())
    }
}
