//! Parses a path by recursive descent.
//!
//! ```text
//! steps      (("." | "..") (name | "*" | brackets) | brackets)*
//! brackets   "[" selector ("," selector)* "]"
//! selector   string | index | index? ":" index? (":" step?)? | "*" | "?" any
//! any        all ("||" all)*
//! all        condition ("&&" condition)*
//! condition  "!" condition | "(" any ")" | operand (comparison operand)?
//! operand    ("@" | "$") steps | string | number | "true" | "false" | "null"
//! ```

use super::syntax::{
    Comparison, Condition, NESTING_MAX, Operand, PATH_BYTES_MAX, PathError, Selector, Step,
};
use crate::json::{self, Value};

/// Longer operators come before their prefixes.
const COMPARISONS: [(&str, Comparison); 7] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("=~", Comparison::Matches),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];

pub(super) fn parse(text: &[u8], is_legacy: bool) -> Result<Vec<Step>, PathError> {
    if text.len() > PATH_BYTES_MAX {
        return Err(PathError::TooLong);
    }
    let text = std::str::from_utf8(text).map_err(|error| PathError::Syntax {
        expected: "UTF-8",
        position: error.valid_up_to() + 1,
    })?;
    let mut parser = Parser {
        len: text.len(),
        rest: if is_legacy { text } else { &text[1..] },
        depth: 0,
    };
    let mut steps = Vec::new();
    if is_legacy && !text.starts_with('.') {
        steps.push(parser.step(false)?);
    }
    steps.extend(parser.steps()?);
    parser.skip_spaces();
    if !parser.rest.is_empty() {
        return Err(parser.expected("'.' or '['"));
    }
    Ok(steps)
}

struct Parser<'a> {
    len: usize,
    rest: &'a str,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn steps(&mut self) -> Result<Vec<Step>, PathError> {
        let mut steps = Vec::new();
        loop {
            let descends = self.take("..");
            if !(descends || self.take(".") || self.rest.starts_with('[')) {
                return Ok(steps);
            }
            steps.push(self.step(descends)?);
        }
    }

    fn step(&mut self, descends: bool) -> Result<Step, PathError> {
        let selectors = if self.take("[") {
            let selectors = self.separated(",", Self::selector)?;
            self.require("]", "']'")?;
            selectors
        } else if self.take("*") {
            vec![Selector::Wildcard]
        } else {
            let is_in_name = |c: char| !c.is_ascii_whitespace() && !".[]()*,'\"=!<>&|?".contains(c);
            match self.take_while(is_in_name) {
                "" => return Err(self.expected("a name")),
                name => vec![Selector::Name(name.to_owned())],
            }
        };
        Ok(Step {
            descends,
            selectors,
        })
    }

    fn selector(&mut self) -> Result<Selector, PathError> {
        if self.token("*") {
            return Ok(Selector::Wildcard);
        }
        if self.token("?") {
            return self.nested(Self::any).map(Selector::Filter);
        }
        if let Some(name) = self.string()? {
            return Ok(Selector::Name(name));
        }
        let start = self.index()?;
        if !self.token(":") {
            let index = start.ok_or_else(|| self.expected("an index, a string, '*' or '?'"))?;
            return Ok(Selector::Index(index));
        }
        let end = self.index()?;
        let step = if self.token(":") { self.index()? } else { None };
        Ok(Selector::Slice {
            start: start.unwrap_or(0),
            end: end.unwrap_or(i64::MAX),
            step: usize::try_from(step.unwrap_or(1))
                .ok()
                .filter(|step| *step > 0)
                .ok_or_else(|| self.expected("a positive step"))?,
        })
    }

    fn index(&mut self) -> Result<Option<i64>, PathError> {
        self.skip_spaces();
        let malformed = self.expected("an integer of 64 bits");
        match self.take_while(|c| c == '-' || c.is_ascii_digit()) {
            "" => Ok(None),
            digits => digits.parse().map(Some).map_err(|_| malformed),
        }
    }

    /// A string in either kind of quotes. A backslash that starts no escape of JSON stays, as
    /// regular expressions need.
    fn string(&mut self) -> Result<Option<String>, PathError> {
        let Some(quote) = ["'", "\""].into_iter().find(|quote| self.take(quote)) else {
            return Ok(None);
        };
        let mut string = String::new();
        loop {
            string.push_str(self.take_while(|c| c != '\\' && !quote.starts_with(c)));
            if self.take(quote) {
                return Ok(Some(string));
            }
            if !self.take("\\") {
                return Err(self.expected("a closing quote"));
            }
            string.push(self.escape()?);
        }
    }

    fn escape(&mut self) -> Result<char, PathError> {
        // Without `\b`, which is a word boundary far more often than a backspace.
        const ESCAPES: [(&str, char); 8] = [
            ("\\", '\\'),
            ("'", '\''),
            ("\"", '"'),
            ("/", '/'),
            ("f", '\x0c'),
            ("n", '\n'),
            ("r", '\r'),
            ("t", '\t'),
        ];
        if !self.take("u") {
            let known = ESCAPES.into_iter().find(|(letter, _)| self.take(letter));
            return Ok(known.map_or('\\', |(_, meaning)| meaning));
        }
        let mut units = vec![self.code_unit()?];
        if (0xd800..0xdc00).contains(&units[0]) && self.take("\\u") {
            units.push(self.code_unit()?);
        }
        let decoded = char::decode_utf16(units).next().and_then(Result::ok);
        decoded.ok_or_else(|| self.expected("a pair of surrogates"))
    }

    fn code_unit(&mut self) -> Result<u16, PathError> {
        let unit = (self.rest.get(..4))
            .filter(|digits| !digits.starts_with('+'))
            .and_then(|digits| u16::from_str_radix(digits, 16).ok())
            .ok_or_else(|| self.expected("four hexadecimal digits"))?;
        self.rest = &self.rest[4..];
        Ok(unit)
    }

    fn any(&mut self) -> Result<Condition, PathError> {
        let all = |parser: &mut Self| parser.separated("&&", Self::condition).map(Condition::All);
        self.separated("||", all).map(Condition::Any)
    }

    fn condition(&mut self) -> Result<Condition, PathError> {
        if self.token("!") {
            return Ok(Condition::Not(Box::new(self.nested(Self::condition)?)));
        }
        if self.token("(") {
            let inner = self.nested(Self::any)?;
            self.require(")", "')'")?;
            return Ok(inner);
        }
        let left = self.operand()?;
        match COMPARISONS.into_iter().find(|(sign, _)| self.token(sign)) {
            Some((_, comparison)) => Ok(Condition::Compare(left, comparison, self.operand()?)),
            None if matches!(left, Operand::Literal(_)) => Err(self.expected("a comparison")),
            None => Ok(Condition::Exists(left)),
        }
    }

    fn operand(&mut self) -> Result<Operand, PathError> {
        if self.token("@") {
            return self.steps().map(Operand::Current);
        }
        if self.token("$") {
            return self.steps().map(Operand::Root);
        }
        if let Some(string) = self.string()? {
            return Ok(Operand::Literal(Value::String(string)));
        }
        let malformed = self.expected("'@', '$', a string, a number, a boolean or null");
        let word = self.take_while(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        let literal = json::parse(word.to_ascii_lowercase().as_bytes());
        literal.map(Operand::Literal).map_err(|_| malformed)
    }

    fn nested<T>(&mut self, parse: fn(&mut Self) -> Result<T, PathError>) -> Result<T, PathError> {
        if self.depth == NESTING_MAX {
            return Err(PathError::TooDeep);
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn separated<T>(
        &mut self,
        separator: &str,
        parse: fn(&mut Self) -> Result<T, PathError>,
    ) -> Result<Vec<T>, PathError> {
        let mut items = vec![parse(self)?];
        while self.token(separator) {
            items.push(parse(self)?);
        }
        Ok(items)
    }

    fn require(&mut self, token: &str, expected: &'static str) -> Result<(), PathError> {
        if self.token(token) {
            return Ok(());
        }
        Err(self.expected(expected))
    }

    /// Skips spaces, and then takes `token` if it is next.
    fn token(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.take(token)
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_ascii_start();
    }

    fn take(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|c| !accepts(c)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(end);
        self.rest = rest;
        taken
    }

    fn expected(&self, expected: &'static str) -> PathError {
        PathError::Syntax {
            expected,
            position: self.len - self.rest.len() + 1,
        }
    }
}
