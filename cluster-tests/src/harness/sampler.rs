//! Samples the memory, CPU time, log size and disk usage of a process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::timeout;

use crate::check::history::{Line, Nanos};
use crate::harness::failure::Outcome;
use crate::harness::process::{processor_time, resident, status};

const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// A process to sample.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SampleTarget {
    /// The node's number.
    pub node: u8,
    /// The process ID.
    pub pid: u32,
    /// The address that serves `/status`, if any.
    pub http: Option<SocketAddr>,
    /// The data directory, if any.
    pub data: Option<PathBuf>,
}

/// Takes one sample of a process.
///
/// # Errors
/// When there is no such process.
pub async fn sample(target: &SampleTarget, at: Nanos) -> Outcome<Line> {
    let resident = resident(target.pid)?;
    let processor = processor_time(target.pid)?;
    let json = match target.http {
        Some(http) => timeout(STATUS_TIMEOUT, status(http)).await.ok().and_then(Result::ok),
        None => None,
    };
    let log = json.and_then(|json| json.pointer("/raft/log_bytes")?.as_u64());
    Ok(Line::Sample {
        at,
        node: target.node,
        resident,
        processor_ms: u64::try_from(processor.as_millis()).unwrap_or(u64::MAX),
        log,
        data: target.data.as_deref().map(size),
    })
}

/// Returns the total size of the files under `folder`, ignoring concurrently deleted ones.
#[must_use]
pub fn size(folder: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    let entry_size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => size(&entry.path()),
        Ok(data) => data.len(),
        Err(_) => 0,
    };
    entries.flatten().map(entry_size).sum()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::harness::failure::Failure;

    #[tokio::test]
    async fn this_process_is_seen_with_its_folder() -> Outcome {
        let folder = tempfile::tempdir()?;
        std::fs::create_dir(folder.path().join("deep"))?;
        std::fs::write(folder.path().join("deep/file"), [0; 1000])?;
        std::fs::write(folder.path().join("file"), [0; 24])?;
        let target = SampleTarget {
            node: 2,
            pid: std::process::id(),
            http: None,
            data: Some(folder.path().to_owned()),
        };
        let Line::Sample { at: 7, node: 2, resident, log: None, data: Some(1024), .. } =
            sample(&target, 7).await?
        else {
            return Err(Failure::new("another line"));
        };
        assert!(resident > 1 << 20, "{resident}");
        let gone = SampleTarget { pid: u32::MAX, ..target };
        assert!(sample(&gone, 7).await.is_err());
        Ok(())
    }
}
