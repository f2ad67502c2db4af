//! `quorate cli`: runs Redis commands on the cluster, as redis-cli does on a Redis port.
//!
//! Invariant: a command is sent once. If its connection breaks, the command may have taken effect,
//! and nothing more is sent.

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal, Read};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use clap::Args;
use quorate_data::command::table;
use quorate_data::resp::{Encoder, Value, Version, decode_value, split_words};
use quorate_net::tunnel::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::reply_text::{self, Style};
use super::{Fleet, with_fleet};
use crate::admin::arguments::FleetSelector;
use crate::admin::{Failure, answer, answer_bytes, new_secret, plain};
use crate::node::config::Password;

const READ_BYTES: usize = 64 * 1024;
/// A pause after which a reply may be complete.
const PAUSE: Duration = Duration::from_millis(20);
const FLAGS: [&str; 8] = ["--url", "--cluster", "--node", "--db", "-n", "-x", "--raw", "--no-raw"];
/// The commands whose replies never end.
const ENDLESS: [&str; 4] = ["monitor", "subscribe", "psubscribe", "ssubscribe"];
/// The commands whose replies are text for people.
const PROSE: [&str; 5] = ["info", "client|list", "client|info", "cluster|info", "cluster|nodes"];

/// The arguments of `cli`.
#[derive(Clone, Debug, Args)]
pub struct Cli {
    #[command(flatten)]
    fleet: FleetSelector,
    /// The number of the database
    #[arg(short = 'n', long, value_name = "NUMBER")]
    db: Option<u8>,
    /// Take the command's last argument from standard input
    #[arg(short = 'x', requires = "words")]
    reads_argument: bool,
    /// Print only the values [default, unless the output is a terminal]
    #[arg(long, overrides_with = "no_raw")]
    raw: bool,
    /// Print the types and quotes, even if the output is no terminal
    #[arg(long)]
    no_raw: bool,
    /// A Redis command and its arguments, such as: GET key
    #[arg(value_name = "COMMAND", allow_hyphen_values = true)]
    words: Vec<OsString>,
}

impl Cli {
    pub(in crate::admin) fn run(&self) -> Result<(), Failure> {
        let words = self.words()?;
        let is_raw = self.raw || !self.no_raw && !io::stdout().is_terminal();
        let style = if is_raw { Style::Raw } else { Style::Typed };
        with_fleet(&self.fleet, async |fleet| {
            let mut connection = Connection::open(fleet, self.db).await?;
            if words.is_empty() {
                return connection.run_lines(style).await;
            }
            let is_error = matches!(connection.run(&words, style).await?, Value::Error(_));
            if is_error { Err(Failure::Reported) } else { Ok(()) }
        })
    }

    fn words(&self) -> Result<Vec<Bytes>, Failure> {
        let mut words: Vec<Bytes> =
            self.words.iter().map(|word| word.clone().into_encoded_bytes().into()).collect();
        // As an argument, such a flag would let a write reach the wrong cluster or database.
        let flag_of = |word: &Bytes| {
            let name = word.split(|byte| *byte == b'=').next()?;
            FLAGS.into_iter().find(|it| it.as_bytes() == name)
        };
        if let Some(flag) = words.iter().find_map(flag_of) {
            return Err(Failure::Usage(format!("put {flag} before the Redis command")));
        }
        if words.first().is_some_and(|word| word.starts_with(b"-")) {
            let name = plain(&String::from_utf8_lossy(&words[0]));
            return Err(Failure::Usage(format!(
                "cli has no flag {name}; for the flags of redis-cli, run that against `quorate proxy`"
            )));
        }
        if self.reads_argument {
            let mut last = Vec::new();
            io::stdin().read_to_end(&mut last).map_err(unreadable_input)?;
            words.push(last.into());
        }
        Ok(words)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn unreadable_input(error: io::Error) -> Failure {
    Failure::Fatal(format!("cannot read standard input: {error}"))
}

/// A Redis connection to a node.
pub(super) struct Connection<'a> {
    fleet: &'a Fleet,
    stream: ByteStream,
    input: BytesMut,
}

impl<'a> Connection<'a> {
    pub(super) fn over(fleet: &'a Fleet, stream: ByteStream) -> Self {
        Self { fleet, stream, input: BytesMut::new() }
    }

    /// Opens a connection with all rights.
    pub(super) async fn open(fleet: &'a Fleet, database: Option<u8>) -> Result<Self, Failure> {
        let password = new_secret()?.to_text();
        let stream = fleet.redis(Some(&Password::new(password.clone()))).await?;
        let mut connection = Self::over(fleet, stream);
        let select = database.map(|number| ["SELECT".into(), number.to_string().into()]);
        for words in [["AUTH".into(), password.into()]].into_iter().chain(select) {
            if let Value::Error(text) = connection.call(&words).await? {
                return Err(Failure::Fatal(plain(&String::from_utf8_lossy(&text))));
            }
        }
        Ok(connection)
    }

    /// Runs each line of standard input as a command.
    async fn run_lines(&mut self, style: Style) -> Result<(), Failure> {
        let prompt = if io::stdin().is_terminal() { "quorate> " } else { "" };
        let mut lines = io::stdin().lock().split(b'\n');
        loop {
            answer(prompt)?;
            let Some(line) = lines.next().transpose().map_err(unreadable_input)? else {
                return Ok(());
            };
            let is_end =
                |word: &[u8]| [b"quit", b"exit"].iter().any(|it| word.eq_ignore_ascii_case(*it));
            match split_words(&line).as_deref() {
                None => answer("Invalid argument(s)\n")?,
                Some([]) => {}
                Some([word]) if is_end(word) => return Ok(()),
                Some(words) => drop(self.run(words, style).await?),
            }
        }
    }

    /// Runs a command, prints its reply, and returns that. A subscription prints until it breaks.
    async fn run(&mut self, words: &[Bytes], style: Style) -> Result<Value, Failure> {
        let spec = table::row_of(words);
        let name = spec.map_or("", |spec| spec.name);
        let style = if PROSE.contains(&name) || name == "monitor" { Style::Raw } else { style };
        let mut reply = self.call(words).await?;
        loop {
            let mut text = reply_text::format(&reply, style);
            if name == "info" && text.ends_with(b"\n\n") {
                text.pop();
            }
            answer_bytes(&text)?;
            // The node puts a popped element back, unless a further request shows that it has arrived.
            if spec.is_some_and(|it| it.has("blocking")) && matches!(reply, Value::Array(_)) {
                self.call(&["PING".into()]).await?;
            }
            if !ENDLESS.contains(&name) || matches!(reply, Value::Error(_)) {
                return Ok(reply);
            }
            reply = self.receive().await.map_err(|error| self.fleet.broken(&error))?;
        }
    }

    pub(super) async fn call(&mut self, words: &[Bytes]) -> Result<Value, Failure> {
        let mut request = BytesMut::new();
        Encoder::new(&mut request, Version::Resp2).bulk_array(words.iter());
        // A node that refuses a large request closes the connection, and has still sent the reason.
        let _is_closed = self.stream.write_all(&request).await.is_err();
        self.receive().await.map_err(|error| {
            let reason = self.fleet.broken(&error);
            Failure::Fatal(format!("{}; the command may have taken effect", reason.text()))
        })
    }

    async fn receive(&mut self) -> io::Result<Value> {
        loop {
            if let Some(reply) = decode_value(&mut self.input).map_err(io::Error::other)? {
                return Ok(reply);
            }
            // Each attempt reads the whole input, so a large reply gets few of them.
            let goal = self.input.len().saturating_mul(2);
            if self.read().await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            while self.input.len() < goal
                && matches!(timeout(PAUSE, self.read()).await, Ok(Ok(1..)))
            {}
        }
    }

    async fn read(&mut self) -> io::Result<usize> {
        self.input.reserve(READ_BYTES);
        self.stream.read_buf(&mut self.input).await
    }
}
