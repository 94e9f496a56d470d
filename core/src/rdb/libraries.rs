//! The payload of FUNCTION DUMP: the code of each library, as a string of the type [`LIBRARY`].

use super::format::VERSION;
use super::{Bounds, Input, Output, seal, unseal};
use crate::resp::{Reply, refusal};

pub(super) const LIBRARY: u8 = 245;

pub(crate) fn encode_libraries(codes: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut body = Vec::new();
    for code in codes {
        body.push(LIBRARY);
        Output::new(&mut body, usize::MAX)
            .string(code.as_ref())
            .expect("a vector takes any string");
    }
    with_footer(body)
}

/// Completes a payload of libraries.
pub fn with_footer(body: Vec<u8>) -> Vec<u8> {
    seal(body, VERSION)
}

/// The code of each library, within `room` bytes in total.
pub fn decode_libraries(payload: &[u8], room: u64) -> Result<Vec<Vec<u8>>, Reply> {
    let (mut body, _version) = unseal(payload)?;
    let bounds = Bounds {
        string_bytes_max: room,
        total_bytes_max: room,
        buffered_items_max: 0,
    };
    let (mut input, mut codes) = (Input::new(&mut body, bounds), Vec::new());
    while let Ok([number]) = input.array() {
        if number != LIBRARY {
            return refusal("ERR given type is not a function");
        }
        match input.string() {
            Ok(code) if code.starts_with(b"#!") => codes.push(code),
            _ => {
                return refusal("ERR failed loading the given functions payload");
            }
        }
    }
    Ok(codes)
}
