//! Checks that the linked Lua was compiled with `lua_hash.h`.

use std::ops::Range;

use mlua::{Lua, Value};

/// Fills a table with keys that differ only at `position`, and returns their insertion numbers in
/// the order of traversal.
fn traversal_order(lua: &Lua, length: usize, position: usize, bytes: Range<u8>) -> Vec<usize> {
    let table = lua.create_table().unwrap();
    let mut name = vec![b'x'; length];
    for (number, byte) in bytes.enumerate() {
        name[position] = byte;
        let key = lua.create_string(&name).unwrap();
        table.raw_set(key, number).unwrap();
    }
    let pairs = table.pairs::<Value, usize>();
    pairs.map(|pair| pair.unwrap().1).collect()
}

/// A table's order follows its keys' hashes, which have no random seed. If the hash skips the only
/// byte in which the keys differ, both tables have the same order.
#[test]
fn every_byte_of_a_string_affects_its_hash() {
    let lua = Lua::new();
    for length in [31, 32, 100, 1000] {
        for position in 0..length {
            assert_ne!(
                traversal_order(&lua, length, position, 0..16),
                traversal_order(&lua, length, position, 101..117),
                "byte {position} of {length} is not hashed"
            );
        }
    }
}
