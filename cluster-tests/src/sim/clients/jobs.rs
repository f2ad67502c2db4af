//! Job queues on a list, a sorted set and a stream, consumed by blocking commands.
//!
//! Every acknowledged job must be delivered at least once or still be queued. A job counts as
//! delivered as soon as the wait returns, with no fallible step in between.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate_data::command::{Command, Operation, Reply};
use tokio::time::{Instant, sleep, timeout};

use super::super::setup::odds;
use super::context::ClientCtx;
use crate::harness::rng::Rng;

/// For each queue, the prefix of its push command and the command that lists its jobs.
const QUEUES: [(&str, &str); 3] = [
    ("LPUSH jobs", "LRANGE jobs 0 -1"),
    ("ZADD ranked 1", "ZRANGE ranked 0 -1"),
    ("XADD work * job", "XRANGE work - +"),
];
/// The commands that consume jobs.
const POPS: [&str; 6] = [
    BLOCKING_STREAM_READ,
    "XAUTOCLAIM work group worker 1000 0",
    "BRPOP jobs 0",
    "BLMPOP 0 1 jobs LEFT COUNT 3",
    "BZPOPMIN ranked 0",
    "BZMPOP 0 1 ranked MAX COUNT 3",
];
const BLOCKING_STREAM_READ: &str = "XREADGROUP GROUP group worker COUNT 3 BLOCK 0 STREAMS work >";
/// The longest time between two operations of a worker.
const PAUSE_MAX: Duration = Duration::from_millis(400);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The record of pushed and delivered jobs.
#[derive(Debug, Default)]
pub struct Jobs(Mutex<JobLog>);

#[derive(Debug, Default)]
struct JobLog {
    pushed: BTreeSet<String>,
    delivered: BTreeSet<String>,
}

impl Jobs {
    fn lock(&self) -> MutexGuard<'_, JobLog> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the acknowledged jobs that are neither delivered nor still `queued`.
    fn missing(&self, queued: &BTreeSet<String>) -> Vec<String> {
        let log = self.lock();
        let undelivered = log.pushed.difference(&log.delivered);
        undelivered.filter(|job| !queued.contains(*job)).cloned().collect()
    }
}

/// Pushes and consumes jobs until the process leaves or the load ends.
pub(super) async fn run(
    node: Node,
    ctx: ClientCtx,
    leaving: Arc<AtomicBool>,
    max_wait: Duration,
    mut rng: Rng,
) {
    node.ready().await;
    while !ctx.is_stopping() && !leaving.load(Ordering::Relaxed) {
        let in_flight = ctx.begin();
        if odds(&mut rng, 50) {
            let (push, _) = rng.pick(&QUEUES).unwrap_or(QUEUES[0]);
            push_job(&node, &ctx, push, max_wait).await;
        } else {
            let pop = rng.pick(&POPS).unwrap_or(POPS[0]);
            // Use a random timeout so that some workers give up while blocked.
            let max_wait = rng.between(Duration::from_millis(1), max_wait);
            pop_jobs(&node, &ctx, pop, max_wait).await;
        }
        drop(in_flight);
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
    }
}

async fn push_job(node: &Node, ctx: &ClientCtx, push: &str, max_wait: Duration) {
    let job = ctx.next_value().to_string();
    let Some(command) = command(&format!("{push} {job}")) else { return };
    if let Ok(Ok(Reply::Integer(_) | Reply::Bulk(_))) =
        timeout(max_wait, node.command(command)).await
    {
        ctx.jobs().lock().pushed.insert(job);
    }
}

async fn pop_jobs(node: &Node, ctx: &ClientCtx, pop: &str, max_wait: Duration) {
    let Some(command) = command(pop) else { return };
    if pop.starts_with('X') {
        return consume_stream(node, ctx, command, max_wait).await;
    }
    let waiting = node.wait(Operation::new(0, command), std::future::pending());
    if let Ok(Ok(Reply::Array(items))) = timeout(max_wait, waiting).await {
        // Skip the key.
        ctx.jobs().lock().delivered.extend(items.iter().skip(1).flat_map(texts));
    }
}

/// Reads stream entries and then deletes them. They remain if the client dies in between.
async fn consume_stream(node: &Node, ctx: &ClientCtx, read: Command, max_wait: Duration) {
    let send = async |command: Command| {
        if command.is_blocking() {
            return node.wait(Operation::new(0, command), std::future::pending()).await;
        }
        node.command(command).await
    };
    // Ignore the result: the group already exists for all but the first worker.
    if let Some(create) = command("XGROUP CREATE work group 0 MKSTREAM") {
        drop(timeout(max_wait, send(create)).await);
    }
    let Ok(Ok(Reply::Keyed(items) | Reply::Array(items))) = timeout(max_wait, send(read)).await
    else {
        return;
    };
    // Skip the key or XAUTOCLAIM's cursor. The rest includes entry IDs, which match no job.
    let texts: Vec<_> = items.iter().skip(1).flat_map(texts).collect();
    ctx.jobs().lock().delivered.extend(texts.iter().cloned());
    let ids = texts.iter().filter(|text| text.contains('-'));
    for remove in ids.filter_map(|id| command(&format!("XDEL work {id}"))) {
        drop(timeout(max_wait, send(remove)).await);
    }
}

/// Reports the jobs that are still missing after `within`.
pub async fn check(node: &Node, ctx: &ClientCtx, within: Duration) {
    let until = Instant::now() + within;
    loop {
        let mut queued = BTreeSet::new();
        for range in QUEUES.iter().filter_map(|(_, range)| command(range)) {
            queued.extend(node.command(range).await.iter().flat_map(texts));
        }
        let missing = ctx.jobs().missing(&queued);
        if missing.is_empty() {
            return;
        }
        if Instant::now() >= until {
            return ctx.report(format!("jobs that nobody got and that are not there: {missing:?}"));
        }
        sleep(POLL_INTERVAL).await;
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
