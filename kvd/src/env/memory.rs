//! The memory that the process may use.

use std::path::Path;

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
        let text = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
        let machine = meminfo_bytes(&text(&root.join("proc/meminfo")), "MemTotal:");
        let mut limits = Vec::new();
        for line in text(&root.join("proc/self/cgroup")).lines() {
            let (mount, files, group): (_, &[_], _) =
                match line.splitn(3, ':').collect::<Vec<_>>()[..] {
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
                limits.extend(files.iter().filter_map(limit));
            }
        }
        let cgroup = limits.into_iter().min();
        MemoryLimits {
            machine,
            // Version 1 writes a huge number for no limit.
            cgroup: cgroup.filter(|limit| machine.is_none_or(|machine| *limit < machine)),
        }
    }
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
