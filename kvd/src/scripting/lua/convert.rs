//! Small conversions to text and to Lua values.

use kvd_core::resp::number;
use mlua::{IntoLua, Lua, Result, Value};

/// Text for a status or error reply, which has to be one line of UTF-8.
pub(super) fn line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(['\r', '\n'], " ")
}

/// The table `{field = value}`.
pub(super) fn single(lua: &Lua, field: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(field, value)]).map(Value::Table)
}

/// C's `%.{digits}g`.
pub(super) fn format_general(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }
    fn trimmed(text: &str) -> &str {
        match text.contains('.') {
            true => text.trim_end_matches('0').trim_end_matches('.'),
            false => text,
        }
    }
    if number.fract() == 0.0 && number != 0.0 && number.abs() < 10_u64.pow(digits as u32) as f64 {
        return number::format_int(number as i64);
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific
        .split_once('e')
        .expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    match (-4..digits as i32).contains(&exponent) {
        true => trimmed(&format!(
            "{number:.*}",
            (digits as i32 - 1 - exponent) as usize
        ))
        .to_owned(),
        false => format!("{}e{exponent:+03}", trimmed(mantissa)),
    }
}
