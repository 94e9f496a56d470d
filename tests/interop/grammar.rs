//! Generates random commands from a grammar in `sequences/`.
//!
//! ```text
//! # a comment
//! $count = COUNT <1..9> | $other |    alternatives, which may be empty
//! 5 exact SADD $key $member*40        weight, comparison, command
//! ```
//!
//! `$name*N` is one to N expansions, and `""` an empty argument. Within a word, `<A..B>` is a random
//! integer and `<x*N>` is N letters.

use std::collections::BTreeMap;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

/// How two replies are compared.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Comparison {
    Exact,
    /// The elements may come in any order.
    Unordered,
    /// The pairs may come in any order.
    Pairs,
    /// Only types, array lengths and errors count, as the contents are random.
    Shape,
}

#[derive(Default)]
pub(crate) struct Grammar<'t> {
    alternatives: BTreeMap<&'t str, Vec<&'t str>>,
    /// Each command as often as its weight says.
    commands: Vec<(Comparison, &'t str)>,
}

impl<'t> Grammar<'t> {
    pub(crate) fn parse(text: &'t str) -> Self {
        let mut grammar = Grammar::default();
        for line in text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            if line.starts_with('$') {
                let (name, alternatives) = line.split_once('=').expect(line);
                grammar
                    .alternatives
                    .insert(name.trim(), alternatives.split('|').collect());
                continue;
            }
            let (weight, rest) = line.split_once(' ').expect(line);
            let (comparison, command) = rest.trim().split_once(' ').expect(line);
            let comparison = match comparison {
                "exact" => Comparison::Exact,
                "unordered" => Comparison::Unordered,
                "pairs" => Comparison::Pairs,
                "shape" => Comparison::Shape,
                _ => panic!("unknown comparison: {line}"),
            };
            grammar
                .commands
                .extend(vec![(comparison, command); weight.parse().expect(line)]);
        }
        grammar
    }

    pub(crate) fn command(&self, random: &mut StdRng) -> (Comparison, Vec<String>) {
        let (comparison, words) = self
            .commands
            .choose(random)
            .expect("a grammar has commands");
        let mut args = Vec::new();
        self.expand(words, random, &mut args);
        (*comparison, args)
    }

    fn expand(&self, words: &str, random: &mut StdRng, args: &mut Vec<String>) {
        for word in words.split_whitespace() {
            let (name, times) = word.split_once('*').unwrap_or((word, "1"));
            if let Some(alternatives) = self.alternatives.get(name) {
                for _ in 0..random.random_range(1..=times.parse::<u32>().expect(word)) {
                    self.expand(alternatives.choose(random).expect(word), random, args);
                }
            } else if word == "\"\"" {
                args.push(String::new());
            } else {
                args.push(fill(word, random));
            }
        }
    }
}

fn fill(word: &str, random: &mut StdRng) -> String {
    let Some((before, rest)) = word.split_once('<') else {
        return word.to_owned();
    };
    let (pattern, after) = rest.split_once('>').expect(word);
    let filled = match pattern.split_once("..") {
        Some((low, high)) => random
            .random_range(low.parse::<i128>().expect(word)..=high.parse().expect(word))
            .to_string(),
        None => "x".repeat(pattern.trim_start_matches("x*").parse().expect(word)),
    };
    format!("{before}{filled}{}", fill(after, random))
}
