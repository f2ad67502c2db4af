//! `quorate monitor`: follows the commands of every node, and of those that join later.
//!
//! Each node sends its own lines, so a command is shown once, by the process that has made it.
//! Invariant: the output never hides a gap. A node that cannot be followed is named on standard
//! error, and a node counts the lines that it drops.

use std::cell::RefCell;
use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use quorate_net::transport::Remote;
use quorate_net::tunnel::ByteStream;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::top::Top;
use super::{Fleet, with_fleet};
use crate::admin::arguments::FleetSelector;
use crate::admin::fleet::{STATUS_BYTES_MAX, STATUS_TIMEOUT};
use crate::admin::{CLEAR_SCREEN, Failure, answer, plain, remark};
use crate::node::monitoring::operator::Request;

/// How often the members are looked up, and the table of `--top` is printed.
const INTERVAL: Duration = Duration::from_secs(2);
/// More than the longest line that a node sends.
const LINE_BYTES_MAX: u64 = 1024 * 1024;
/// The most bytes of one node's lines that are gathered before the other nodes get their turn.
const CHUNK_BYTES: usize = 64 * 1024;

/// The flags of `monitor`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("node", |it| it.help("The name, id or process id of the only node to follow")))]
pub struct Monitor {
    #[command(flatten)]
    fleet: FleetSelector,
    /// Every two seconds, show the busiest processes with their most frequent commands and keys,
    /// in place of the lines
    #[arg(long)]
    top: bool,
}

/// Takes the name of a process, and some of its lines.
pub(super) type Show<'a> = &'a dyn Fn(&str, &str) -> Result<(), Failure>;

impl Monitor {
    pub(in crate::admin) fn run(&self) -> Result<(), Failure> {
        with_fleet(&self.fleet, async |fleet| {
            if !self.top {
                return follow_all(fleet, &print_lines).await;
            }
            let top = RefCell::new(Top::default());
            let count = |process: &str, lines: &str| {
                top.borrow_mut().add(process, lines);
                Ok(())
            };
            tokio::select! {
                result = follow_all(fleet, &count) => result,
                result = print_tables(&top) => result,
            }
        })
    }
}

fn print_lines(process: &str, lines: &str) -> Result<(), Failure> {
    answer(&lines.lines().map(|line| format!("{process} {}\n", plain(line))).collect::<String>())
}

async fn print_tables(top: &RefCell<Top>) -> Result<(), Failure> {
    let clear = if io::stdout().is_terminal() { CLEAR_SCREEN } else { "\n" };
    loop {
        let since = Instant::now();
        sleep(INTERVAL).await;
        answer(&format!("{clear}{}", top.take().table(since.elapsed())))?;
    }
}

/// Follows each live member until `show` fails.
pub(super) async fn follow_all(fleet: &Fleet, show: Show<'_>) -> Result<(), Failure> {
    let reported = RefCell::new(OrdSet::new());
    let mut followed = OrdSet::new();
    let mut followers = FuturesUnordered::new();
    let mut is_lost = false;
    let mut lookup = Box::pin(members_after(fleet, Duration::ZERO));
    loop {
        tokio::select! {
            members = &mut lookup => {
                lookup.set(members_after(fleet, INTERVAL));
                if !std::mem::replace(&mut is_lost, members.is_err()) && let Err(failure) = &members {
                    remark(&format!("{}; trying again", failure.text()));
                }
                let new = members.into_iter().flatten().filter(|it| followed.insert(it.id));
                followers.extend(new.map(|node| follow(fleet, node, show, &reported)));
            }
            Some(ended) = followers.next() => drop(followed.remove(&ended?)),
        }
    }
}

/// Returns the nodes to follow.
async fn members_after(fleet: &Fleet, delay: Duration) -> Result<Vec<Remote>, Failure> {
    sleep(delay).await;
    let mut bytes = Vec::new();
    let stream = fleet.request(Request::Status).await?;
    let read = timeout(STATUS_TIMEOUT, stream.take(STATUS_BYTES_MAX).read_to_end(&mut bytes)).await;
    let status = read
        .unwrap_or_else(|late| Err(late.into()))
        .and_then(|_| Ok(serde_json::from_slice::<Value>(&bytes)?));
    let status = status.map_err(|error| fleet.broken(&error))?;
    let remote = |member: &Value| {
        let id = member["id"].as_str()?.parse().ok()?;
        let address = member["address"].as_str()?.parse().ok()?;
        Some(Remote { id, name: member["name"].as_str()?.to_owned(), address })
    };
    let members = status["members"].as_array().into_iter().flatten();
    let others = members.filter(|it| it["alive"] == true && fleet.selector.node.is_none());
    let asked = fleet.node.lock().clone();
    Ok([asked].into_iter().chain(others.filter_map(remote)).collect())
}

/// Shows the lines of one node until its stream ends, and returns its id. `reported` has the nodes
/// whose failure has been told.
async fn follow(
    fleet: &Fleet,
    node: Remote,
    show: Show<'_>,
    reported: &RefCell<OrdSet<NodeId>>,
) -> Result<NodeId, Failure> {
    let stream = match fleet.client.request(&node, Request::Monitor).await {
        Ok(stream) => stream,
        Err(reason) => {
            if reported.borrow_mut().insert(node.id) {
                remark(&format!("the commands of node {} are missing: {reason}", node.name));
            }
            return Ok(node.id);
        }
    };
    let mut reader = BufReader::with_capacity(CHUNK_BYTES, stream);
    let mut lines = String::new();
    read_line(&mut reader, &mut lines).await;
    let process = plain(std::mem::take(&mut lines).trim_end());
    remark(&format!("following {process}"));
    while read_line(&mut reader, &mut lines).await {
        if !reader.buffer().contains(&b'\n') {
            show(&process, &std::mem::take(&mut lines))?;
            tokio::task::yield_now().await;
        }
    }
    remark(&format!("lost the connection to {process}; its later commands are missing"));
    reported.borrow_mut().insert(node.id);
    Ok(node.id)
}

/// Appends a line. Returns `false` if the stream has ended instead.
async fn read_line(reader: &mut BufReader<ByteStream>, lines: &mut String) -> bool {
    let read = reader.take(LINE_BYTES_MAX).read_line(lines).await;
    matches!(read, Ok(1..)) && lines.ends_with('\n')
}
