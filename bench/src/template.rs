//! Command templates. Spaces separate the arguments, `<value>` stands for a value, `<document>` for
//! JSON of that size, and `__rand_int__` for a number of twelve digits, as in redis-benchmark.

use crate::random::Random;
use crate::resp;

const NUMBER: &[u8] = b"__rand_int__";

/// A template that is encoded once, so that a request costs one copy.
#[derive(Clone)]
pub(crate) struct Template {
    encoded: Vec<u8>,
    number_offsets: Vec<usize>,
}

impl Template {
    pub(crate) fn new(template: &str, value_bytes: u32) -> Self {
        let mut encoded = Vec::new();
        let args = arguments(template, value_bytes);
        resp::put(&mut encoded, args.iter().map(String::as_bytes));
        let number_offsets = (0..encoded.len())
            .filter(|at| encoded[*at..].starts_with(NUMBER))
            .collect();
        Template {
            encoded,
            number_offsets,
        }
    }

    /// Appends the command for `number`.
    pub(crate) fn put(&self, out: &mut Vec<u8>, number: u64) {
        let start = out.len();
        out.extend_from_slice(&self.encoded);
        for offset in &self.number_offsets {
            let mut rest = number;
            for digit in out[start + offset..][..NUMBER.len()].iter_mut().rev() {
                *digit = b'0' + (rest % 10) as u8;
                rest /= 10;
            }
        }
    }
}

/// A template's arguments, with the values filled in.
pub(crate) fn arguments(template: &str, value_bytes: u32) -> Vec<String> {
    let command = template
        .replace("<value>", &value(value_bytes))
        .replace("<document>", &document(value_bytes as usize));
    command.split(' ').map(str::to_owned).collect()
}

/// An order with as many items as fit, and a note that fills the rest.
fn document(bytes: usize) -> String {
    const ITEM: &str = r#"{"sku":"KX-2041-B","name":"walnut-desk-organiser","count":3,"price":24.95,"gift":false}"#;
    let items = vec![ITEM; bytes.saturating_sub(100) / (ITEM.len() + 1)].join(",");
    let head = format!(r#"{{"id":1048576,"state":"paid","items":[{items}],"note":""#);
    let note = value(bytes.saturating_sub(head.len() + 2) as u32);
    format!(r#"{head}{note}"}}"#)
}

/// Random letters, the same on each call.
pub(crate) fn value(bytes: u32) -> String {
    let mut random = Random(0);
    (0..bytes)
        .map(|_| char::from(b'a' + random.below(26) as u8))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_placeholder_is_filled_in() {
        let (mut out, mut expected) = (b"earlier".to_vec(), b"earlier".to_vec());
        Template::new("HSET key:__rand_int__ __rand_int__ <value>", 5).put(&mut out, 407);
        resp::put(
            &mut expected,
            ["HSET", &resp::key(407), "000000000407", &value(5)].map(str::as_bytes),
        );
        assert_eq!(out, expected);
    }
}
