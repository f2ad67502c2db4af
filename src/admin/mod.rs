//! Operator commands: `status`, `doctor`, `keygen`, `cli`, `proxy`, `monitor`, `keys`, `backup`,
//! `restore`, `recover`, `reset` and `chaos`.
//!
//! Shared by the `quorate` program and `npx quorate`. Only `restore` starts a node. Usage errors
//! are [`Failure::Usage`], all others [`Failure::Fatal`]; each prints one line to standard error.
//!
//! | folder | owns |
//! |---|---|
//! | `chaos` | a game's real processes under faults, for `quorate chaos` and `quorate/testing` |
//! | `inspect` | the commands that show the data and the traffic: `cli`, `proxy`, `monitor` and `keys` |
//!
//! | where is | place |
//! |---|---|
//! | `quorate status` without an HTTP port | the cluster: `src/admin/target.rs`; the node: `src/admin/fleet.rs`; the answer: `src/node/monitoring/operator.rs` |

mod arguments;
mod backup;
mod chaos;
mod connection;
mod doctor;
mod fleet;
pub mod http;
mod inspect;
mod recover;
mod reset;
mod restore;
mod status;
mod target;
#[cfg(test)]
mod tests;
mod token;

use std::io::{self, IsTerminal, Write};

use clap::Parser;
use quorate_net::transport::Secret;

pub use self::arguments::{Backup, Command, Doctor, Keygen, Recover, Reset, Restore, Status};
pub use self::chaos::Chaos;
pub use self::inspect::{Cli, Keys, Monitor, Proxy};
use crate::node::StartError;
use crate::node::config::Url;
use crate::node::rendezvous;

/// ANSI sequence that moves the cursor to the top left and clears the screen.
const CLEAR_SCREEN: &str = "\u{1b}[H\u{1b}[J";

/// The reason a command failed.
#[derive(Debug)]
pub enum Failure {
    /// The user must change a flag or a file, or free an address. Exit code 2.
    Usage(String),
    /// The usage was right, but the command failed or the node stopped. Exit code 1.
    Fatal(String),
    /// The command has failed, and its output says why. Exit code 1.
    Reported,
}

impl Failure {
    /// Classifies an error from starting a node.
    #[must_use]
    pub fn of_node(error: &StartError) -> Self {
        let text = error.to_string();
        if error.is_configuration() { Self::Usage(text) } else { Self::Fatal(text) }
    }

    /// Classifies an error from starting a node by rendezvous or by URL.
    #[must_use]
    pub fn of_meeting(error: &rendezvous::Error) -> Self {
        let text = error.to_string();
        if error.is_configuration() { Self::Usage(text) } else { Self::Fatal(text) }
    }

    /// Writes the failure to standard error and returns the exit code.
    #[must_use]
    pub fn report(&self) -> u8 {
        if !matches!(self, Self::Reported) {
            // If standard error is closed, the exit code still reports the failure.
            drop(writeln!(io::stderr().lock(), "quorate: {}", self.text()));
        }
        if matches!(self, Self::Usage(_)) { 2 } else { 1 }
    }

    fn text(&self) -> &str {
        match self {
            Self::Usage(text) | Self::Fatal(text) => text,
            Self::Reported => "",
        }
    }
}

impl Command {
    /// Runs the command and prints its output. Blocks, so do not call it on a Tokio runtime.
    ///
    /// # Errors
    /// Returns a [`Failure`] if the usage is wrong or the command fails.
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Self::Keygen(flags) => answer(&keygen(flags.url.as_deref())?),
            Self::Doctor(flags) => doctor::doctor(flags),
            Self::Status(flags) if flags.watch => status::watch(flags),
            Self::Status(flags) => answer(&status::status(flags)?),
            Self::Cli(cli) => cli.run(),
            Self::Proxy(proxy) => proxy.run(),
            Self::Monitor(monitor) => monitor.run(),
            Self::Keys(keys) => keys.run(),
            Self::Recover(flags) => answer(&recover::recover(flags)?),
            Self::Reset(flags) => answer(&reset::reset(flags, &target::Environment::read())?),
            Self::Backup(flags) => answer(&backup::backup(flags)?),
            Self::Restore(restore) => restore.run(),
            Self::Chaos(chaos) => chaos.run(),
        }
    }
}

/// Runs an operator command line and returns the exit code. `words` excludes the program name.
#[must_use]
pub fn main(words: Vec<String>) -> u8 {
    match arguments::Arguments::try_parse_from(["quorate".to_owned()].into_iter().chain(words)) {
        Ok(arguments) => arguments.command.run().map_or_else(|failure| failure.report(), |()| 0),
        Err(error) => {
            // Also covers `--help` and `--version`. If printing fails, the exit code is enough.
            drop(error.print());
            if error.use_stderr() { 2 } else { 0 }
        }
    }
}

/// Generates a new cluster secret.
///
/// # Errors
/// Fails if the operating system cannot provide random bytes.
pub fn new_secret() -> Result<Secret, Failure> {
    crate::node::random().map(Secret::generate).map_err(|error| Failure::of_node(&error))
}

/// Returns a line with a new secret in hex or, if `hosts` is given, a URL containing the secret.
fn keygen(hosts: Option<&str>) -> Result<String, Failure> {
    let secret = new_secret()?.to_text();
    let Some(hosts) = hosts else { return Ok(format!("{secret}\n")) };
    let url = format!("quorate://{secret}@{hosts}\n");
    url.parse::<Url>().map(|_| url).map_err(|error| Failure::Usage(error.to_string()))
}

/// Writes `text` to standard output and flushes it.
///
/// # Errors
/// Fails if standard output cannot be written to.
pub fn answer(text: &str) -> Result<(), Failure> {
    answer_bytes(text.as_bytes())
}

fn answer_bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| {
        // A reader such as `head` has all that it wants.
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Failure::Reported;
        }
        Failure::Fatal(format!("cannot write to standard output: {error}"))
    })
}

/// Tells the user something on standard error, beside the command's output.
fn remark(text: &str) {
    drop(writeln!(io::stderr().lock(), "quorate: {}", plain(text)));
}

/// Asks the user whether to go on. Without a terminal, nobody can answer.
fn confirm(question: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::Usage(format!("{question} Nothing was changed; add --yes to go on")));
    }
    drop(write!(io::stderr().lock(), "{question} [y/N] "));
    let mut answer = String::new();
    let is_yes = io::stdin().read_line(&mut answer).is_ok() && answer.starts_with(['y', 'Y']);
    is_yes.then_some(()).ok_or_else(|| Failure::Fatal("nothing was changed".to_owned()))
}

/// Replaces terminal control characters with `?`.
#[must_use]
pub fn plain(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// Creates a runtime whose worker keeps links alive while the calling thread blocks.
fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let result = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    result.map_err(|error| Failure::Fatal(format!("cannot start the runtime: {error}")))
}
