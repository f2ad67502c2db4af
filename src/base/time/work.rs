//! Reads a thread's processor time.
//!
//! Time during which the process is paused is not counted. Systems without a thread CPU clock fall
//! back to elapsed time.

use std::time::Duration;

use tokio::time::Instant;

/// Measures the CPU time of the thread that started it. Must be read on that thread.
#[derive(Clone, Copy, Debug)]
pub struct WorkTimer {
    started_at: Instant,
    cpu_at_start: Option<Duration>,
}

impl WorkTimer {
    /// Starts now. Cost: one system call.
    pub fn start() -> Self {
        Self { started_at: Instant::now(), cpu_at_start: processor_time() }
    }

    /// Returns the CPU time used, capped at the elapsed time so that it stops with a paused clock.
    pub fn cpu_time(&self) -> Duration {
        let elapsed = self.started_at.elapsed();
        let used = self.cpu_at_start.zip(processor_time());
        used.map_or(elapsed, |(then, now)| now.saturating_sub(then).min(elapsed))
    }

    /// Returns `true` if the CPU time exceeds `limit`. Makes no system call until `limit` elapses.
    pub fn exceeds(&self, limit: Duration) -> bool {
        self.started_at.elapsed() > limit && self.cpu_time() > limit
    }
}

#[cfg(any(target_os = "linux", target_os = "macos", target_os = "freebsd"))]
fn processor_time() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().ok()
}

#[cfg(not(any(target_os = "linux", target_os = "macos", target_os = "freebsd")))]
const fn processor_time() -> Option<Duration> {
    None
}
