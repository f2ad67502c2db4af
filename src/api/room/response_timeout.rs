//! Ends a player's connection (a *seat*) with an error when its game room has not answered for too
//! long. One task checks all seats of a node.
//!
//! Invariant: a seat that is connected and waits for nothing is never ended, unless its own process
//! has lost the cluster.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::failure::OF_WHOLE_ROOM;
use super::kind::Kind;
use super::paths::Paths;
use super::queues::Queues;
use crate::api::error::Blame;
use crate::api::{Error, ErrorKind};
use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// With one or two voters, the others cannot go on without this process. So its players would be no
/// better off elsewhere, and wait this long.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The seats that the task has yet to take up, or `None` while there is no task.
#[derive(Debug, Default)]
pub(super) struct Watchlist(Mutex<Option<Vec<Watch>>>);

#[derive(Debug)]
struct Watch {
    queues: Arc<Queues>,
    response_timeout: Duration,
    save_interval: Duration,
    heard: u64,
    since: Instant,
    /// Gets the time that the seat has waited.
    end: oneshot::Sender<Duration>,
}

/// Returns the error with which the seat of `queues` is to end.
pub(super) async fn await_end(kind: &Kind, room: &str, queues: &Arc<Queues>) -> Error {
    let Kind { node, rules, .. } = kind;
    let (end, waited) = oneshot::channel();
    let watch = Watch {
        queues: Arc::clone(queues),
        response_timeout: rules.response_timeout(),
        save_interval: rules.save_interval,
        heard: 0,
        since: Instant::now(),
        end,
    };
    let start_task = || {
        node.spawn("patience of seats", run(node.clone()));
        Vec::new()
    };
    Paths::of(node).watchlist.0.lock().get_or_insert_with(start_task).push(watch);
    let seconds = waited.await.unwrap_or_default().as_secs();
    if let Some(why) = &queues.state.lock().obstacle {
        let text = format!("FAILED in '{room}': {why}{OF_WHOLE_ROOM}");
        return Error::new(ErrorKind::Refused, text).with_blame(Some(Blame::Room));
    }
    let has_leader = node.consensus().has_leader();
    let why = if has_leader { "" } else { "; this process cannot reach the cluster" };
    let text = format!("the room '{room}' has not answered in {seconds} s{why}");
    Error::new(ErrorKind::Unavailable, text)
}

/// Returns once the node has no seat.
async fn run(node: Node) {
    let mut watches = Vec::new();
    let mut had_leader = true;
    while take_up(&node, &mut watches) {
        sleep(CHECK_INTERVAL).await;
        let now = Instant::now();
        let has_leader = node.consensus().has_leader();
        let is_back = !std::mem::replace(&mut had_leader, has_leader) && has_leader;
        let is_outage = !has_leader && node.status().voters.len() <= 2;
        for index in (0..watches.len()).rev() {
            let watch = &mut watches[index];
            if is_back {
                watch.since = now;
            }
            let Some(limit) = watch.update(now, has_leader) else {
                watches.swap_remove(index);
                continue;
            };
            let waited = now - watch.since;
            if waited >= limit && (!is_outage || waited >= OUTAGE_TIMEOUT) {
                let _has_ended = watches.swap_remove(index).end.send(waited).is_err();
            }
            if index.is_multiple_of(16) {
                consume_budget().await;
            }
        }
    }
}

/// Adds the new seats to `watches`. Returns `false` if the task is to end.
fn take_up(node: &Node, watches: &mut Vec<Watch>) -> bool {
    let mut new = Paths::of(node).watchlist.0.lock();
    watches.append(&mut new.take().unwrap_or_default());
    *new = (!watches.is_empty()).then(Vec::new);
    new.is_some()
}

impl Watch {
    /// Returns how long the seat may wait, or `None` if it has ended.
    fn update(&mut self, now: Instant, has_leader: bool) -> Option<Duration> {
        let state = self.queues.state.lock();
        let waits = !state.is_connected() || state.is_closed || !state.inputs.is_empty();
        let has_news = std::mem::replace(&mut self.heard, state.heard) != state.heard;
        if has_news || has_leader && !waits {
            self.since = now;
        }
        // A room answers an input with its next save at the latest.
        let interval = if state.is_connected() { self.save_interval } else { Duration::ZERO };
        (!state.has_ended()).then(|| self.response_timeout.saturating_add(interval))
    }
}
