//! Times work: reads a thread's processor time, and a clock that is cheap enough for inner loops.
//!
//! Time during which the process is paused is not counted. Systems without a thread CPU clock fall
//! back to elapsed time.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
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

/// Notices the kernel's timer ticks, which come every few milliseconds. That is several times
/// cheaper than reading the exact time.
#[derive(Debug, Default)]
pub struct CoarseTicks(AtomicU32);

impl CoarseTicks {
    /// Returns `true` if there was a tick since the last call, or if the system does not tell.
    pub fn has_ticked(&self) -> bool {
        let Some(now) = coarse_nanos() else { return true };
        let has_ticked = self.0.load(Relaxed) != now;
        self.0.store(now, Relaxed);
        has_ticked
    }
}

#[cfg(target_os = "linux")]
fn coarse_nanos() -> Option<u32> {
    rustix::time::clock_gettime(rustix::time::ClockId::MonotonicCoarse).tv_nsec.try_into().ok()
}

#[cfg(not(target_os = "linux"))]
const fn coarse_nanos() -> Option<u32> {
    None
}

#[cfg(any(target_os = "linux", target_os = "macos", target_os = "freebsd"))]
fn processor_time() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().ok()
}

#[cfg(not(any(target_os = "linux", target_os = "macos", target_os = "freebsd")))]
const fn processor_time() -> Option<Duration> {
    None
}
