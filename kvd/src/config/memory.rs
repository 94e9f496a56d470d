//! Divides `--maxmemory` between the engine, the table and the rest of the process.

use kvd_core::storage::Budget;
use kvd_plugin_api::host::OptionInfo;
use kvd_plugin_api::{OptionKind, OptionSpec, Options};

use super::{NodeConfig, Released};
use crate::admission::limits::READ_POOL_PART;
use crate::env::MemoryLimits;

/// The default budget is the lower of these parts of the machine and of the cgroup's limit. The
/// system's page cache, which backs the engine, has the rest.
const MACHINE_PART: u64 = 4;
const CGROUP_PART: u64 = 2;

/// The default where neither can be read.
const UNKNOWN_DEFAULT: u64 = 1 << 30;

/// The program, the log's cache and connections get this. With the pool of reads, they get at most
/// half of the budget.
const PROCESS_BYTES: usize = 48 << 20;

/// The allocator loses about this part of the table's share in partly used pages.
const ALLOCATOR_PART: usize = 5;

/// The table gets at least this, whatever the budget.
const TABLE_BYTES_MIN: usize = 16 << 10;

/// Size options whose names begin like this are an engine's memory. Each has the largest part of
/// the budget that its default may be, and how many times its value the engine uses.
const ENGINE_OPTIONS: [(&str, usize, usize); 2] = [("cache", 8, 1), ("memtable", 32, 3)];

/// No engine option is lowered below this.
const ENGINE_OPTION_MIN: usize = 1 << 20;

/// The parts of a node's memory that are fixed at its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    /// The budget while `maxmemory` is 0.
    default: usize,
    /// The size of the read cache, if a setting fixes it.
    read_cache: Option<usize>,
    engine: usize,
}

impl MemoryPlan {
    fn new(limits: MemoryLimits, read_cache: Option<usize>) -> Self {
        let machine = limits.machine.map(|bytes| bytes / MACHINE_PART);
        let cgroup = limits.cgroup.map(|bytes| bytes / CGROUP_PART);
        let default = machine.into_iter().chain(cgroup).min();
        MemoryPlan {
            default: usize::try_from(default.unwrap_or(UNKNOWN_DEFAULT)).unwrap_or(usize::MAX),
            read_cache,
            engine: 0,
        }
    }

    /// A plan for a node that has only a cache size.
    pub(crate) fn for_cache(bytes: usize) -> Self {
        Self::new(MemoryLimits::default(), Some(bytes))
    }

    pub(crate) fn total(&self, maxmemory: Option<usize>) -> usize {
        maxmemory.unwrap_or(self.default)
    }

    /// The store's share, after `reserved` for other uses. Explicit cache sizes hold even if they
    /// exceed the budget.
    pub(crate) fn store(&self, maxmemory: Option<usize>, reserved: usize) -> Budget {
        let total = self.total(maxmemory);
        let process = (PROCESS_BYTES + total / READ_POOL_PART).min(total / 2);
        let rest = total.saturating_sub(self.engine.saturating_add(process + reserved));
        let rest = (rest - rest / ALLOCATOR_PART)
            .max(total / 8)
            .max(TABLE_BYTES_MIN);
        let fixed = self.read_cache.unwrap_or(0);
        let unflushed = rest.saturating_sub(fixed).clamp(rest / 4, rest / 3 * 2);
        Budget {
            total: rest.max(fixed.saturating_add(unflushed)),
            cache: self.read_cache.unwrap_or(usize::MAX),
            unflushed,
        }
    }
}

/// The memory budget of a node on this machine that has no `maxmemory`, in bytes.
pub fn default_memory_budget() -> usize {
    MemoryPlan::new(MemoryLimits::current(), None).default
}

impl NodeConfig {
    /// Plans the memory of a node whose engine has these options, and lowers the defaults that are
    /// too large for the budget. Returns a warning if explicit sizes exceed it.
    #[doc(hidden)]
    pub fn plan_memory(&mut self, options: &[OptionInfo]) -> Option<String> {
        let is_fixed = self.is_set("read-cache-bytes") || self.values.sizes_only_engine_cache();
        let read_cache = is_fixed.then_some(self.values.read_cache_bytes);
        let mut plan = MemoryPlan::new(MemoryLimits::current(), read_cache);
        let total = plan.total(self.values.maxmemory);
        let given = &mut self.values.backend_options;
        for option in options.iter().filter(|one| one.kind == OptionKind::Size) {
            let is_it = |(prefix, ..): &(&str, _, _)| option.name.starts_with(prefix);
            let Some((_, part, times)) = ENGINE_OPTIONS.into_iter().find(is_it) else {
                continue;
            };
            let is_named = |name: &str| name.replace('-', "_").eq_ignore_ascii_case(&option.name);
            let explicit = given.iter().rfind(|(name, _)| is_named(name.trim()));
            let mut bytes = size(explicit.map_or(&option.default, |(_, value)| value));
            let bytes_max = ENGINE_OPTION_MIN.max(total / part);
            if explicit.is_none() && bytes > bytes_max {
                bytes = bytes_max;
                given.push((option.name.clone(), bytes.to_string()));
            }
            plan.engine = plan.engine.saturating_add(bytes.saturating_mul(times));
        }
        let store = plan.store(self.values.maxmemory, 0);
        self.values.read_cache_bytes = store.cache.min(store.total);
        self.values.memory = Some(plan);
        self.released = Released::default();
        let caches = plan.engine.saturating_add(read_cache.unwrap_or(0));
        (caches > total).then(|| {
            format!(
                "the caches take {caches} bytes, more than the memory budget of {total}; raise \
                 --maxmemory or lower their sizes"
            )
        })
    }
}

/// A size as an engine reads it. An invalid one is 0, since the engine will refuse it.
fn size(text: &str) -> usize {
    const SIZE: OptionSpec = OptionSpec {
        name: "size",
        kind: OptionKind::Size,
        default: "0",
        help: "",
    };
    let bytes = Options::parse(&[SIZE], [(SIZE.name, text)]).map_or(0, |one| one.size(SIZE.name));
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Sources;

    const MIB: usize = 1 << 20;

    /// The store's budget in MiB, and the engine's options, for an engine with a 32 MiB cache.
    fn plan(settings: &[(&str, &str)]) -> ([usize; 3], Vec<(String, String)>) {
        let mut sources = Sources::default();
        for (name, value) in settings {
            sources.set(name, value).unwrap();
        }
        let mut config = NodeConfig::load(sources).unwrap();
        config.plan_memory(&[OptionInfo {
            name: "cache_size".to_owned(),
            kind: OptionKind::Size,
            default: "32MiB".to_owned(),
            help: String::new(),
        }]);
        let store = config
            .values
            .memory
            .unwrap()
            .store(config.values.maxmemory, 0);
        let sizes = [store.total, store.cache.min(store.total), store.unflushed];
        (
            sizes.map(|bytes| bytes / MIB),
            config.values.backend_options,
        )
    }

    #[test]
    fn the_default_follows_the_cgroup_or_the_machine() {
        let default = |machine, cgroup| {
            MemoryPlan::new(MemoryLimits { machine, cgroup }, None).total(None) / MIB
        };
        assert_eq!(default(Some(8 << 30), None), 2048);
        assert_eq!(default(Some(8 << 30), Some(512 << 20)), 256);
        assert_eq!(default(None, None), 1024);
    }

    #[test]
    fn a_small_budget_lowers_the_engines_default() {
        assert_eq!(plan(&[("maxmemory", "1gb")]), ([704, 704, 469], vec![]));
        let lowered = vec![("cache_size".to_owned(), (16 * MIB).to_string())];
        assert_eq!(plan(&[("maxmemory", "128mb")]), ([44, 44, 29], lowered));
    }

    #[test]
    fn explicit_cache_sizes_hold() {
        let (sizes, options) =
            plan(&[("maxmemory", "256mb"), ("backend-opt", "cache-size=128MiB")]);
        assert_eq!((sizes, options.len()), ([51, 51, 34], 1));
        let (sizes, _) = plan(&[("maxmemory", "128mb"), ("read-cache-bytes", "200mb")]);
        assert_eq!(sizes, [211, 200, 11]);
        let (sizes, _) = plan(&[("maxmemory", "1gb"), ("read-cache-bytes", "0")]);
        assert_eq!(sizes, [704, 0, 469]);
    }
}
