//! Workers and their jobs: elements that are pushed to a list, or added to a sorted set, and taken off it by blocking pops; or entries
//! of a stream, which are removed when a consumer has got them.
//!
//! Owns the promise that an element whose push was answered is delivered at least once or still where it was. Invariant: an
//! element counts as delivered as soon as its worker's wait has returned, with nothing in between that could fail.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate::command::{Command, Operation, Reply};
use tokio::time::{Instant, sleep, timeout};

use super::super::setup::odds;
use super::ground::Ground;
use crate::harness::chance::Chance;

/// How jobs are added, with the job at the end, and how all that are left are seen.
const QUEUES: [(&str, &str); 3] = [
    ("LPUSH jobs", "LRANGE jobs 0 -1"),
    ("ZADD ranked 1", "ZRANGE ranked 0 -1"),
    ("XADD work * job", "XRANGE work - +"),
];
/// How they are taken.
const POPS: [&str; 6] = [
    READ,
    "XAUTOCLAIM work group worker 1000 0",
    "BRPOP jobs 0",
    "BLMPOP 0 1 jobs LEFT COUNT 3",
    "BZPOPMIN ranked 0",
    "BZMPOP 0 1 ranked MAX COUNT 3",
];
/// How a consumer takes entries. It waits for them.
const READ: &str = "XREADGROUP GROUP group worker COUNT 3 BLOCK 0 STREAMS work >";
/// The longest time between two operations of a worker.
const PAUSE_MAX: Duration = Duration::from_millis(400);
/// How often is looked for what is missing at the end.
const LOOK: Duration = Duration::from_millis(100);

/// What became of all jobs.
#[derive(Debug, Default)]
pub struct Jobs(Mutex<Book>);

#[derive(Debug, Default)]
struct Book {
    pushed: BTreeSet<String>,
    delivered: BTreeSet<String>,
}

impl Jobs {
    fn book(&self) -> MutexGuard<'_, Book> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Those that are neither delivered nor among those that are left.
    fn missing(&self, left: &BTreeSet<String>) -> Vec<String> {
        let book = self.book();
        let open = book.pushed.difference(&book.delivered);
        open.filter(|job| !left.contains(*job)).cloned().collect()
    }
}

/// Pushes jobs and works on some until the process leaves or the load ends.
pub(super) async fn run(
    node: Node,
    ground: Ground,
    leaves: Arc<AtomicBool>,
    patience: Duration,
    mut chance: Chance,
) {
    node.ready().await;
    while !ground.is_stopping() && !leaves.load(Ordering::Relaxed) {
        let under_way = ground.begin();
        if odds(&mut chance, 50) {
            let (push, _) = chance.pick(&QUEUES).unwrap_or(QUEUES[0]);
            add(&node, &ground, push, patience).await;
        } else {
            let pop = chance.pick(&POPS).unwrap_or(POPS[0]);
            // Some go away while they wait.
            let patience = chance.between(Duration::from_millis(1), patience);
            take(&node, &ground, pop, patience).await;
        }
        drop(under_way);
        sleep(chance.between(Duration::ZERO, PAUSE_MAX)).await;
    }
}

async fn add(node: &Node, ground: &Ground, push: &str, patience: Duration) {
    let job = ground.value().to_string();
    let Some(command) = command(&format!("{push} {job}")) else { return };
    if let Ok(Ok(Reply::Integer(_) | Reply::Bulk(_))) =
        timeout(patience, node.command(command)).await
    {
        ground.jobs().book().pushed.insert(job);
    }
}

async fn take(node: &Node, ground: &Ground, pop: &str, patience: Duration) {
    let Some(command) = command(pop) else { return };
    if pop.starts_with('X') {
        return take_entries(node, ground, command, patience).await;
    }
    let waiting = node.wait(Operation::new(0, command), std::future::pending());
    if let Ok(Ok(Reply::Array(taken))) = timeout(patience, waiting).await {
        // The first is the key.
        ground.jobs().book().delivered.extend(taken.iter().skip(1).flat_map(texts));
    }
}

/// Takes entries of the stream, and then removes them. A client that goes away in between leaves them there.
async fn take_entries(node: &Node, ground: &Ground, read: Command, patience: Duration) {
    let ask = async |command: Command| {
        if command.is_blocking() {
            return node.wait(Operation::new(0, command), std::future::pending()).await;
        }
        node.command(command).await
    };
    // It is there already, except for the first worker.
    if let Some(create) = command("XGROUP CREATE work group 0 MKSTREAM") {
        drop(timeout(patience, ask(create)).await);
    }
    let Ok(Ok(Reply::Keyed(taken) | Reply::Array(taken))) = timeout(patience, ask(read)).await
    else {
        return;
    };
    // The first is the key, or the ID with which XAUTOCLAIM goes on. Some of the other texts are IDs, which are no jobs.
    let texts: Vec<_> = taken.iter().skip(1).flat_map(texts).collect();
    ground.jobs().book().delivered.extend(texts.iter().cloned());
    let ids = texts.iter().filter(|text| text.contains('-'));
    for remove in ids.filter_map(|id| command(&format!("XDEL work {id}"))) {
        drop(timeout(patience, ask(remove)).await);
    }
}

/// Looks at the end whether a job is missing.
pub async fn check(node: &Node, ground: &Ground, within: Duration) {
    let until = Instant::now() + within;
    loop {
        let mut left = BTreeSet::new();
        for range in QUEUES.iter().filter_map(|(_, range)| command(range)) {
            left.extend(node.command(range).await.iter().flat_map(texts));
        }
        let missing = ground.jobs().missing(&left);
        if missing.is_empty() {
            return;
        }
        if Instant::now() >= until {
            return ground
                .find(format!("jobs that nobody got and that are not there: {missing:?}"));
        }
        sleep(LOOK).await;
    }
}

fn command(words: &str) -> Option<Command> {
    let words: Vec<Bytes> = words.split(' ').map(|word| word.to_owned().into()).collect();
    Command::parse(&words).ok()
}

/// All strings in a reply.
fn texts(reply: &Reply) -> Vec<String> {
    if let Reply::Array(items) = reply {
        return items.iter().flat_map(texts).collect();
    }
    let text = if let Reply::Bulk(text) = reply { Some(text) } else { None };
    text.map(|text| String::from_utf8_lossy(text).into_owned()).into_iter().collect()
}
