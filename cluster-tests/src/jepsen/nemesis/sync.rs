//! Injects errors and delays into a node's disk system calls with `strace`.
//!
//! A node must stop and report a failed sync or write, but keep running if syncs are only slow.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::recovery::{await_recovery, grow_log, start_staggered, write_until_exit};
use super::target::Target;
use super::{Family, Fault, FaultEnv, Injector, Mode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::{Process, Signal, wait_for};

/// A fault in system calls. `exit_error` is `None` if the node must keep running.
struct SyscallFault {
    mode: Mode,
    target: Target,
    calls: &'static str,
    fault: &'static str,
    exit_error: Option<&'static str>,
}

const EIO: &str = "Input/output error";
const ENOSPC: &str = "No space left on device";
const SYNC_CALLS: &str = "fdatasync,fsync";
const DELAY_50_MS: &str = "delay_exit=50000";

const SYSCALL_FAULTS: [SyscallFault; 5] = [
    SyscallFault {
        mode: "leader's sync fails",
        target: Target::Leader,
        calls: SYNC_CALLS,
        fault: "error=EIO",
        exit_error: Some(EIO),
    },
    SyscallFault {
        mode: "follower's sync fails",
        target: Target::Follower,
        calls: SYNC_CALLS,
        fault: "error=EIO",
        exit_error: Some(EIO),
    },
    SyscallFault {
        mode: "leader's sync is slow",
        target: Target::Leader,
        calls: SYNC_CALLS,
        fault: DELAY_50_MS,
        exit_error: None,
    },
    SyscallFault {
        mode: "follower's sync is slow",
        target: Target::Follower,
        calls: SYNC_CALLS,
        fault: DELAY_50_MS,
        exit_error: None,
    },
    SyscallFault {
        mode: "a write finds no space",
        target: Target::Follower,
        calls: "pwrite64",
        fault: "error=ENOSPC",
        exit_error: Some(ENOSPC),
    },
];
/// Timeout for `strace` to attach, to intercept a call, or to exit.
const STRACE_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns `true` if `/proc/PID/status` shows that `tracer` is attached. An exited process counts
/// too, because an injected error may have ended it before this check.
fn is_attached(status: &str, tracer: u32) -> bool {
    let traced = format!("TracerPid:\t{tracer}");
    status.is_empty() || status.lines().any(|line| line == traced || line.starts_with("State:\tZ"))
}

#[derive(Debug, Default)]
pub(super) struct SyncFaults {
    strace: Option<Process>,
    stopped: Option<usize>,
    attach_count: usize,
}

impl SyncFaults {
    /// Attaches `strace` to a node and returns the path of the trace file.
    async fn attach(
        &mut self,
        env: &FaultEnv,
        slot: usize,
        spec: &SyscallFault,
    ) -> Outcome<PathBuf> {
        let pid =
            env.cluster.pid(slot).ok_or_else(|| Failure::new(format!("n{slot} does not run")))?;
        self.attach_count += 1;
        let trace_file = env.cluster.folder().join(format!("n{slot}.strace{}", self.attach_count));
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-p", &pid.to_string(), "-o"]).arg(&trace_file);
        command.args(["-e", &format!("trace={}", spec.calls)]);
        command.args(["-e", &format!("inject={}:{}", spec.calls, spec.fault)]);
        let process =
            Process::start(&format!("strace{}", self.attach_count), command, env.cluster.folder())?;
        let strace = self.strace.insert(process);
        let tracer = strace.pid();
        wait_for("strace to attach", STRACE_TIMEOUT, || {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let result =
                if is_attached(&status, tracer) { Ok(()) } else { Err(Failure::new(strace.log())) };
            async move { result }
        })
        .await?;
        Ok(trace_file)
    }

    /// Attaches `strace` and waits until the node exits or the trace shows a delayed call.
    async fn begin(
        &mut self,
        env: &mut FaultEnv,
        slot: usize,
        spec: &SyscallFault,
    ) -> Outcome<String> {
        let trace_file = self.attach(env, slot, spec).await?;
        if let Some(expected) = spec.exit_error {
            let why = write_until_exit(env, slot, 1024, STRACE_TIMEOUT).await?;
            let why = why.ok_or_else(|| {
                Failure::new(format!("n{slot} still runs after {STRACE_TIMEOUT:?}"))
            })?;
            self.stopped = Some(slot);
            return if why.contains(expected) {
                Ok(format!("n{slot}, which stopped: {why}"))
            } else {
                Err(Failure::new(format!("n{slot} stopped and does not say `{expected}`: {why}")))
            };
        }
        let deadline = Instant::now() + STRACE_TIMEOUT;
        loop {
            let trace = std::fs::read_to_string(&trace_file).unwrap_or_default();
            let delayed = trace.matches("(DELAYED)").count();
            if delayed > 0 {
                return Ok(format!("n{slot}, {} for {}", spec.fault, spec.calls));
            }
            if Instant::now() > deadline {
                return Err(Failure::new(format!(
                    "no call of n{slot} was met within {STRACE_TIMEOUT:?}"
                )));
            }
            grow_log(env, 1024, Duration::from_secs(1)).await;
        }
    }

    /// Detaches, and starts a node that has stopped.
    pub(super) async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        if let Some(mut strace) = self.strace.take()
            && strace.try_wait()?.is_none()
        {
            // Ignore the error: `strace` may be exiting together with its node.
            drop(strace.signal(Signal::Term));
            strace.wait(STRACE_TIMEOUT).await?;
        }
        match self.stopped.take() {
            Some(slot) => start_staggered(env, &[slot]).await,
            None => Ok(()),
        }
    }
}

impl Injector for SyncFaults {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        SYSCALL_FAULTS.iter().map(|spec| spec.mode).collect()
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let mode = env.next_mode(Family::SyncError, &SYSCALL_FAULTS.map(|spec| spec.mode));
        let Some(spec) = SYSCALL_FAULTS.into_iter().find(|spec| spec.mode == mode) else {
            return Fault::skipped(Family::SyncError, mode, "no such way");
        };
        if !env.cluster.is_durable() {
            return Fault::skipped(Family::SyncError, mode, "the nodes keep nothing on disk");
        }
        let slot = match spec.target.choose(env).await.map(|slots| slots.first().copied()) {
            Ok(Some(slot)) => slot,
            Ok(None) => return Fault::skipped(Family::SyncError, mode, "no node"),
            Err(failure) => return Fault::skipped(Family::SyncError, mode, failure.to_string()),
        };
        match self.begin(env, slot, &spec).await {
            Ok(detail) => Fault::installed(Family::SyncError, mode, detail),
            Err(failure) => Fault::indeterminate(Family::SyncError, mode, failure.to_string()),
        }
    }

    async fn hold(&mut self, _env: &mut FaultEnv, time: Duration) -> Outcome {
        sleep(time).await;
        Ok(())
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        self.undo(env).await?;
        await_recovery(env).await
    }
}

#[cfg(test)]
mod tests {
    use super::is_attached;

    #[test]
    fn exited_node_counts_as_attached() {
        let status = |state: &str, tracer: u32| {
            format!("Name:\tquorate\nState:\t{state}\nPid:\t9\nTracerPid:\t{tracer}\nUid:\t0\n")
        };
        assert!(is_attached(&status("S (sleeping)", 12), 12));
        assert!(is_attached(&status("Z (zombie)", 0), 12), "it is not traced any more");
        assert!(is_attached("", 12), "it is gone");
        assert!(!is_attached(&status("S (sleeping)", 0), 12));
        assert!(!is_attached(&status("S (sleeping)", 123), 12), "somebody else traces it");
    }
}
