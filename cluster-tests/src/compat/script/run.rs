//! Runs a script over connections.
//!
//! Any unexpected reply fails the script, including one left over at the end.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Captures, Expected, ExpectedLine, Order, Repeat, Request, Script, Shape, Step};
use crate::harness::client::{Arrival, Client, REPLY_DEADLINE, encode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;

const UNTIL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait when no reply is expected.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(120);

/// The kinds of server whose replies differ on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavour {
    /// The reference, redis-server 7.0.
    Redis,
    /// This project.
    Quorate,
}

/// The servers that a script runs against.
#[derive(Debug, Clone)]
pub struct Target {
    /// Which alternatives of the script apply.
    pub flavour: Flavour,
    /// The addresses of all nodes.
    pub nodes: Vec<SocketAddr>,
    /// The node of connection `A`. `B` uses the next node and so on, wrapping around.
    pub first: usize,
}

/// Runs `script` from an empty state and returns the number of exchanges.
///
/// # Errors
/// On the first mismatch, with its location, request, and expected and actual reply.
pub async fn run(script: &Script, target: &Target) -> Outcome<usize> {
    let mut run = Runner { target, connections: BTreeMap::new(), captures: Captures::new() };
    run.reset().await.map_err(|failure| failure.during("before the script"))?;
    let mut exchanges = 0;
    for step in &script.steps {
        if step.only.is_none_or(|only| only == target.flavour) {
            let location = format!("{}.txt:{}: {}", script.name, step.line, truncate(&step.text));
            run.step(step).await.map_err(|failure| failure.during(location))?;
            exchanges += 1;
        }
    }
    for (letter, client) in &mut run.connections {
        if let Arrival::Reply(reply) = client.next(Duration::ZERO).await? {
            let letter = char::from(b'A' + u8::try_from(*letter).unwrap_or_default());
            return Err(Failure::new(format!("left over on connection {letter}: {reply}")));
        }
    }
    Ok(exchanges)
}

/// Shortens `text` for an error message.
pub(super) fn truncate(text: &str) -> String {
    let mut short: String = text.chars().take(160).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    short
}

/// Checks the only reply of a step, for targets without connections.
pub(super) fn check_reply(step: &Step, reply: &Reply, captures: &mut Captures) -> Outcome {
    let mut lines = step.replies.iter().filter(|line| line.only != Some(Flavour::Redis));
    let (Some(line), None) = (lines.next(), lines.next()) else {
        return Err(Failure::new("a step of the bare keyspace has one reply"));
    };
    if line.expected.accepts(reply, captures) { Ok(()) } else { Err(mismatch(line, reply)) }
}

fn mismatch(line: &ExpectedLine, actual: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!("\n    expected {}\n    found    {actual}", truncate(&line.text)))
}

struct Runner<'a> {
    target: &'a Target,
    connections: BTreeMap<usize, Client>,
    captures: Captures,
}

impl Runner<'_> {
    async fn connection(&mut self, letter: usize) -> Outcome<&mut Client> {
        if !self.connections.contains_key(&letter) {
            let count = self.target.nodes.len();
            let node = self.target.nodes.get((letter + self.target.first) % count.max(1));
            let address = *node.ok_or_else(|| Failure::new("the target has no node"))?;
            self.connections.insert(letter, Client::connect(address).await?);
        }
        self.connections.get_mut(&letter).ok_or_else(|| Failure::new("no connection"))
    }

    /// Removes all keys, and waits until an earlier script's subscriptions are gone.
    async fn reset(&mut self) -> Outcome {
        let node =
            *self.target.nodes.first().ok_or_else(|| Failure::new("the target has no node"))?;
        let mut client = Client::connect(node).await?;
        let deadline = Instant::now() + UNTIL_TIMEOUT;
        loop {
            let mut state = vec![client.ask("FLUSHALL").await?];
            for line in ["PUBSUB CHANNELS", "PUBSUB SHARDCHANNELS", "PUBSUB NUMPAT"] {
                state.push(client.ask(line).await?);
            }
            let none = Reply::Array(Vec::new());
            if state == [Reply::Simple(b"OK".into()), none.clone(), none, Reply::Integer(0)] {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(Failure::new(format!(
                    "does not become empty: {}",
                    Reply::Array(state)
                )));
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn step(&mut self, step: &Step) -> Outcome {
        match &step.repeat {
            Repeat::Once => self.run_once(step, None).await,
            Repeat::Each(range) => {
                for number in range.clone() {
                    let result = self.run_once(step, Some(number)).await;
                    result.map_err(|failure| failure.during(format!("i = {number}")))?;
                }
                Ok(())
            }
            Repeat::Until => {
                let deadline = Instant::now() + UNTIL_TIMEOUT;
                loop {
                    let result = self.run_once(step, None).await;
                    if result.is_ok() || Instant::now() > deadline {
                        return result;
                    }
                    sleep(Duration::from_millis(10)).await;
                }
            }
            Repeat::Scan => self.scan(step).await,
        }
    }

    async fn run_once(&mut self, step: &Step, number: Option<u64>) -> Outcome {
        let bytes = match &step.request {
            Request::Command(_) => {
                let words = expand(step, &self.captures, number)?;
                let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
                encode(&words)
            }
            Request::Raw(bytes) => bytes.clone(),
            Request::Listen => Vec::new(),
            Request::Close => {
                self.connections.remove(&step.connection);
                return Ok(());
            }
        };
        self.connection(step.connection).await?.send(&bytes).await?;
        let flavour = self.target.flavour;
        for line in step.replies.iter().filter(|line| line.only.is_none_or(|only| only == flavour))
        {
            let wait =
                if line.expected == Expected::Nothing { SILENCE_TIMEOUT } else { REPLY_DEADLINE };
            let arrival = self.connection(step.connection).await?.next(wait).await?;
            let accepted = match (&arrival, &line.expected) {
                (Arrival::Nothing, Expected::Nothing) | (Arrival::Closed, Expected::Closed) => true,
                (Arrival::Reply(reply), expected) => expected.accepts(reply, &mut self.captures),
                _ => false,
            };
            if !accepted {
                return Err(match arrival {
                    Arrival::Reply(reply) => mismatch(line, &reply),
                    Arrival::Closed => mismatch(line, &"the connection was closed"),
                    Arrival::Nothing => mismatch(line, &"nothing came"),
                });
            }
            if arrival == Arrival::Closed {
                self.connections.remove(&step.connection);
            }
        }
        Ok(())
    }

    /// Follows a cursor to its end and compares all elements seen, each counted once.
    async fn scan(&mut self, step: &Step) -> Outcome {
        let mut words = expand(step, &self.captures, None)?;
        let mut pages = ScanPages::new(&words);
        loop {
            let page: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let reply = self.connection(step.connection).await?.call(&page).await?;
            match pages.add(&reply)? {
                Some(cursor) => pages.set_cursor(&mut words, cursor),
                None => return pages.check(step, &mut self.captures),
            }
        }
    }
}

/// Returns the command's words, with `{i}` and `${name}` substituted.
pub(super) fn expand(
    step: &Step,
    captures: &Captures,
    number: Option<u64>,
) -> Outcome<Vec<Vec<u8>>> {
    let Request::Command(words) = &step.request else {
        return Err(Failure::new("not a command"));
    };
    let fill = |word: &Vec<u8>| {
        if let Some(name) = word.strip_prefix(b"${").and_then(|rest| rest.strip_suffix(b"}")) {
            let name = String::from_utf8_lossy(name).into_owned();
            let value = captures.get(&name).cloned();
            return value.ok_or_else(|| Failure::new(format!("nothing was kept as {name}")));
        }
        match number {
            Some(number) if word.windows(3).any(|part| part == b"{i}") => {
                let text = String::from_utf8_lossy(word).replace("{i}", &number.to_string());
                Ok(text.into_bytes())
            }
            _ => Ok(word.clone()),
        }
    };
    words.iter().map(fill).collect()
}

/// The distinct elements that a SCAN has returned so far.
pub(super) struct ScanPages {
    /// Position of the cursor among the command's words.
    cursor_index: usize,
    paired: bool,
    seen: Vec<Vec<Reply>>,
}

impl ScanPages {
    pub(super) fn new(words: &[Vec<u8>]) -> Self {
        let is_verb =
            |name: &[u8]| words.first().is_some_and(|word| word.eq_ignore_ascii_case(name));
        Self {
            cursor_index: if is_verb(b"SCAN") { 1 } else { 2 },
            paired: is_verb(b"HSCAN"),
            seen: Vec::new(),
        }
    }

    /// Adds a page and returns the next cursor, or `None` at the end.
    pub(super) fn add(&mut self, reply: &Reply) -> Outcome<Option<Vec<u8>>> {
        let Some([cursor, Reply::Array(items)]) = reply.elements() else {
            return Err(Failure::new(format!("not a page of a scan: {reply}")));
        };
        for item in items.chunks(if self.paired { 2 } else { 1 }) {
            if !self.seen.iter().any(|known| known == item) {
                self.seen.push(item.to_vec());
            }
        }
        let cursor = cursor.bytes().unwrap_or_default();
        Ok((cursor != b"0").then(|| cursor.to_vec()))
    }

    pub(super) fn set_cursor(&self, words: &mut [Vec<u8>], cursor: Vec<u8>) {
        if let Some(word) = words.get_mut(self.cursor_index) {
            *word = cursor;
        }
    }

    /// Checks the collected elements, or only their count if `(integer) n` is expected.
    pub(super) fn check(&self, step: &Step, captures: &mut Captures) -> Outcome {
        let all = Reply::Array(self.seen.concat());
        let Some(line) = step.replies.first() else { return Err(Failure::new("no reply")) };
        let accepted = if let Expected::Exact(Reply::Integer(count)) = &line.expected {
            usize::try_from(*count) == Ok(self.seen.len())
        } else if let Expected::List { items, open, .. } = &line.expected {
            let order = if self.paired { Order::AnyPairs } else { Order::Any };
            let (shape, items, open) = (Shape::Array, items.clone(), *open);
            Expected::List { shape, order, items, open }.accepts(&all, captures)
        } else {
            false
        };
        if accepted { Ok(()) } else { Err(mismatch(line, &all)) }
    }
}
