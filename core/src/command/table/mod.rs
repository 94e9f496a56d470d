//! The command table: the rows of all families, and a hash index over their names. Both are built
//! at compile time.

pub(crate) mod behaviour;
pub(super) mod columns;
pub(super) mod container;
pub(super) mod flag_sets;
pub(super) mod introspect;
pub(crate) mod key_flags;
pub(super) mod reference;
pub(super) mod renames;
pub mod spec;
pub(super) mod syntax;

use crate::command::Spec;

/// A new family adds a line here. A new command only adds a row to its family.
const FAMILIES: &[&[Spec]] = &[
    super::data::string::ROWS,
    super::data::string::range::ROWS,
    super::data::string::lcs::ROWS,
    super::data::string::counter::ROWS,
    super::data::string::bounded_counter::ROWS,
    super::data::string::compare::ROWS,
    super::data::hash::ROWS,
    super::data::hash::counter::ROWS,
    super::data::hash::random::ROWS,
    super::data::hash::expire::ROWS,
    super::data::hash::combined::ROWS,
    super::data::set::ROWS,
    super::data::set::random::ROWS,
    super::data::sorted_set::ROWS,
    super::data::sorted_set::add::ROWS,
    super::data::sorted_set::range::ROWS,
    super::data::sorted_set::remove::ROWS,
    super::data::sorted_set::pop::ROWS,
    super::data::sorted_set::algebra::ROWS,
    super::data::geo::ROWS,
    super::data::geo::search::ROWS,
    super::data::set::algebra::ROWS,
    super::data::list::ROWS,
    super::data::list::pop::ROWS,
    super::data::list::search::ROWS,
    super::data::stream::entries::ROWS,
    super::data::stream::delete::ROWS,
    super::data::stream::idempotence::ROWS,
    super::data::stream::read::ROWS,
    super::data::stream::group::ROWS,
    super::data::stream::pending::ROWS,
    super::data::stream::claim::ROWS,
    super::data::stream::release::ROWS,
    super::data::stream::info::ROWS,
    super::data::bitmap::field::ROWS,
    super::data::bitmap::range::ROWS,
    super::data::bitmap::bitop::ROWS,
    super::data::hyperloglog::ROWS,
    super::data::json::get::ROWS,
    super::data::json::set::ROWS,
    super::data::json::scalar::ROWS,
    super::data::json::array::ROWS,
    super::data::json::inspect::ROWS,
    super::data::key::ROWS,
    super::data::key::database::ROWS,
    super::data::key::expire::ROWS,
    super::data::key::dump::ROWS,
    super::data::key::object::ROWS,
    super::data::sort::ROWS,
    super::data::search::ROWS,
    super::data::search::query::ROWS,
    super::data::search::session::ROWS,
    super::session::pubsub::ROWS,
    super::replicated::eval::ROWS,
    super::replicated::once::ROWS,
    super::session::transaction::ROWS,
    super::session::connection::ROWS,
    super::session::client::ROWS,
    introspect::ROWS,
    super::session::server::ROWS,
    super::replicated::ingest::ROWS,
    super::replicated::acl::ROWS,
    super::session::diagnostics::ROWS,
    super::session::sync::ROWS,
    super::session::unsupported::ROWS,
    super::session::module::ROWS,
    super::session::membership::ROWS,
    super::session::cluster::ROWS,
    super::session::shard::ROWS,
    super::session::sentinel::ROWS,
    super::session::node::ROWS,
];

/// Every command, by family.
pub static TABLE: &[Spec] = &{
    let mut table = [FAMILIES[0][0]; COMMANDS];
    let (mut family, mut filled) = (0, 0);
    while family < FAMILIES.len() {
        let mut row = 0;
        while row < FAMILIES[family].len() {
            table[filled + row] = FAMILIES[family][row];
            row += 1;
        }
        filled += row;
        family += 1;
    }
    table
};

const COMMANDS: usize = {
    let (mut family, mut count) = (0, 0);
    while family < FAMILIES.len() {
        count += FAMILIES[family].len();
        family += 1;
    }
    count
};

/// The index stays at most a third full, so probe sequences are short.
const BUCKETS: usize = (3 * COMMANDS).next_power_of_two();

/// Every row, those of subcommands after their container's.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    TABLE
        .iter()
        .flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

/// Marks an empty slot of the hash table.
const VACANT: u16 = u16::MAX;

/// Row numbers by name hash, with linear probing.
static INDEX: [u16; BUCKETS] = {
    assert!(TABLE.len() < VACANT as usize);
    let mut index = [VACANT; BUCKETS];
    let mut row = 0;
    while row < TABLE.len() {
        let mut bucket = hash(TABLE[row].name.as_bytes());
        while index[bucket] != VACANT {
            bucket = (bucket + 1) % BUCKETS;
        }
        index[bucket] = row as u16;
        row += 1;
    }
    index
};

/// FNV-1a over the name in lower case.
const fn hash(name: &[u8]) -> usize {
    let mut hash: u32 = 0x811c_9dc5;
    let mut at = 0;
    while at < name.len() {
        hash = (hash ^ name[at].to_ascii_lowercase() as u32).wrapping_mul(0x0100_0193);
        at += 1;
    }
    (hash ^ (hash >> 16)) as usize % BUCKETS
}

/// Longer names are not hashed. Every name in the table is far shorter.
const NAME_BYTES_MAX: usize = 32;

/// Finds a command's row by name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let mut bucket = hash(name);
    loop {
        let row = INDEX[bucket];
        if row == VACANT {
            return None;
        }
        let spec = &TABLE[usize::from(row)];
        if is_named(spec, name) {
            return Some(spec);
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

/// A row's name is in lower case. For so few bytes, this loop is quicker than `eq_ignore_ascii_case`.
fn is_named(spec: &Spec, name: &[u8]) -> bool {
    let mut pairs = spec.name.bytes().zip(name);
    spec.name.len() == name.len() && pairs.all(|(own, byte)| own == byte.to_ascii_lowercase())
}

/// Finds a subcommand's row by its short name, ignoring case.
pub(super) fn find_subcommand(container: &'static Spec, name: &[u8]) -> Option<&'static Spec> {
    container
        .subcommands
        .iter()
        .find(|spec| spec.short_name().as_bytes().eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::spec::{Flags, Keys, Kind};

    #[test]
    fn every_row_is_found_by_its_name_in_any_case() {
        for spec in TABLE {
            for name in [spec.name.to_owned(), spec.name.to_ascii_uppercase()] {
                let found = find(name.as_bytes()).map(|spec| spec.name);
                assert_eq!(found, Some(spec.name));
            }
            for row in spec.subcommands {
                let name = row.short_name().to_ascii_uppercase();
                let found = find_subcommand(spec, name.as_bytes()).map(|spec| spec.name);
                assert_eq!(found, Some(row.name));
            }
        }
        assert!(find(b"").is_none());
        assert!(find(b"gets").is_none());
        assert!(find(&[b'a'; 1000]).is_none());
    }

    #[test]
    fn names_are_unique_lower_case_and_short() {
        let mut names: Vec<&str> = all().map(|spec| spec.name).collect();
        for name in &names {
            assert_eq!(*name, name.to_ascii_lowercase());
            assert!(name.len() <= NAME_BYTES_MAX);
        }
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all().count());
    }

    #[test]
    fn every_row_is_documented() {
        for spec in all() {
            assert!(!spec.summary.is_empty(), "{}", spec.name);
            assert!(!spec.summary.ends_with('.'), "{}", spec.name);
            assert!(!spec.since.is_empty(), "{}", spec.name);
            assert!(!spec.complexity.is_empty(), "{}", spec.name);
        }
    }

    #[test]
    fn kind_and_flags_agree() {
        // See `Spec::unclassified`.
        for spec in all().filter(|spec| !spec.is_scripting() && !spec.name.starts_with("import|")) {
            let (write, read) = match spec.kind {
                Kind::Write(_) => (true, false),
                Kind::Read(_) => (false, true),
                Kind::Session(_) => (false, false),
            };
            assert_eq!(spec.has(Flags::WRITE), write, "{}", spec.name);
            assert_eq!(spec.has(Flags::READONLY), read, "{}", spec.name);
        }
    }

    #[test]
    fn keys_lie_within_the_arity() {
        for spec in all() {
            let Keys::Range { first, last, step } = spec.keys else {
                continue;
            };
            let least = spec.arity.unsigned_abs() as usize;
            assert!(first >= 1 && step >= 1 && first < least, "{}", spec.name);
            assert!(last < least as i32, "{}", spec.name);
        }
    }
}
