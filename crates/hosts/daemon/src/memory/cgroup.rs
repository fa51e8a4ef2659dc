//! Finds the memory limits of this process's control group and of its ancestors, in cgroup v1 and v2.

use host::mountinfo::{self, Mount};
use std::path::{Path, PathBuf};

pub struct Limit {
    pub bytes: u64,
    pub is_v1: bool,
    /// It applies to one of pstorage's systemd units, and so says nothing about the host.
    pub is_of_one_service: bool,
}

const V1_FILE: &str = "memory.limit_in_bytes";
const V2_FILE: &str = "memory.max";

pub fn limits() -> Vec<Limit> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let read = |file: PathBuf| {
        // Without a limit, v2 has `max`, and v1 a number that exceeds every host's memory.
        let bytes = std::fs::read_to_string(&file).ok()?.trim().parse().ok()?;
        Some(Limit { bytes, is_v1: file.ends_with(V1_FILE), is_of_one_service: is_service(file.parent()?) })
    };
    limit_files(&groups, &mountinfo::table().unwrap_or_default()).into_iter().filter_map(read).collect()
}

fn is_service(group: &Path) -> bool {
    let name = group.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("pstorage-") && name.ends_with(".service")
}

/// `groups` is the content of `/proc/self/cgroup`.
fn limit_files(groups: &str, mounts: &[Mount]) -> Vec<PathBuf> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let files = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let is_v1 = has_memory(controllers);
        let is_hierarchy = |mount: &&Mount| match is_v1 {
            true => mount.kind == "cgroup" && has_memory(&mount.options),
            false => mount.kind == "cgroup2" && controllers.is_empty(),
        };
        // A container may have only its own part of the hierarchy mounted.
        let locate = |mount: &Mount| Some((mount.point.clone(), Path::new(group).strip_prefix(&mount.root).ok()?));
        let (top, below) = mounts.iter().rev().filter(is_hierarchy).find_map(locate)?;
        Some(Vec::from_iter(below.ancestors().map(|dir| top.join(dir).join(if is_v1 { V1_FILE } else { V2_FILE }))))
    };
    groups.lines().filter_map(files).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(groups: &str, mounts: &[&str]) -> Vec<String> {
        let mounts = Vec::from_iter(mounts.iter().map(|line| Mount::parse(line.as_bytes()).unwrap()));
        limit_files(groups, &mounts).iter().map(|path| path.display().to_string()).collect()
    }

    #[test]
    fn the_group_and_its_ancestors_are_found_in_both_versions() {
        let v2 = "30 1 0:1 / /c rw - cgroup2 cgroup2 rw";
        assert_eq!(files("0::/a/b:c\n", &[v2]), ["/c/a/b:c/memory.max", "/c/a/memory.max", "/c/memory.max"]);
        assert_eq!(files("0::/\n", &[v2]), ["/c/memory.max"]);
        let v1 = ["31 1 0:2 / /c/cpu rw - cgroup cgroup rw,cpu", "32 1 0:3 / /c/memory rw - cgroup cgroup rw,memory"];
        assert_eq!(
            files("5:cpu:/x\n4:memory:/a\n0::/\n", &v1),
            ["/c/memory/a/memory.limit_in_bytes", "/c/memory/memory.limit_in_bytes"]
        );
        assert!(files("0::/a\n", &[]).is_empty());
    }

    #[test]
    fn a_container_sees_only_its_own_group() {
        let mount = "32 1 0:3 /kubepods/pod1/c /c/memory ro - cgroup cgroup rw,memory";
        assert_eq!(files("4:memory:/kubepods/pod1/c\n", &[mount]), ["/c/memory/memory.limit_in_bytes"]);
    }

    #[test]
    fn the_limit_of_one_unit_is_not_that_of_the_host() {
        assert!(is_service("/c/system.slice/pstorage-csd@disk1.service".as_ref()));
        assert!(!is_service("/c/system.slice".as_ref()) && !is_service("/c/pstorage.slice".as_ref()));
    }
}
