//! `cjson.decode`. Open tables are kept on the heap, so nesting cannot overflow the thread's stack.

use mlua::{Error, Lua, Result, Table, Value};

use super::{DEPTH_MAX, ESCAPES, Settings, Switch};
use crate::scripting::lua::errors::depth_error;
use crate::scripting::lua::native::{Meter, VALUE_STEPS};
use crate::scripting::lua::pattern::until_zero;

enum Token {
    Scalar(Value),
    Punctuation(u8),
    End,
    Invalid(&'static str),
}

struct Decoder<'a> {
    lua: &'a Lua,
    settings: &'a Settings,
    meter: Meter,
    text: &'a [u8],
    at: usize,
    /// Where the last token, or the fault in it, begins.
    token_at: usize,
    /// Each open table with the key of its next value: an integer in an array.
    open: Vec<(Table, Value)>,
}

pub(super) fn decode(lua: &Lua, text: &[u8], settings: &Settings) -> Result<Value> {
    if text
        .first_chunk::<2>()
        .is_some_and(|start| start.contains(&0))
    {
        return Err(Error::runtime(
            "JSON parser does not support UTF-16 or UTF-32",
        ));
    }
    let text = until_zero(text);
    let mut decoder = Decoder {
        lua,
        settings,
        meter: Meter::new(lua),
        text,
        at: 0,
        token_at: 0,
        open: Vec::new(),
    };
    let mut value = decoder.descend()?;
    while let Some((table, key)) = decoder.open.pop() {
        table.raw_set(&key, value)?;
        value = match decoder.key_after(&key)? {
            Some(next) => {
                decoder.open.push((table, next));
                decoder.descend()?
            }
            None => Value::Table(table),
        };
    }
    match decoder.token()? {
        Token::End => Ok(value),
        other => Err(decoder.expected("the end", &other)),
    }
}

impl Decoder<'_> {
    /// Opens tables until it has read a complete value.
    fn descend(&mut self) -> Result<Value> {
        loop {
            let is_array = match self.token()? {
                Token::Scalar(value) => return Ok(value),
                Token::Punctuation(bracket @ (b'[' | b'{')) => bracket == b'[',
                other => return Err(self.expected("value", &other)),
            };
            let depth = self.open.len() as i64 + 1;
            if depth > self.settings.decode_depth.min(DEPTH_MAX) {
                let at = self.at;
                return Err(depth_error(format!(
                    "Found too many nested data structures ({depth}) at character {at}"
                )));
            }
            let table = self.lua.create_table()?;
            self.skip_blanks();
            if self.eat(if is_array { b"]" } else { b"}" }) {
                return Ok(Value::Table(table));
            }
            let key = if is_array {
                Value::Integer(1)
            } else {
                self.object_key()?
            };
            self.open.push((table, key));
        }
    }

    /// `None` at the end of the table.
    fn key_after(&mut self, key: &Value) -> Result<Option<Value>> {
        match (key.as_integer(), self.token()?) {
            (Some(index), Token::Punctuation(b',')) => Ok(Some(Value::Integer(index + 1))),
            (None, Token::Punctuation(b',')) => self.object_key().map(Some),
            (Some(_), Token::Punctuation(b']')) | (None, Token::Punctuation(b'}')) => Ok(None),
            (Some(_), other) => Err(self.expected("comma or array end", &other)),
            (None, other) => Err(self.expected("comma or object end", &other)),
        }
    }

    fn object_key(&mut self) -> Result<Value> {
        let key = match self.token()? {
            Token::Scalar(key @ Value::String(_)) => key,
            other => return Err(self.expected("object key string", &other)),
        };
        match self.token()? {
            Token::Punctuation(b':') => Ok(key),
            other => Err(self.expected("colon", &other)),
        }
    }

    fn expected(&self, what: &str, found: &Token) -> Error {
        let found = match found {
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        };
        Error::runtime(format!(
            "Expected {what} but found {found} at character {}",
            self.token_at + 1
        ))
    }

    fn eat(&mut self, word: &[u8]) -> bool {
        let found = self.text[self.at..].starts_with(word);
        self.at += if found { word.len() } else { 0 };
        found
    }

    /// Returns how many bytes it skipped.
    fn skip(&mut self, skipped: impl Fn(&u8) -> bool) -> usize {
        let count = self.text[self.at..]
            .iter()
            .take_while(|byte| skipped(byte))
            .count();
        self.at += count;
        count
    }

    fn skip_blanks(&mut self) {
        self.skip(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
    }

    fn token(&mut self) -> Result<Token> {
        self.meter.spend(VALUE_STEPS + self.at - self.token_at)?;
        self.skip_blanks();
        self.token_at = self.at;
        Ok(match self.text.get(self.at) {
            None => Token::End,
            Some(byte @ (b'{' | b'}' | b'[' | b']' | b':' | b',')) => {
                self.at += 1;
                Token::Punctuation(*byte)
            }
            _ if self.eat(b"\"") => self.string()?,
            _ if self.eat(b"true") => Token::Scalar(Value::Boolean(true)),
            _ if self.eat(b"false") => Token::Scalar(Value::Boolean(false)),
            _ if self.eat(b"null") => Token::Scalar(Value::NULL),
            Some(first) => match self.number() {
                Some(number) => Token::Scalar(Value::Number(number)),
                None if matches!(first, b'+' | b'-' | b'0'..=b'9') => {
                    Token::Invalid("invalid number")
                }
                None => Token::Invalid("invalid token"),
            },
        })
    }

    /// By default cjson also takes a plus sign, leading zeros, hexadecimal, infinity and NaN.
    fn number(&mut self) -> Option<f64> {
        let plus = self.eat(b"+");
        let minus = !plus && self.eat(b"-");
        let rest = &self.text[self.at..];
        let starts = |word: &&str| {
            rest.get(..word.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
        };
        let word = ["infinity", "inf", "nan"].into_iter().find(starts);
        let is_extension =
            plus || word.is_some() || matches!(rest, [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
        let magnitude = match (word, rest) {
            _ if is_extension && self.settings.decode_invalid == Switch::Off => return None,
            (Some(word), _) => {
                self.at += word.len();
                word.parse().ok()?
            }
            (_, [b'0', b'x' | b'X', first, ..]) if first.is_ascii_hexdigit() => {
                self.at += 2;
                hexadecimal(&rest[2..][..self.skip(u8::is_ascii_hexdigit)])?
            }
            (_, [b'.', ..]) if !plus && !minus => return None,
            _ => self.decimal()?,
        };
        Some(if minus { -magnitude } else { magnitude })
    }

    fn decimal(&mut self) -> Option<f64> {
        let start = self.at;
        self.skip(u8::is_ascii_digit);
        if self.eat(b".") {
            self.skip(u8::is_ascii_digit);
        }
        if let [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] =
            self.text[self.at..]
        {
            self.at += 2;
            self.skip(u8::is_ascii_digit);
        }
        std::str::from_utf8(&self.text[start..self.at])
            .ok()?
            .parse()
            .ok()
    }

    fn string(&mut self) -> Result<Token> {
        let mut bytes = Vec::new();
        loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            self.meter.spend(1 + plain)?;
            bytes.extend_from_slice(&rest[..plain]);
            self.at += plain;
            if self.eat(b"\"") {
                return Ok(Token::Scalar(Value::String(self.lua.create_string(bytes)?)));
            }
            match unescape(&rest[plain..]) {
                Ok((character, width)) => {
                    bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += width;
                }
                Err(why) => {
                    self.token_at = self.at;
                    return Ok(Token::Invalid(why));
                }
            }
        }
    }
}

fn hexadecimal(digits: &[u8]) -> Option<f64> {
    digits.iter().try_fold(0.0, |sum, digit| {
        Some(sum * 16.0 + f64::from(char::from(*digit).to_digit(16)?))
    })
}

/// The character of the escape sequence that starts `text`, and the sequence's length.
fn unescape(text: &[u8]) -> std::result::Result<(char, usize), &'static str> {
    const UNIT_BYTES: usize = "\\u0000".len();
    match text {
        [] => Err("unexpected end of string"),
        [_, b'u', ..] => {
            let units = text
                .as_chunks::<UNIT_BYTES>()
                .0
                .iter()
                .map_while(|unit| Some(hexadecimal(unit.strip_prefix(b"\\u")?)? as u16));
            match char::decode_utf16(units).next() {
                Some(Ok(character)) => Ok((character, UNIT_BYTES * character.len_utf16())),
                _ => Err("invalid unicode escape code"),
            }
        }
        _ => {
            let known = ESCAPES
                .iter()
                .find(|(letter, _)| text.get(1) == Some(letter));
            known
                .map(|(_, byte)| (char::from(*byte), 2))
                .ok_or("invalid escape code")
        }
    }
}
