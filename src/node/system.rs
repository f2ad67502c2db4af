//! Reads the memory and processor time of this process and its machine, from Linux' /proc and
//! cgroups.
//!
//! Does not ask the allocator, which belongs to the program. Invariant: an unknown figure is
//! absent, never zero.

use std::path::Path;
use std::time::Duration;

use crate::consensus::Budget;

/// How many of them make a second in `/proc/<pid>/stat`, on every architecture that Rust's Linux has.
const TICKS: u32 = 100;

/// Memory of this process, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    /// What it has in the machine's memory now.
    pub(crate) resident: Option<u64>,
    /// The most that was.
    pub(crate) resident_peak: Option<u64>,
    /// What the machine has.
    pub(crate) machine: Option<u64>,
}

impl Memory {
    pub(crate) fn read() -> Self {
        let (own, machine) = (text("/proc/self/status"), text("/proc/meminfo"));
        Self {
            resident: size(&own, "VmRSS"),
            resident_peak: size(&own, "VmHWM"),
            machine: size(&machine, "MemTotal"),
        }
    }
}

/// How much memory this process may use, with a log of `log` bytes.
pub(super) fn budget(log: u64) -> Budget {
    // PM2 passes its settings in the environment, this one in bytes.
    let pm2 = std::env::var("max_memory_restart").ok().and_then(|bytes| bytes.parse().ok());
    let limits = text("/proc/self/limits");
    let own = ["Max data size", "Max address space"].map(|name| soft_limit(&limits, name));
    Budget {
        process: own.into_iter().chain([pm2.filter(|bytes| *bytes > 0)]).flatten().min(),
        group: group_limit(Path::new("/sys/fs/cgroup"), &text("/proc/self/cgroup")),
        machine: Memory::read().machine,
        log,
    }
}

/// Reads a line such as `Max data size   4096   unlimited   bytes`.
fn soft_limit(lines: &str, name: &str) -> Option<u64> {
    lines.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// Finds the least limit among the cgroups of a process and their parents, in version 2 or 1. `groups` is `/proc/<pid>/cgroup`.
fn group_limit(root: &Path, groups: &str) -> Option<(u64, u64)> {
    let read = |path: &Path, file| std::fs::read_to_string(path.join(file)).unwrap_or_default();
    let mut limits = Vec::new();
    for line in groups.lines() {
        let Some((controllers, own)) = line.split_once(':').and_then(|it| it.1.split_once(':'))
        else {
            continue;
        };
        let (root, files) = match controllers {
            "" => (root.to_owned(), ["memory.max", "memory.high"].as_slice()),
            "memory" => (root.join("memory"), ["memory.limit_in_bytes"].as_slice()),
            _ => continue,
        };
        let own = root.join(own.trim_start_matches('/'));
        // A container may see its own cgroup as the root.
        let own = if own.is_dir() { own } else { root.clone() };
        for folder in own.ancestors().take_while(|folder| folder.starts_with(&root)) {
            let listed = read(folder, "cgroup.procs").lines().count() as u64;
            let processes = if folder == own && listed > 0 { listed } else { u64::MAX };
            let sizes = files.iter().filter_map(|file| read(folder, file).trim().parse().ok());
            limits.extend(sizes.map(|bytes| (bytes, processes)));
        }
    }
    limits.into_iter().min()
}

/// Processor time of this process: in the kernel, and outside of it.
pub(crate) fn processor_time() -> Option<[Duration; 2]> {
    times(&text("/proc/self/stat"))
}

fn text(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Reads a line such as `VmRSS:     1234 kB`.
fn size(lines: &str, name: &str) -> Option<u64> {
    let value = lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1_024)
}

/// Reads the 15th and the 14th field; the second one is the program's name in parentheses, with whatever stands in it.
fn times(stat: &str) -> Option<[Duration; 2]> {
    let (_, behind_name) = stat.rsplit_once(')')?;
    let mut fields = behind_name.split_whitespace().skip(11);
    let mut time = || Some(Duration::from_secs(fields.next()?.parse().ok()?) / TICKS);
    let (user, system) = (time()?, time()?);
    Some([system, user])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_the_process_and_of_its_cgroups_are_read() {
        let lines = "Max data size    4096    unlimited    bytes\nMax address space    unlimited    1    bytes\n";
        assert_eq!(soft_limit(lines, "Max data size"), Some(4096));
        assert_eq!(soft_limit(lines, "Max address space"), None);

        let root = tempfile::tempdir().unwrap();
        for (file, content) in [
            ("pod/memory.max", "900\n"),
            ("pod/small/memory.max", "500\n"),
            ("pod/small/cgroup.procs", "1\n7\n"),
            ("pod/free/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "300\n"),
            ("memory/cgroup.procs", "1\n"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, content).unwrap();
        }
        let of = |groups| group_limit(root.path(), groups);
        assert_eq!(of("0::/pod/small\n"), Some((500, 2)));
        assert_eq!(of("0::/pod/free\n"), Some((900, u64::MAX)));
        assert_eq!(of("4:cpu:/\n3:memory:/docker/unseen\n"), Some((300, 1)));
        assert_eq!((of("0::/\n"), of("nonsense")), (None, None));
    }

    #[test]
    fn sizes_and_times_are_read_and_what_is_not_there_is_absent() {
        let lines = "Name:\tVmRSS\nVmRSSx:\t1 kB\nVmRSS:\t    2048 kB\nVmHWM:\t3\n";
        assert_eq!(size(lines, "VmRSS"), Some(2_097_152));
        assert_eq!((size(lines, "VmHWM"), size(lines, "MemTotal")), (None, None));
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 1 0 0 0 250 50 0 0 20";
        let (system, user) = (Duration::from_millis(500), Duration::from_millis(2_500));
        assert_eq!(times(stat), Some([system, user]));
        assert_eq!((times(""), times("7 (a) S 1")), (None, None));
    }
}
