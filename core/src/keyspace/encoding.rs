//! The order of engine keys.
//!
//! This layout is on disk and in snapshots. It never changes, except by adding first bytes. Numbers
//! in keys are big-endian, so they sort bytewise.
//!
//! | first byte | then | value |
//! | --- | --- | --- |
//! | `0x01` meta | `0x00` | the [`State`](super::State) of the keyspace |
//! | `0x01` meta | `0x01`, name | cluster metadata (see [`View::system`](super::View::system)) |
//! | `0x01` meta | `0x02`, then nothing or block u16 | the history of removals (see `watch`) |
//! | `0x01` meta | `0x03` | the epoch of each database, and the lookahead (see `databases`) |
//! | `0x01` meta | `0x04` | the hidden epochs of an import |
//! | `0x10` record | epoch u32, slot u16, hash 48 bits, key | header and payload (see `record`) |
//! | `0x20` expiry | epoch u32, at ms u64 (the expiry, or earlier: see `lookahead`), slot u16, hash 48 bits, key | empty, or u64, little-endian: when a hash expires that loses a field earlier |
//! | `0x31` page | collection u64, page u48 | a page (see `collection`) |
//! | `0x32` owner | epoch u32, collection u64 | empty: a record of this epoch owns these pages |
//! | `0x33` garbage | sequence u64, collection u64 | empty: these pages await deletion (see `sweep`) |
//! | `0x34` index | epoch u32, then nothing, `0x00` or index u64 | the catalog's hashes, the catalog, or the record of a search index (see `indexes`) |
//! | `0x40` removal | epoch u32, slot u16 | u64, little-endian: the last removal in the slot (see `watch`) |
//! | `0x50` count | epoch u32 | i64, little-endian: the records of the epoch, without those that the [`State`](super::State) counts |
//!
//! The slot is Redis Cluster's: CRC-16/XMODEM of the key, or of its hash tag, modulo 16384.
//! The hash is [`hash48`]. Together they are the place of a key, of 62 bits; the first 53 are
//! a SCAN cursor.

use bytes::Bytes;

use crate::storage::KeyCount;

/// First byte of meta keys.
pub const META: u8 = 0x01;
/// First byte of records.
pub const RECORD: u8 = 0x10;
/// First byte of the expiry index.
pub const EXPIRY: u8 = 0x20;
/// A reserved first byte that no version writes.
pub const ELEMENT: u8 = 0x30;
/// First byte of the pages of collections.
pub(super) const PAGE: u8 = 0x31;
/// First byte of the rows that tie a collection's pages to a space.
pub(super) const OWNER: u8 = 0x32;
/// First byte of the queue of deleted collections.
pub(super) const GARBAGE: u8 = 0x33;
/// First byte of the search indexes and their catalog.
pub(super) const INDEX: u8 = 0x34;

/// First byte of the slots' last removals.
pub const REMOVAL: u8 = 0x40;
/// First byte of the key counts.
pub const COUNT: u8 = 0x50;
/// The first bytes that are followed by an epoch at feature level 1, in order.
pub const OF_EPOCHS: [u8; 5] = [RECORD, EXPIRY, ELEMENT, REMOVAL, COUNT];

/// The key of the keyspace's state.
pub const STATE_KEY: &[u8] = &[META, 0x00];
/// The prefix of cluster metadata.
pub const SYSTEM_PREFIX: &[u8] = &[META, 0x01];

/// The head of the history of removals, and the prefix of its blocks.
pub(super) const HISTORY_KEY: &[u8] = &[META, 0x02];

/// The key of the table of databases.
pub(crate) const DATABASES_KEY: &[u8] = &[META, 0x03];

/// The key of the table of an import's hidden spaces.
pub(super) const STAGED_KEY: &[u8] = &[META, 0x04];

/// The number of slots.
pub const SLOTS: u16 = 16384;
/// The width of a key's hash.
const HASH_BITS: u32 = 48;
/// The mask of a hash's bits.
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;
/// The bits of a SCAN cursor: as many as a double holds exactly.
const CURSOR_BITS: u32 = 53;
/// The bits of a place that a cursor lacks.
const PLACES_PER_CURSOR_BITS: u32 = SLOTS.ilog2() + HASH_BITS - CURSOR_BITS;

/// The most bytes that an engine key adds to a Redis key, reached in the expiry index.
pub const KEY_BYTES_ADDED: u64 = 1 + 4 + 8 + 8;

/// A key's slot and hash as one number, ordered like the engine keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(pub(super) u64);

impl Place {
    /// The place of `key`.
    pub fn of(key: &[u8]) -> Self {
        Place(u64::from(slot(key)) << HASH_BITS | hash48(key))
    }

    /// The first place of a slot. [`SLOTS`] gives the exclusive upper bound of all places.
    pub fn first_of(slot: u16) -> Self {
        Place(u64::from(slot) << HASH_BITS)
    }

    /// The first place of a SCAN cursor, `None` beyond the last one.
    pub fn of_cursor(cursor: u64) -> Option<Self> {
        (cursor < 1 << CURSOR_BITS).then_some(Place(cursor << PLACES_PER_CURSOR_BITS))
    }

    /// The SCAN cursor of this place. Adjacent places share one, because clients that store numbers
    /// as doubles would round a longer cursor.
    pub fn cursor(self) -> u64 {
        self.0 >> PLACES_PER_CURSOR_BITS
    }

    /// The slot.
    pub fn slot(self) -> u16 {
        (self.0 >> HASH_BITS) as u16
    }

    /// The same slot with the low 48 bits of `hash`.
    pub fn with_hash(self, hash: u64) -> Self {
        Place(self.0 & !HASH_MASK | hash & HASH_MASK)
    }
}

/// An engine key, on the stack when it is short.
pub struct KeyBuf {
    inline: [u8; KeyBuf::INLINE],
    len: usize,
    heap: Vec<u8>,
}

impl KeyBuf {
    /// Engine keys up to this many bytes need no allocation.
    const INLINE: usize = 120;

    /// Concatenates `parts`.
    #[inline]
    fn of<const N: usize>(parts: [&[u8]; N]) -> Self {
        let len = parts.iter().map(|part| part.len()).sum();
        let mut key = KeyBuf {
            inline: [0; Self::INLINE],
            len,
            heap: Vec::new(),
        };
        if len > Self::INLINE {
            key.heap = parts.concat();
        } else {
            let mut at = 0;
            for part in parts {
                key.inline[at..][..part.len()].copy_from_slice(part);
                at += part.len();
            }
        }
        key
    }

    /// The bytes.
    pub fn as_slice(&self) -> &[u8] {
        if self.len > Self::INLINE {
            &self.heap
        } else {
            &self.inline[..self.len]
        }
    }

    /// The bytes, owned.
    pub fn into_vec(self) -> Vec<u8> {
        if self.len > Self::INLINE {
            self.heap
        } else {
            self.inline[..self.len].to_vec()
        }
    }
}

/// The key of the record of `key`.
pub fn record_key(epoch: u32, key: &[u8]) -> KeyBuf {
    record_key_at(epoch, Place::of(key), key)
}

/// The key of the record of `key`, whose place is known.
pub fn record_key_at(epoch: u32, place: Place, key: &[u8]) -> KeyBuf {
    KeyBuf::of([&[RECORD], &epoch.to_be_bytes(), &place.0.to_be_bytes(), key])
}

/// The lower bound of the record keys from `place` on. For the place after the last, the end of the
/// epoch's records.
pub fn record_from(epoch: u32, place: Place) -> KeyBuf {
    record_key_at(epoch, place, b"")
}

/// The key of the expiry index for `key` at `place`.
pub fn expiry_key(epoch: u32, expires_at_ms: u64, place: Place, key: &[u8]) -> KeyBuf {
    KeyBuf::of([
        &[EXPIRY],
        &epoch.to_be_bytes(),
        &expires_at_ms.to_be_bytes(),
        &place.0.to_be_bytes(),
        key,
    ])
}

/// The lower bound of the index keys from `expires_at_ms` on.
pub fn expiry_at(epoch: u32, expires_at_ms: u64) -> KeyBuf {
    KeyBuf::of([
        &[EXPIRY],
        &epoch.to_be_bytes(),
        &expires_at_ms.to_be_bytes(),
    ])
}

/// The first key of an epoch under one first byte; with `None` the end of that first byte's keys.
pub fn epoch_from(first: u8, epoch: Option<u32>) -> KeyBuf {
    match epoch {
        Some(epoch) => KeyBuf::of([&[first], &epoch.to_be_bytes()]),
        None => KeyBuf::of([&[first + 1]]),
    }
}

/// The range of an epoch's records, and the key of their count.
pub fn tally(epoch: u32) -> KeyCount {
    let of = |first| Bytes::copy_from_slice(epoch_from(first, Some(epoch)).as_slice());
    KeyCount {
        prefix: of(RECORD),
        number: of(COUNT),
    }
}

/// The key of a page. It fits the 16 bytes that sorted runs compare as a number.
pub(super) fn page_key(collection: u64, page: u64) -> [u8; 15] {
    let mut key = [PAGE; 15];
    key[1..9].copy_from_slice(&collection.to_be_bytes());
    key[9..].copy_from_slice(&page.to_be_bytes()[2..]);
    key
}

/// The page number in a page's key.
pub(super) fn page_number(engine_key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*engine_key.last_chunk()?) << 16 >> 16)
}

pub(super) fn owner_key(space: u32, collection: u64) -> KeyBuf {
    KeyBuf::of([&[OWNER], &space.to_be_bytes(), &collection.to_be_bytes()])
}

pub(super) fn garbage_key(sequence: u64, collection: u64) -> KeyBuf {
    KeyBuf::of([
        &[GARBAGE],
        &sequence.to_be_bytes(),
        &collection.to_be_bytes(),
    ])
}

pub(super) fn catalog_head_key(space: u32) -> KeyBuf {
    KeyBuf::of([&[INDEX], &space.to_be_bytes()])
}

pub(super) fn catalog_key(space: u32) -> KeyBuf {
    KeyBuf::of([&[INDEX], &space.to_be_bytes(), &[0]])
}

pub(super) fn index_key(space: u32, index: u64) -> KeyBuf {
    KeyBuf::of([&[INDEX], &space.to_be_bytes(), &index.to_be_bytes()])
}

/// The collection id in the key of an owner row or a garbage row.
pub(super) fn collection_named_by(engine_key: &[u8]) -> Option<u64> {
    engine_key.last_chunk().copied().map(u64::from_be_bytes)
}

/// The key of an item of cluster metadata.
pub fn system_key(name: &str) -> KeyBuf {
    KeyBuf::of([SYSTEM_PREFIX, name.as_bytes()])
}

/// The key of the last removal in the slot of `place`.
pub fn removal_key(epoch: u32, place: Place) -> KeyBuf {
    KeyBuf::of([
        &[REMOVAL],
        &epoch.to_be_bytes(),
        &place.slot().to_be_bytes(),
    ])
}

/// The epoch in the key of a removal row.
pub fn split_removal(engine_key: &[u8]) -> Option<u32> {
    match engine_key {
        [REMOVAL, a, b, c, d, _, _] => Some(u32::from_be_bytes([*a, *b, *c, *d])),
        _ => None,
    }
}

/// The epoch, place and Redis key of a record's key.
pub fn split_record(engine_key: &[u8]) -> Option<(u32, Place, &[u8])> {
    let (&first, rest) = engine_key.split_first()?;
    let (epoch, rest) = rest.split_first_chunk()?;
    let (place, key) = rest.split_first_chunk()?;
    (first == RECORD).then_some((
        u32::from_be_bytes(*epoch),
        Place(u64::from_be_bytes(*place)),
        key,
    ))
}

/// The epoch, expiry time, place and Redis key of a key of the expiry index.
pub fn split_expiry(engine_key: &[u8]) -> Option<(u32, u64, Place, &[u8])> {
    let (&first, rest) = engine_key.split_first()?;
    let (epoch, rest) = rest.split_first_chunk()?;
    let (time, rest) = rest.split_first_chunk()?;
    let (place, key) = rest.split_first_chunk()?;
    (first == EXPIRY).then_some((
        u32::from_be_bytes(*epoch),
        u64::from_be_bytes(*time),
        Place(u64::from_be_bytes(*place)),
        key,
    ))
}

/// The slot of a key. Only the text between the first `{` and the next `}` is hashed, if there is
/// any.
pub fn slot(key: &[u8]) -> u16 {
    let tag = memchr::memchr(b'{', key).and_then(|open| {
        let rest = &key[open + 1..];
        match memchr::memchr(b'}', rest) {
            None | Some(0) => None,
            Some(close) => Some(&rest[..close]),
        }
    });
    crc16(tag.unwrap_or(key)) % SLOTS
}

fn crc16(bytes: &[u8]) -> u16 {
    // Sixteen bytes a step. With one, each load would wait for the last.
    type Crc = crc::Crc<u16, crc::Table<16>>;
    static CRC: Crc = Crc::new(&crc::CRC_16_XMODEM);
    CRC.checksum(bytes)
}

const SEED: u64 = 0x9e37_79b9_7f4a_7c15;
const MULTIPLIER: u64 = 0xd6e8_feb8_6659_fd93;

fn mix(hash: u64, word: u64) -> u64 {
    let product = u128::from(hash ^ word) * u128::from(MULTIPLIER);
    ((product >> 64) as u64 ^ product as u64).wrapping_add(SEED)
}

/// The 48-bit hash of a key. It is part of the disk format and must never change.
///
/// Starting from `SEED ^ length * MULTIPLIER`, each eight bytes (little-endian, the last ones
/// filled up with zeros) are mixed in by a multiplication to 128 bits whose halves are xored, plus
/// `SEED`; the 64-bit finaliser of MurmurHash3 follows, and the upper 48 bits are the hash.
pub fn hash48(key: &[u8]) -> u64 {
    let mut hash = SEED ^ (key.len() as u64).wrapping_mul(MULTIPLIER);
    let (words, tail) = key.as_chunks::<8>();
    for word in words {
        hash = mix(hash, u64::from_le_bytes(*word));
    }
    if !tail.is_empty() {
        let mut word = [0; 8];
        word[..tail.len()].copy_from_slice(tail);
        hash = mix(hash, u64::from_le_bytes(word));
    }
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^= hash >> 33;
    hash >> (64 - HASH_BITS)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    #[test]
    fn slots_match_redis_cluster() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
        assert_eq!(slot(b"foo"), 12182);
        assert_eq!(slot(b"bar"), 5061);
        assert_eq!(slot(b""), 0);
        assert_eq!(slot(b"{user1000}.following"), slot(b"user1000"));
        assert_eq!(slot(b"foo{}{bar}"), crc16(b"foo{}{bar}") % SLOTS);
        assert_eq!(slot(b"foo{{bar}}zap"), crc16(b"{bar") % SLOTS);
        assert_eq!(slot(b"foo{bar}{zap}"), slot(b"bar"));
        assert_eq!(slot(b"foo{bar"), crc16(b"foo{bar") % SLOTS);
    }

    #[test]
    fn hashes_never_change() {
        // Computed by another program from the description of `hash48`.
        let hashes: Vec<String> = ["", "a", "foo", "12345678", "123456789", "\0", "\0\0"]
            .iter()
            .map(|key| format!("{:012x}", hash48(key.as_bytes())))
            .collect();
        assert_eq!(hashes, HASHES);
    }

    const HASHES: [&str; 7] = [
        "9ca066f1a4ab",
        "5c142c4caefa",
        "880ba203bf1d",
        "2fe46b1cf6ea",
        "ae2e48a85ab8",
        "cf7071599742",
        "9067ab5bdffc",
    ];

    #[test]
    fn hashes_spread_evenly() {
        let mut buckets = [0_u32; 256];
        for number in 0..256 * 100 {
            let hash = hash48(format!("key:{number}").as_bytes());
            buckets[(hash >> 40) as usize] += 1;
        }
        let (least, most) = (buckets.iter().min(), buckets.iter().max());
        assert!(least > Some(&55) && most < Some(&150), "{least:?} {most:?}");
    }

    /// Keys that collide in slot and hash: they share a tag, and the second word cancels the
    /// difference in the first.
    pub(crate) fn colliding(tag: u8, number: u8) -> [u8; 16] {
        let first = |number: u8| [b'{', tag, b'}', b'-', number, b'x', b'y', b'z'];
        let after = |number: u8| {
            let length = SEED ^ 16_u64.wrapping_mul(MULTIPLIER);
            mix(length, u64::from_le_bytes(first(number)))
        };
        let second = after(number) ^ after(0) ^ u64::from_le_bytes(*b"abcdefgh");
        let mut key = [0; 16];
        key[..8].copy_from_slice(&first(number));
        key[8..].copy_from_slice(&second.to_le_bytes());
        key
    }

    #[test]
    fn colliding_keys_have_one_place() {
        assert_ne!(colliding(b'a', 1), colliding(b'a', 2));
        assert_eq!(
            Place::of(&colliding(b'a', 1)),
            Place::of(&colliding(b'a', 2))
        );
    }

    #[test]
    fn record_and_expiry_keys_round_trip() {
        for key in [&b""[..], b"k", &[7; 500]] {
            let place = Place::of(key);
            let record = record_key(9, key);
            let longest = expiry_key(9, 1, place, key).as_slice().len() - key.len();
            assert_eq!(longest as u64, KEY_BYTES_ADDED);
            assert_eq!(split_record(record.as_slice()), Some((9, place, key)));
            let expiry = expiry_key(9, 1234, place, key);
            assert_eq!(split_expiry(expiry.as_slice()), Some((9, 1234, place, key)));
            assert_eq!(split_record(expiry.as_slice()), None);
            assert_eq!(split_expiry(record.as_slice()), None);
        }
    }

    #[test]
    fn a_cursor_resumes_at_or_before_its_place() {
        for key in [&b"a"[..], b"b", b"{tag}1", b"{tag}2"] {
            let place = Place::of(key);
            let cursor = place.cursor();
            assert!(Place::of_cursor(cursor).unwrap() <= place);
            assert!(Place::of_cursor(cursor + 1).unwrap() > place);
        }
    }

    #[test]
    fn the_end_place_bounds_the_epochs_records() {
        let end = record_from(3, Place::first_of(SLOTS));
        assert!(record_key(3, &[0xff; 40]).as_slice() < end.as_slice());
        assert!(end.as_slice() < record_from(4, Place::first_of(0)).as_slice());
        assert!(Place::of_cursor(end.as_slice().len() as u64).is_some());
        assert!(Place::of_cursor(Place::first_of(SLOTS).cursor()).is_none());
    }
}
