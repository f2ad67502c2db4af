//! Reads memory and CPU usage from Linux's `/proc` and cgroups.
//!
//! The allocator belongs to the program and is not queried. Unknown values are `None`, never zero.

use std::path::Path;
use std::time::Duration;

use quorate_base::variables;
use quorate_cluster::Budget;

/// `USER_HZ`, which is the same on every Linux architecture that Rust supports.
const TICKS_PER_SECOND: u32 = 100;

/// Memory of this process, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    pub(crate) resident: Option<u64>,
    pub(crate) resident_peak: Option<u64>,
    pub(crate) machine: Option<u64>,
}

impl Memory {
    pub(crate) fn read() -> Self {
        let status = read_or_empty("/proc/self/status");
        let machine = read_or_empty("/proc/meminfo");
        Self {
            resident: parse_size(&status, "VmRSS"),
            resident_peak: parse_size(&status, "VmHWM"),
            machine: parse_size(&machine, "MemTotal"),
        }
    }
}

/// Returns this process's memory budget, given a log of `log` bytes.
pub(in crate::node) fn budget(log: u64) -> Budget {
    // PM2 passes its settings in the environment, this one in bytes.
    let pm2 = variables::text("max_memory_restart").and_then(|bytes| bytes.parse().ok());
    let limits = read_or_empty("/proc/self/limits");
    let rlimits = usable_limits(&limits, &read_or_empty("/proc/self/status"));
    let process = rlimits.into_iter().chain([pm2.filter(|bytes| *bytes > 0)]).flatten().min();
    Budget {
        process,
        is_of_pm2: process == pm2,
        group: cgroup_limit(Path::new("/sys/fs/cgroup"), &read_or_empty("/proc/self/cgroup")),
        machine: Memory::read().machine,
        log,
    }
}

/// Returns `ulimit -d` and `ulimit -v`, less the memory that the process has mapped but not touched.
/// That counts against them, as do the 512 MiB that Node.js reserves for compiled code.
fn usable_limits(limits: &str, status: &str) -> [Option<u64>; 2] {
    // Small differences between two starts must not change the cluster's limit.
    const STEP: u64 = 128 << 20;
    let size = |name| parse_size(status, name).unwrap_or(0);
    let kinds = [("Max data size", "VmData", "RssAnon"), ("Max address space", "VmSize", "VmRSS")];
    kinds.map(|(limit, mapped, touched)| {
        let unused = size(mapped).saturating_sub(size(touched)) / STEP * STEP;
        Some(soft_limit(limits, limit)?.saturating_sub(unused))
    })
}

/// Reads a line such as `Max data size   4096   unlimited   bytes`.
fn soft_limit(lines: &str, name: &str) -> Option<u64> {
    lines.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// Returns the lowest memory limit of a process's cgroups (v1 or v2) and their ancestors, with the
/// number of processes that share it. `groups` is the content of `/proc/<pid>/cgroup`.
fn cgroup_limit(root: &Path, groups: &str) -> Option<(u64, u64)> {
    let read = |path: &Path, file| std::fs::read_to_string(path.join(file)).unwrap_or_default();
    let mut limits = Vec::new();
    for line in groups.lines() {
        let Some((controllers, cgroup)) = line.split_once(':').and_then(|it| it.1.split_once(':'))
        else {
            continue;
        };
        let (root, files) = match controllers {
            "" => (root.to_owned(), ["memory.max", "memory.high"].as_slice()),
            "memory" => (root.join("memory"), ["memory.limit_in_bytes"].as_slice()),
            _ => continue,
        };
        let cgroup = root.join(cgroup.trim_start_matches('/'));
        // A container may see its own cgroup as the root.
        let cgroup = if cgroup.is_dir() { cgroup } else { root.clone() };
        for folder in cgroup.ancestors().take_while(|folder| folder.starts_with(&root)) {
            let listed = read(folder, "cgroup.procs").lines().count() as u64;
            let processes = if folder == cgroup && listed > 0 { listed } else { u64::MAX };
            let sizes = files.iter().filter_map(|file| read(folder, file).trim().parse().ok());
            limits.extend(sizes.map(|bytes| (bytes, processes)));
        }
    }
    limits.into_iter().min()
}

/// Returns this process's system and user CPU time.
pub(crate) fn processor_time() -> Option<[Duration; 2]> {
    parse_cpu_times(&read_or_empty("/proc/self/stat"))
}

fn read_or_empty(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Reads a line such as `VmRSS:     1234 kB`.
fn parse_size(lines: &str, name: &str) -> Option<u64> {
    let value = lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1_024)
}

/// Parses `stime` and `utime` (fields 15 and 14). The name in field 2 may contain spaces and `)`.
fn parse_cpu_times(stat: &str) -> Option<[Duration; 2]> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(11);
    let mut time = || Some(Duration::from_secs(fields.next()?.parse().ok()?) / TICKS_PER_SECOND);
    let user = time()?;
    let system = time()?;
    Some([system, user])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_reservation_counts_as_unused() {
        let limits = "Max data size 2147483648 1 bytes\nMax address space 2147483648 1 bytes\n";
        let mebibytes = |status| usable_limits(limits, status).map(|it| it.unwrap() >> 20);
        assert_eq!(mebibytes("RssAnon: 12000 kB\nVmData: 575576 kB\n"), [1536, 2048]);
        assert_eq!(mebibytes("VmRSS: 50000 kB\nVmSize: 1400000 kB\n"), [2048, 768]);
        assert_eq!(mebibytes("RssAnon: 3000 kB\nVmData: 40000 kB\n"), [2048, 2048]);
        assert_eq!(usable_limits("", "VmSize: 1400000 kB\n"), [None, None]);
    }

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
        let limit_of = |groups| cgroup_limit(root.path(), groups);
        assert_eq!(limit_of("0::/pod/small\n"), Some((500, 2)));
        assert_eq!(limit_of("0::/pod/free\n"), Some((900, u64::MAX)));
        assert_eq!(limit_of("4:cpu:/\n3:memory:/docker/unseen\n"), Some((300, 1)));
        assert_eq!((limit_of("0::/\n"), limit_of("nonsense")), (None, None));
    }

    #[test]
    fn sizes_and_times_are_parsed_and_missing_values_are_none() {
        let lines = "Name:\tVmRSS\nVmRSSx:\t1 kB\nVmRSS:\t    2048 kB\nVmHWM:\t3\n";
        assert_eq!(parse_size(lines, "VmRSS"), Some(2_097_152));
        assert_eq!((parse_size(lines, "VmHWM"), parse_size(lines, "MemTotal")), (None, None));
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 1 0 0 0 250 50 0 0 20";
        let system = Duration::from_millis(500);
        let user = Duration::from_millis(2_500);
        assert_eq!(parse_cpu_times(stat), Some([system, user]));
        assert_eq!((parse_cpu_times(""), parse_cpu_times("7 (a) S 1")), (None, None));
    }
}
