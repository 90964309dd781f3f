//! The memory of this host or container.

use std::path::Path;

/// In bytes: the physical memory, or the lowest limit of this process's control groups.
#[must_use]
pub fn memory() -> Option<u64> {
    total(|file| std::fs::read_to_string(file).ok())
}

fn total(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let info = read(Path::new("/proc/meminfo"))?;
    let line = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let mut least = line.split_whitespace().next()?.parse::<u64>().ok()?.saturating_mul(1024);
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (root, file, group) = match line.splitn(3, ':').collect::<Vec<_>>().as_slice() {
            [_, "", group] => ("/sys/fs/cgroup", "memory.max", *group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", *group),
            _ => continue,
        };
        let limit = |group: &Path| read(&Path::new(root).join(group).join(file))?.trim().parse::<u64>().ok();
        least = Path::new(group.trim_start_matches('/')).ancestors().filter_map(limit).fold(least, u64::min);
    }
    Some(least)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_limit_of_a_container_counts() {
        for (groups, expected) in [("", 8192), ("0::/a/b", 2048), ("0::/", 8192), ("5:cpu:/\n4:memory:/x", 1024)] {
            let total = super::total(|file| {
                Some(String::from(match file.to_str()? {
                    "/proc/meminfo" => "MemTotal:   8 kB\n",
                    "/proc/self/cgroup" => groups,
                    "/sys/fs/cgroup/a/b/memory.max" => "max\n",
                    "/sys/fs/cgroup/a/memory.max" => "2048\n",
                    "/sys/fs/cgroup/memory/memory.limit_in_bytes" => "1024\n",
                    _ => return None,
                }))
            });
            assert_eq!(total, Some(expected), "{groups}");
        }
    }
}
