//! Reads the memory limit of this process from its cgroup, version 1 or 2.
//!
//! The limit is the lowest one of the cgroup and its ancestors. In version 2, `memory.high` counts too, because the
//! kernel throttles a process above it. A file that is missing or cannot be parsed means no limit.
//!
//! **Source**: cgroups(7), proc_pid_mountinfo(5), and the kernel's `admin-guide/cgroup-v2` and `cgroup-v1/memory`.

use std::path::{Component, Path, PathBuf};

/// Version 1 reports "no limit" as a number close to `i64::MAX`.
const UNLIMITED_FROM_BYTES: u64 = 1 << 60;

/// Returns the limit in bytes, if there is one.
pub(crate) fn limit_bytes() -> Option<u64> {
    // Mount points need not be UTF-8.
    find(&|path| Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned()))
}

fn find(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let (groups, mounts) = (read("/proc/self/cgroup".as_ref())?, read("/proc/self/mountinfo".as_ref())?);
    let mut limits = Vec::new();
    for mount in mounts.lines().filter_map(Mount::parse) {
        let Some(own) = groups.lines().find_map(|line| mount.directory_of(line)) else { continue };
        if mount.is_version_1 {
            // This value includes the ancestors that a container cannot see.
            let statistics = read(&own.join("memory.stat")).unwrap_or_default();
            let value = statistics.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            limits.extend(value.map(str::to_owned));
        }
        let files: &[&str] =
            if mount.is_version_1 { &["memory.limit_in_bytes"] } else { &["memory.max", "memory.high"] };
        for directory in own.ancestors().take_while(|directory| directory.starts_with(&mount.point)) {
            limits.extend(files.iter().filter_map(|file| read(&directory.join(file))));
        }
    }
    limits
        .iter()
        .filter_map(|text| text.trim().parse().ok())
        .filter(|bytes| *bytes < UNLIMITED_FROM_BYTES)
        .min()
}

/// A mounted cgroup hierarchy that may have the memory controller.
struct Mount {
    is_version_1: bool,
    /// The cgroup that appears at `point`.
    root: PathBuf,
    point: PathBuf,
}

impl Mount {
    /// Parses a line of `mountinfo`.
    fn parse(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut file_system = file_system.split(' ');
        let is_version_1 = match (file_system.next()?, file_system.nth(1)?) {
            ("cgroup", options) if has_memory(options) => true,
            ("cgroup2", _) => false,
            _ => return None,
        };
        let mut paths =
            mount.split(' ').skip(3).map(|path| path.replace("\\040", " ").replace("\\134", "\\").into());
        Some(Self { is_version_1, root: paths.next()?, point: paths.next()? })
    }

    /// Returns the directory of the cgroup in a line of `/proc/self/cgroup`, if this mount contains it.
    fn directory_of(&self, line: &str) -> Option<PathBuf> {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let is_same_hierarchy =
            if self.is_version_1 { has_memory(controllers) } else { controllers.is_empty() };
        let relative = Path::new(group).strip_prefix(&self.root).ok()?;
        let is_inside = !relative.components().any(|part| part == Component::ParentDir);
        (is_same_hierarchy && is_inside).then(|| self.point.join(relative))
    }
}

fn has_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_2: &str =
        "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 22 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let all = [&[("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)], files].concat();
        find(&|path| all.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn version_2_has_the_lowest_limit_of_all_ancestors() {
        let check = |files: &[(&str, &str)]| limit("0::/a/b\n", VERSION_2, files);
        assert_eq!(
            check(&[("/cg/a/b/memory.max", "max\n"), ("/cg/c/memory.max", "5\n"), ("/memory.max", "5")]),
            None
        );
        assert_eq!(check(&[("/cg/a/b/memory.max", "900\n"), ("/cg/a/memory.max", "700\n")]), Some(700));
        assert_eq!(check(&[("/cg/a/b/memory.max", "900\n"), ("/cg/a/b/memory.high", "800\n")]), Some(800));
    }

    #[test]
    fn a_container_sees_its_cgroup_as_the_root() {
        let files = [("/cg/memory.max", "900\n")];
        assert_eq!(limit("0::/\n", VERSION_2, &files), Some(900));
        assert_eq!(
            limit("0::/../other\n", VERSION_2, &files),
            None,
            "the process is outside the visible cgroups"
        );
    }

    #[test]
    fn version_1_is_found_among_other_hierarchies() {
        let groups = "5:cpu,cpuacct:/other\n4:memory:/pods/a\\x2db\n0::/\n";
        let mounts = "31 25 0:27 / /cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                      32 25 0:28 /pods/a\\134x2db /my\\040memory ro master:9 - cgroup cgroup rw,memory\n\
                      33 25 0:29 / /unified rw - cgroup2 cgroup2 rw\n";
        let (own, statistics) = ("/my memory/memory.limit_in_bytes", "/my memory/memory.stat");
        let unlimited = (own, "9223372036854771712\n");
        assert_eq!(limit(groups, mounts, &[unlimited]), None);
        assert_eq!(limit(groups, mounts, &[(own, "900\n")]), Some(900));
        assert_eq!(
            limit(groups, mounts, &[unlimited, (statistics, "rss 1\nhierarchical_memory_limit 700\n")]),
            Some(700)
        );
    }

    #[test]
    fn missing_or_malformed_files_mean_no_limit() {
        assert_eq!(find(&|_| None), None);
        assert_eq!(limit("nonsense", " - cgroup2\n1 - cgroup2 a b", &[]), None);
        assert_eq!(limit("0::/\n", VERSION_2, &[("/cg/memory.max", "")]), None);
    }
}
