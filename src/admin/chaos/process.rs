//! A child process whose output appears beside the timeline.
//!
//! On Unix it leads a process group, and signals go to the whole group. A kill would otherwise end
//! only `npm start` or a shell, and leave the game running.

use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;

#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::time::Instant;

/// Longer lines of output are split.
const LINE_BYTES_MAX: u64 = 16 * 1024;

/// Fails on a system that cannot stall a process.
pub(super) fn check_stall_support() -> Result<(), String> {
    if cfg!(unix) {
        return Ok(());
    }
    Err("a stall needs the signal SIGSTOP, which Windows does not have".to_owned())
}

/// Writes one line of the timeline, with the time since `started`.
pub(super) fn write_line(out: &mut dyn Write, started: Instant, text: &str) {
    let line = format!("{:7.2}s  {text}\n", started.elapsed().as_secs_f64());
    // Without a reader, the exit code still gives the result.
    let _closed = out.write_all(line.as_bytes());
}

/// Dropping it kills the process and its group.
#[derive(Debug)]
pub(super) struct Process {
    child: Child,
    output: JoinHandle<()>,
    is_stalled: bool,
}

impl Process {
    /// Starts `command`, and copies its output to standard error, each line after `label`.
    pub(super) fn spawn(mut command: Command, label: String, started: Instant) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let copy = move || copy_output(reader, &label, started);
        let output = std::thread::Builder::new().spawn(copy)?;
        Ok(Self { child: command.spawn()?, output, is_stalled: false })
    }

    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Returns `true` once the process has ended, and so have the children that share its output.
    pub(super) fn is_gone(&mut self) -> bool {
        self.output.is_finished() && self.exit_status().is_some()
    }

    /// Sends SIGTERM. Windows has no such signal, so the process is killed there.
    pub(super) fn terminate(&mut self) {
        #[cfg(unix)]
        let _already_gone = kill_process_group(Pid::from_child(&self.child), Signal::TERM);
        #[cfg(not(unix))]
        self.kill();
        // A stalled process handles the signal only when it runs again.
        self.resume();
    }

    pub(super) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Sends SIGSTOP.
    pub(super) fn stall(&mut self) -> Result<(), String> {
        check_stall_support()?;
        #[cfg(unix)]
        kill_process_group(Pid::from_child(&self.child), Signal::STOP)
            .map_err(|error| format!("cannot stall the process: {error}"))?;
        self.is_stalled = true;
        Ok(())
    }

    /// Sends SIGCONT if the process is stalled.
    pub(super) fn resume(&mut self) {
        #[cfg(unix)]
        if self.is_stalled {
            let _already_gone = kill_process_group(Pid::from_child(&self.child), Signal::CONT);
        }
        self.is_stalled = false;
    }

    pub(super) fn kill(&mut self) {
        #[cfg(unix)]
        let _already_gone = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _already_gone = self.child.kill();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        let _reaped = self.child.wait();
    }
}

fn copy_output(pipe: PipeReader, label: &str, started: Instant) {
    let mut reader = BufReader::new(pipe);
    let mut line = Vec::new();
    while (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).is_ok_and(|it| it > 0) {
        let text = format!("  {label} | {}", String::from_utf8_lossy(&line).trim_end());
        write_line(&mut io::stderr(), started, &text);
        line.clear();
    }
}
