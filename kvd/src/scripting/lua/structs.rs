//! The `struct` library: packs values into C structures, with the sizes of 64-bit Linux.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use super::native::{Args, Meter, Output, RESULTS_MAX, define};
use super::pattern::until_zero;

const INTEGER_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of fixed size. With size 0, a whole string, or one as long as the previous value says.
    Chars,
    ZeroTerminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// Where it starts after alignment.
    offset: usize,
}

struct Format<'a> {
    args: &'a Args<'a>,
    meter: Meter,
    rest: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(args: &'a Args<'a>, text: &'a [u8]) -> Self {
        Format {
            args,
            meter: Meter::new(args.lua),
            rest: until_zero(text),
            big_endian: false,
            alignment: 1,
        }
    }

    /// The next field, if the previous one ends at `end`.
    fn field(&mut self, end: usize) -> Result<Option<Field>> {
        while let Some(&letter) = self.rest.split_off_first() {
            self.meter.spend(1)?;
            let integer = if letter.is_ascii_lowercase() {
                Kind::Signed
            } else {
                Kind::Unsigned
            };
            let (kind, size) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.number(4)?),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Chars, self.number(1)?),
                b's' => (Kind::ZeroTerminated, 0),
                _ => {
                    self.option(letter)?;
                    continue;
                }
            };
            if kind == integer && size > INTEGER_BYTES_MAX {
                return Err(Error::runtime(format!(
                    "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                )));
            }
            let alignment = if kind == Kind::Chars {
                1
            } else {
                size.clamp(1, self.alignment)
            };
            return Ok(Some(Field {
                kind,
                size,
                offset: end.next_multiple_of(alignment),
            }));
        }
        Ok(None)
    }

    fn option(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.big_endian = letter == b'>',
            b'!' => match self.number(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => {
                    return Err(Error::runtime(format!(
                        "alignment {other} is not a power of 2"
                    )));
                }
            },
            _ => {
                return Err(self.args.bad(
                    1,
                    format_args!("invalid format option '{}'", char::from(letter)),
                ));
            }
        }
        Ok(())
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let digits;
        (digits, self.rest) = self.rest.split_at(
            self.rest
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count(),
        );
        match String::from_utf8_lossy(digits).parse::<i32>() {
            Ok(number) => Ok(number as usize),
            Err(_) if digits.is_empty() => Ok(default),
            Err(_) => Err(Error::runtime("integral size overflow")),
        }
    }

    /// Converts `size` bytes from or to little-endian, padded with zeros.
    fn reorder(&self, bytes: &[u8], size: usize) -> [u8; INTEGER_BYTES_MAX] {
        let mut padded = [0; INTEGER_BYTES_MAX];
        padded[..bytes.len()].copy_from_slice(bytes);
        if self.big_endian {
            padded[..size].reverse();
        }
        padded
    }
}

impl Field {
    fn bits(&self, number: f64) -> u64 {
        match (self.kind, self.size) {
            (Kind::Float, 4) => (number as f32).to_bits().into(),
            (Kind::Float, _) => number.to_bits(),
            _ => number as i128 as u64,
        }
    }

    fn number(&self, bits: u64) -> f64 {
        let unused = 64 - 8 * self.size.clamp(1, 8);
        match (self.kind, self.size) {
            (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
            (Kind::Float, _) => f64::from_bits(bits),
            (Kind::Signed, _) => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    define(lua, &table, "pack", pack)?;
    define(lua, &table, "unpack", unpack)?;
    define(lua, &table, "size", size)?;
    Ok(table)
}

fn pack(args: &Args<'_>) -> Result<LuaString> {
    let text = args.bytes(1)?;
    let (mut format, mut out, mut position) = (Format::new(args, &text), Output::new(args.lua), 1);
    while let Some(field) = format.field(out.bytes.len())? {
        out.bytes.resize(field.offset, 0);
        position += usize::from(field.kind != Kind::Padding);
        match (field.kind, field.size) {
            (Kind::Padding, _) => {}
            (Kind::Chars | Kind::ZeroTerminated, 0) => out.put(&args.bytes(position)?)?,
            (Kind::Chars, size) => {
                out.put(
                    args.bytes(position)?
                        .get(..size)
                        .ok_or_else(|| args.bad(position, "string too short"))?,
                )?;
            }
            (_, size) => {
                let bits = field.bits(args.number(position)?);
                out.put(&format.reorder(&bits.to_le_bytes(), size)[..size])?;
            }
        }
        if matches!(field.kind, Kind::Padding | Kind::ZeroTerminated) {
            out.put(&[0])?;
        }
    }
    args.lua.create_string(out.bytes)
}

/// Returns the values, and then the position after them.
fn unpack(args: &Args<'_>) -> Result<MultiValue> {
    let (lua, text, data) = (args.lua, args.bytes(1)?, args.bytes(2)?);
    let mut end = match args.integer_or(3, 1)? {
        position @ 1.. => position as usize - 1,
        _ => return Err(args.bad(3, "offset must be 1 or greater")),
    };
    let too_short = || args.bad(2, "data string too short");
    let (mut format, mut values) = (Format::new(args, &text), MultiValue::new());
    while let Some(field) = format.field(end)? {
        let rest = data.get(field.offset..).ok_or_else(too_short)?;
        let size = match (field.kind, field.size) {
            (Kind::Chars, 0) => match lua.coerce_number(values.pop_back().unwrap_or_default())? {
                Some(size) => size as i64 as usize,
                None => return Err(Error::runtime("format 'c0' needs a previous size")),
            },
            (Kind::ZeroTerminated, _) => memchr::memchr(0, rest)
                .ok_or_else(|| Error::runtime("unfinished string in data"))?,
            (_, size) => size,
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        end = field.offset + size + usize::from(field.kind == Kind::ZeroTerminated);
        match field.kind {
            _ if values.len() == RESULTS_MAX => return Err(Error::runtime("too many results")),
            Kind::Padding => {}
            Kind::Chars | Kind::ZeroTerminated => {
                values.push_back(Value::String(lua.create_string(bytes)?))
            }
            _ => {
                let bytes = format.reorder(bytes, size);
                let bits = u64::from_le_bytes(std::array::from_fn(|at| bytes[at]));
                values.push_back(Value::Number(field.number(bits)));
            }
        }
    }
    values.push_back(lua.pack(end + 1)?);
    Ok(values)
}

fn size(args: &Args<'_>) -> Result<usize> {
    let text = args.bytes(1)?;
    let (mut format, mut end) = (Format::new(args, &text), 0);
    while let Some(field) = format.field(end)? {
        end = match (field.kind, field.size) {
            (Kind::ZeroTerminated, _) => return Err(args.bad(1, "option 's' has no fixed size")),
            (Kind::Chars, 0) => return Err(args.bad(1, "option 'c0' has no fixed size")),
            (_, size) => field.offset + size,
        };
    }
    Ok(end)
}
