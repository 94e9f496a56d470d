//! The memory that the process may use.

use std::path::{Path, PathBuf};

/// Limits in bytes; `None` where there is none, or it cannot be read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MemoryLimits {
    pub(crate) machine: Option<u64>,
    /// The lowest limit of the process's cgroup and its ancestors.
    pub(crate) cgroup: Option<u64>,
}

impl MemoryLimits {
    pub(crate) fn current() -> Self {
        Self::read(Path::new("/"))
    }

    fn read(root: &Path) -> Self {
        let machine = meminfo_bytes(&text(&root.join("proc/meminfo")), "MemTotal:");
        let cgroup = limited_groups(root)
            .into_iter()
            .map(|(_, limit)| limit)
            .min();
        MemoryLimits {
            machine,
            // Version 1 writes a huge number for no limit.
            cgroup: cgroup.filter(|limit| machine.is_none_or(|machine| *limit < machine)),
        }
    }
}

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The folders of the process's cgroup and its ancestors that have a limit, with that limit.
fn limited_groups(root: &Path) -> Vec<(PathBuf, u64)> {
    let mut groups = Vec::new();
    for line in text(&root.join("proc/self/cgroup")).lines() {
        let (mount, files, group): (_, &[_], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..]
        {
            [_, "", group] => ("sys/fs/cgroup", &["memory.max", "memory.high"], group),
            [_, names, group] if names.split(',').any(|name| name == "memory") => {
                ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"], group)
            }
            _ => continue,
        };
        // A container may mount its own group as the root, under whatever name.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let folder = root.join(mount).join(group);
            let limit = |file: &&str| text(&folder.join(file)).trim().parse::<u64>().ok();
            groups.extend(
                files
                    .iter()
                    .filter_map(limit)
                    .min()
                    .map(|limit| (folder.clone(), limit)),
            );
        }
    }
    groups
}

/// The bytes that the process can still take, in memory or in files on a tmpfs. `own_file_bytes` is
/// asked only if a cgroup does not report its use. `None` if nothing is known.
pub(super) fn free_memory(own_file_bytes: impl Fn() -> u64) -> Option<u64> {
    free_under(Path::new("/"), own_file_bytes)
}

fn free_under(root: &Path, own_file_bytes: impl Fn() -> u64) -> Option<u64> {
    let available = meminfo_bytes(&text(&root.join("proc/meminfo")), "MemAvailable:");
    let own_bytes = || {
        let resident = meminfo_bytes(&text(&root.join("proc/self/status")), "RssAnon:");
        resident.unwrap_or(0) + own_file_bytes()
    };
    let in_groups = limited_groups(root).into_iter().map(|(folder, limit)| {
        let used = unreclaimable_bytes(&text(&folder.join("memory.stat")));
        limit.saturating_sub(used.unwrap_or_else(own_bytes))
    });
    in_groups.chain(available).min()
}

/// What a cgroup uses beside the page cache, by its `memory.stat` of either version.
fn unreclaimable_bytes(stat: &str) -> Option<u64> {
    let field = |name: &str| {
        let mut lines = stat.lines().filter_map(|line| line.split_once(' '));
        lines
            .find(|(label, _)| *label == name)?
            .1
            .parse::<u64>()
            .ok()
    };
    let anonymous = field("anon").or_else(|| field("total_rss"))?;
    let in_files = field("total_shmem").or_else(|| field("shmem"))?;
    Some(anonymous + in_files)
}

/// The bytes that the machine can give without swapping, but at most the cgroup's limit. `None` if
/// neither is known.
pub(crate) fn available_memory() -> Option<u64> {
    available_under(Path::new("/"))
}

fn available_under(root: &Path) -> Option<u64> {
    let meminfo = std::fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let available = meminfo_bytes(&meminfo, "MemAvailable:");
    let limit = MemoryLimits::read(root).cgroup;
    available.into_iter().chain(limit).min()
}

fn meminfo_bytes(meminfo: &str, label: &str) -> Option<u64> {
    meminfo.lines().find_map(|line| {
        let kib = line.strip_prefix(label)?.split_whitespace().next()?;
        kib.parse::<u64>().ok()?.checked_mul(1024)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cgroup_limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write(
            "proc/meminfo",
            "MemTotal:        8388608 kB\nMemFree: 1 kB\nMemAvailable: 2 kB\n",
        );
        write("proc/self/cgroup", groups);
        for (path, text) in files {
            write(&format!("sys/fs/cgroup/{path}"), text);
        }
        let limits = MemoryLimits::read(root.path());
        assert_eq!(limits.machine, Some(8 << 30));
        let available = limits.cgroup.map_or(2048, |limit| limit.min(2048));
        assert_eq!(available_under(root.path()), Some(available));
        limits.cgroup
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_its_ancestors_counts() {
        let files = [
            ("a/b/memory.max", "max\n"),
            ("a/b/memory.high", "3000\n"),
            ("a/memory.max", "2000\n"),
            ("other/memory.max", "1000\n"),
        ];
        assert_eq!(cgroup_limit("0::/a/b\n", &files), Some(2000));
        assert_eq!(cgroup_limit("0::/a/b\n", &files[..2]), Some(3000));
        assert_eq!(cgroup_limit("0::/a/b\n", &files[..1]), None);
        assert_eq!(
            cgroup_limit("0::/\n", &[("memory.max", "500\n")]),
            Some(500)
        );
    }

    #[test]
    fn files_in_memory_count_towards_a_cgroups_limit() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let free = || free_under(root.path(), || 1000);
        write("proc/meminfo", "MemAvailable: 100 kB\n");
        assert_eq!(free(), Some(102_400));
        write("proc/self/cgroup", "0::/\n");
        write("proc/self/status", "RssAnon: 2 kB\n");
        write("sys/fs/cgroup/memory.max", "10000\n");
        assert_eq!(free(), Some(6952));
        write(
            "sys/fs/cgroup/memory.stat",
            "anon 3000\nfile 6000\nshmem 2000\n",
        );
        assert_eq!(free(), Some(5000));
    }

    #[test]
    fn version_1_is_read_at_the_root_of_a_container() {
        let (groups, file) = (
            "5:cpu:/x\n4:memory:/docker/x\n",
            "memory/memory.limit_in_bytes",
        );
        assert_eq!(cgroup_limit(groups, &[(file, "700\n")]), Some(700));
        assert_eq!(
            cgroup_limit(groups, &[(file, "9223372036854771712\n")]),
            None
        );
    }
}
