//! Starts, signals and stops server processes.
//!
//! A process is killed and reaped on drop, even if a test panics.

mod cluster;
mod event_log;
mod quorate;
mod redis;
mod view;

use std::ffi::OsString;
use std::fs::File;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::time::Duration;

pub use cluster::{Cluster, Discovery, FORM_DEADLINE, Settings};
pub use event_log::ProcessLog;
pub use quorate::{Node, NodeOptions, binary, http_get, keygen, status};
pub use redis::{RedisServer, redis_server};
#[cfg(windows)]
pub use tokio::signal::windows::ctrl_break as terminations;
use tokio::time::{Instant, sleep};
pub use view::{NodeStatus, View, fetch_view};

use crate::harness::failure::{Failure, Outcome};

/// A child process with its output in files.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    folder: PathBuf,
}

/// The signals that tests send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the signals are named as the system names them")]
pub enum Signal {
    Term,
    Kill,
    Stop,
    Cont,
}

impl Process {
    /// Starts `command` with its output in `folder`, as `<name>.out` and `<name>.log`.
    ///
    /// # Errors
    /// When the program cannot be started.
    pub fn start(name: &str, mut command: Command, folder: &Path) -> Outcome<Self> {
        command.stdin(Stdio::null()).env("XDG_STATE_HOME", folder.join(format!("{name}.state")));
        command.stdout(File::create(folder.join(format!("{name}.out")))?);
        command.stderr(File::create(folder.join(format!("{name}.log")))?);
        let child = command.spawn().map_err(|error| {
            Failure::new(format!("cannot start {}: {error}", command.get_program().display()))
        })?;
        Ok(Self { name: name.to_owned(), child, folder: folder.to_owned() })
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns what the process has written to standard output.
    #[must_use]
    pub fn output(&self) -> String {
        self.read("out")
    }

    /// Returns what the process has written to standard error.
    #[must_use]
    pub fn log(&self) -> String {
        self.read("log")
    }

    fn read(&self, extension: &str) -> String {
        let bytes = std::fs::read(self.folder.join(format!("{}.{extension}", self.name)));
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    /// Returns the first panic, if any, and the last lines of the log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        let panic = lines.iter().position(|line| line.contains("panicked at"));
        let panic = panic.and_then(|at| lines.get(at..lines.len().min(at + 3))).unwrap_or_default();
        let end = lines.get(lines.len().saturating_sub(15)..).unwrap_or_default();
        format!("the log of {} ends with:\n{}", self.name, [panic, end].concat().join("\n"))
    }

    /// Sends `signal`.
    ///
    /// # Errors
    /// When the process is gone.
    pub fn signal(&mut self, signal: Signal) -> Outcome {
        let word = match signal {
            Signal::Kill => return Ok(self.child.kill()?),
            Signal::Term => "TERM",
            Signal::Stop => "STOP",
            Signal::Cont => "CONT",
        };
        let status =
            Command::new("sh").arg("-c").arg(format!("kill -{word} {}", self.pid())).status()?;
        if status.success() { Ok(()) } else { Err(Failure::new(format!("{} is gone", self.name))) }
    }

    /// Returns how the process ended, if it has.
    ///
    /// # Errors
    /// When polling the process fails.
    pub fn try_wait(&mut self) -> Outcome<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Returns the process's fatal error message, or `None` while it runs.
    ///
    /// # Errors
    /// When the process panicked, or exited without code 1 and an error message.
    pub fn exit_reason(&mut self) -> Outcome<Option<String>> {
        let Some(status) = self.try_wait()? else { return Ok(None) };
        let log = self.log();
        // The second prefix belongs to the embedding test program.
        let message_in = |line| {
            ["quorate: ", "cluster-tests: "].iter().find_map(|it| str::strip_prefix(line, *it))
        };
        let reason = log.lines().rev().find_map(message_in);
        match (status.code(), reason) {
            (Some(1), Some(reason)) if !log.contains("panicked at") => Ok(Some(reason.to_owned())),
            _ => Err(Failure::new(format!("ended with {status}; {}", self.log_tail()))),
        }
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// When the process does not exit within `timeout`.
    pub async fn wait(&mut self, timeout: Duration) -> Outcome<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            if Instant::now() > deadline {
                let text =
                    format!("{} still runs after {timeout:?}; {}", self.name, self.log_tail());
                return Err(Failure::new(text));
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns the processor time that the process has used so far, to a hundredth of a second.
    ///
    /// # Errors
    /// When the process is gone, or the system has no `/proc`.
    pub fn processor_time(&self) -> Outcome<Duration> {
        processor_time(self.pid())
    }

    /// Returns the memory that the process holds resident, in bytes.
    ///
    /// # Errors
    /// When the process is gone, or the system has no `/proc`.
    pub fn resident(&self) -> Outcome<u64> {
        resident(self.pid())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Fails only if the process has ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Listens for SIGTERM.
///
/// # Errors
/// When the signal handler cannot be installed.
#[cfg(unix)]
pub fn terminations() -> std::io::Result<tokio::signal::unix::Signal> {
    tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
}

/// Runs `work` until SIGINT or SIGTERM. Dropping `work` then kills the processes it started.
///
/// # Errors
/// When a signal arrives first, or `work` fails.
pub async fn until_signal<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let mut terminate = terminations()?;
    tokio::select! {
        done = work => done,
        _ = tokio::signal::ctrl_c() => Err(Failure::new("interrupted")),
        _ = terminate.recv() => Err(Failure::new("terminated")),
    }
}

/// Replaces this process by a suite in another language, through the script `run`.
///
/// # Errors
/// When the script cannot be executed.
pub fn exec_suite(verb: &str, words: &[OsString]) -> Outcome<ExitCode> {
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("run"));
    command.env("QUORATE_BIN", binary()?).env("QUORATE_TEST_WITH", std::env::current_exe()?);
    command.arg(verb).args(words);
    #[cfg(unix)]
    return Err(std::os::unix::process::CommandExt::exec(&mut command).into());
    #[cfg(not(unix))]
    Err(Failure::new("this suite needs Linux"))
}

/// Finds the program that `variable` names, or else `name` in the search path or in `/usr/sbin`.
#[must_use]
pub fn find(variable: &str, name: &str) -> Option<PathBuf> {
    if let Some(path) = std::env::var_os(variable) {
        return std::path::absolute(path).ok().filter(|path| path.is_file());
    }
    let path = std::env::var_os("PATH")?;
    let folders = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    folders.map(|folder| folder.join(name)).find(|path| path.is_file())
}

/// Builds a command for `program`, with optional limits on open files and memory bytes.
#[must_use]
pub fn command(program: &Path, files_max: Option<u64>, data_max: Option<u64>) -> Command {
    let files = files_max.map(|count| format!("ulimit -n {count} && "));
    let data = data_max.map(|bytes| format!("ulimit -d {} && ", bytes / 1024));
    let limits: String = files.into_iter().chain(data).collect();
    if limits.is_empty() {
        return Command::new(program);
    }
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{limits}exec \"$0\" \"$@\"")]).arg(program);
    command
}

/// Returns the memory that process `pid` holds resident, in bytes.
///
/// # Errors
/// When the process is gone, or the system has no `/proc`.
pub fn resident(pid: u32) -> Outcome<u64> {
    status_field(pid, "VmRSS:")
}

fn status_field(pid: u32, name: &str) -> Outcome<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| Failure::new(format!("no {name} in /proc")))
}

/// Returns the processor time that process `pid` has used so far, to a hundredth of a second.
///
/// # Errors
/// When the process is gone, or the system has no `/proc`.
pub fn processor_time(pid: u32) -> Outcome<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The second field is the command name in parentheses, which may contain any character.
    let fields = stat.rsplit_once(") ").map(|(_, rest)| rest.split_whitespace());
    let mut ticks =
        fields.into_iter().flatten().skip(11).map_while(|field| field.parse::<u64>().ok());
    match (ticks.next(), ticks.next()) {
        // Linux reports these times in ticks of 10 ms.
        (Some(user), Some(system)) => Ok(Duration::from_millis(10 * (user + system))),
        _ => Err(Failure::new(format!("no times in /proc: {stat}"))),
    }
}

/// Polls `check` every 10 ms until it succeeds.
///
/// # Errors
/// When `timeout` expires, with the last failure of `check`.
pub async fn wait_for<T, F, W>(label: &str, timeout: Duration, mut check: F) -> Outcome<T>
where
    F: FnMut() -> W,
    W: Future<Output = Outcome<T>>,
{
    let deadline = Instant::now() + timeout;
    loop {
        match check().await {
            Ok(value) => return Ok(value),
            Err(failure) if Instant::now() > deadline => {
                return Err(failure.during(format!("waited {timeout:?} for {label}")));
            }
            Err(_) => sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Finds `count` loopback addresses whose TCP and UDP ports are free at this moment.
///
/// # Errors
/// When no port can be bound.
pub fn free_addresses(count: usize) -> Outcome<Vec<SocketAddr>> {
    // Keep the sockets open until the end, so that the ports are distinct.
    let mut sockets = Vec::new();
    while sockets.len() < count {
        let tcp = TcpListener::bind("127.0.0.1:0")?;
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr()?) {
            sockets.push((tcp, udp));
        }
    }
    sockets.iter().map(|(tcp, _)| Ok(tcp.local_addr()?)).collect()
}
