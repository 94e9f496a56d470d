//! Rows for the CPU time of single commands.

use super::{Method, Row};
use crate::methods::costs::Costs;
use crate::systems::Spec;

/// A usual number of elements or keys, and ten times that.
const USUAL: &[u64] = &[1000, 10_000];

#[rustfmt::skip]
pub(super) const COSTS: &[Row] = &[
    row("cost-coverage", "data commands with a form", Costs::Coverage),
    forms("cost-strings", "CPU, strings of n bytes", include_str!("../../forms/strings.txt"), &[100, 1000]).at_most(10.0),
    forms("cost-bitmaps", "CPU, bitmaps of n bytes", include_str!("../../forms/bitmaps.txt"), &[10_000, 100_000]).at_most(10.0),
    forms("cost-hll", "CPU, HyperLogLogs of n elements", include_str!("../../forms/hll.txt"), USUAL).at_most(10.0),
    forms("cost-keys", "CPU, among n keys", include_str!("../../forms/keys.txt"), USUAL).at_most(10.0),
    forms("cost-lists", "CPU, lists of n", include_str!("../../forms/lists.txt"), USUAL).at_most(10.0),
    forms("cost-hashes", "CPU, hashes of n", include_str!("../../forms/hashes.txt"), USUAL).at_most(10.0),
    forms("cost-sets", "CPU, sets of n", include_str!("../../forms/sets.txt"), USUAL).at_most(10.0),
    forms("cost-zsets", "CPU, sorted sets of n", include_str!("../../forms/zsets.txt"), USUAL).at_most(10.0),
    forms("cost-geo", "CPU, n places", include_str!("../../forms/geo.txt"), USUAL).at_most(10.0),
    forms("cost-streams", "CPU, streams of n", include_str!("../../forms/streams.txt"), USUAL).at_most(10.0),
    forms("cost-server", "CPU, scripts, transactions and channels", include_str!("../../forms/server.txt"), USUAL).at_most(10.0),
];

#[rustfmt::skip]
pub(super) const CLIFFS: &[Row] = &[
    forms("cliff-large", "CPU, keys with values of 1 MB", include_str!("../../forms/cliff-large.txt"), &[100, 1_000_000]),
    forms("cliff-ttl", "CPU, EXPIRE with its checkpoint", include_str!("../../forms/cliff-ttl.txt"), &[100, 1_000_000]),
    forms("cliff-keys", "CPU, KEYS among values of 40 kB", include_str!("../../forms/cliff-keys.txt"), &[100, 40_000]),
    forms("cliff-script", "CPU, KEYS in a script", include_str!("../../forms/cliff-script.txt"), &[5000, 50_000]),
    forms("cliff-counts", "CPU, counts, intersections, INFO and COMMAND", include_str!("../../forms/cliff-counts.txt"), &[10_000]),
    row("cliff-expiry", "CPU, keys with one PXAT", Costs::Expiry),
];

#[rustfmt::skip]
pub(super) const VALUES: &[Row] = &[
    forms("value-4k", "CPU, GET and SET of 4 KiB", include_str!("../../forms/values.txt"), &[4 << 10]),
    forms("value-8k", "CPU, GET and SET of 8 KiB", include_str!("../../forms/values.txt"), &[8 << 10]),
    forms("value-16k", "CPU, GET and SET of 16 KiB", include_str!("../../forms/values.txt"), &[16 << 10]),
    forms("value-64k", "CPU, GET and SET of 64 KiB", include_str!("../../forms/values.txt"), &[64 << 10]),
    forms("value-256k", "CPU, GET and SET of 256 KiB", include_str!("../../forms/values.txt"), &[256 << 10]),
    forms("value-1m", "CPU, GET and SET of 1 MiB", include_str!("../../forms/values.txt"), &[1 << 20]),
];

const fn forms(
    id: &'static str,
    what: &'static str,
    text: &'static str,
    sizes: &'static [u64],
) -> Row {
    row(id, what, Costs::Forms(text, sizes))
}

const fn row(id: &'static str, what: &'static str, costs: Costs) -> Row {
    Row::new(id, what, "peer", Method::Costs(costs, Spec::PEER.empty()))
}
