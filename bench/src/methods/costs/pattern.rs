//! The commands of a form, with their placeholders. `bench/forms/README.md` has the syntax.

use std::collections::HashMap;

use anyhow::{Context as _, Result, bail, ensure};

use super::connection::Reply;
use crate::{resp, template};

/// A command, and what it must reply.
pub(super) struct Pattern {
    pub text: &'static str,
    words: Vec<&'static str>,
    expected: Option<&'static str>,
}

/// The values of the placeholders, for one server.
#[derive(Default)]
pub(super) struct Variables {
    pub size: u64,
    pub scale: u64,
    /// The number of measured commands in this round.
    pub count: u64,
    /// The number of measured commands in all earlier rounds.
    pub earlier: u64,
    pub index: u64,
    pub repetition: u64,
    /// The replies that `save` lines have kept.
    pub saved: HashMap<&'static str, Vec<u8>>,
    /// Random letters, as many as the longest value so far.
    pub letters: String,
}

impl Pattern {
    pub(super) fn parse(text: &'static str) -> Result<Self> {
        let (text, expected) = match text.split_once(" -> ") {
            Some((text, expected)) => (text, Some(expected)),
            None => (text, None),
        };
        let mut words = Vec::new();
        for (position, part) in text.split('"').enumerate() {
            if position % 2 == 1 {
                words.push(part);
            } else {
                words.extend(part.split_whitespace());
            }
        }
        ensure!(!words.is_empty(), "a command is empty");
        Ok(Pattern {
            text,
            words,
            expected,
        })
    }

    /// Whether it calls the command that COMMAND names so, such as `get` or `xinfo|stream`.
    pub(super) fn calls(&self, name: &str) -> bool {
        let mut words = self.words.iter();
        name.split('|').all(|part| {
            words
                .next()
                .is_some_and(|word| word.eq_ignore_ascii_case(part))
        })
    }

    /// Appends the request.
    pub(super) fn put(&self, out: &mut Vec<u8>, variables: &mut Variables) -> Result<()> {
        let mut args = Vec::new();
        let mut words = self.words.iter();
        while let Some(word) = words.next() {
            let Some(times) = word.strip_suffix("*(") else {
                args.push(variables.expand(word)?);
                continue;
            };
            let group: Vec<_> = words.by_ref().take_while(|word| **word != ")").collect();
            for repetition in 0..variables.evaluate(times)? {
                variables.repetition = repetition;
                for word in &group {
                    args.push(variables.expand(word)?);
                }
            }
        }
        resp::put(out, args.iter().map(Vec::as_slice));
        Ok(())
    }

    /// Fails unless the reply shows that the command did its work.
    pub(super) fn check(&self, reply: &Reply, variables: &Variables) -> Result<()> {
        let amount = reply.amount();
        match self.expected {
            Some("any") => {}
            Some(expected) => {
                let expected = variables.evaluate(expected)?;
                ensure!(
                    amount == expected as i64,
                    "{} returned {amount}, not {expected}",
                    self.text
                );
            }
            None => ensure!(amount > 0, "{} found or changed nothing", self.text),
        }
        Ok(())
    }
}

impl Variables {
    /// Evaluates integer arithmetic with the usual precedence, and without parentheses.
    pub(super) fn evaluate(&self, expression: &str) -> Result<u64> {
        let last_operator = expression
            .rfind(['+', '-'])
            .or_else(|| expression.rfind(['*', '/', '%']));
        let Some(at) = last_operator else {
            return self.operand(expression);
        };
        let left = self.evaluate(&expression[..at])?;
        let right = self.evaluate(&expression[at + 1..])?;
        let result = match expression.as_bytes()[at] {
            b'+' => left.checked_add(right),
            b'-' => left.checked_sub(right),
            b'*' => left.checked_mul(right),
            b'/' => left.checked_div(right),
            _ => left.checked_rem(right),
        };
        result.with_context(|| format!("{expression} is out of range"))
    }

    fn operand(&self, name: &str) -> Result<u64> {
        Ok(match name {
            "n" => self.size,
            "k" => self.size.div_ceil(100),
            "m" => self.scale,
            "c" => self.count,
            "i" => self.index,
            "j" => self.repetition,
            "u" => self.earlier + self.index,
            _ => name
                .parse()
                .with_context(|| format!("{name} is not a variable"))?,
        })
    }

    fn expand(&mut self, word: &str) -> Result<Vec<u8>> {
        if let Some(name) = word.strip_prefix('@') {
            return self
                .saved
                .get(name)
                .cloned()
                .with_context(|| format!("{name} was not saved"));
        }
        let mut out = String::new();
        let mut rest = word;
        while let Some((literal, opened)) = rest.split_once('{') {
            let Some((placeholder, after)) = opened.split_once('}') else {
                bail!("{word} lacks a closing brace");
            };
            out += literal;
            if placeholder == "newline" {
                out.push('\n');
            } else if placeholder == "brace" {
                out.push('{');
            } else if let Some(expression) = placeholder.strip_prefix('#') {
                out += &format!("{:08}", self.evaluate(expression)?);
            } else if let Some(expression) = placeholder.strip_prefix('=') {
                let bytes = self.evaluate(expression)? as usize;
                if self.letters.len() < bytes {
                    self.letters = template::value(bytes.try_into()?);
                }
                out += &self.letters[..bytes];
            } else {
                out += &self.evaluate(placeholder)?.to_string();
            }
            rest = after;
        }
        Ok((out + rest).into_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_and_groups_are_expanded() {
        let mut variables = Variables {
            size: 200,
            index: 3,
            ..Variables::default()
        };
        let pattern = Pattern::parse(r#"X "a b" k*( m{#i*k+j} ) {n-i-k*2} {=3}"#).unwrap();
        let mut request = Vec::new();
        pattern.put(&mut request, &mut variables).unwrap();
        let mut expected = Vec::new();
        let args = [
            "X",
            "a b",
            "m00000006",
            "m00000007",
            "193",
            &template::value(3),
        ];
        resp::put(&mut expected, args.map(str::as_bytes));
        assert_eq!(request, expected);
    }

    #[test]
    fn a_command_without_effect_fails_unless_that_is_expected() {
        let passes = |text, number| {
            let pattern = Pattern::parse(text).unwrap();
            pattern
                .check(&Reply::Integer(number), &Variables::default())
                .is_ok()
        };
        assert!(passes("DEL a", 1));
        assert!(!passes("DEL a", 0));
        assert!(passes("DEL a -> 0", 0));
        assert!(!passes("DEL a b -> 2", 1));
    }
}
