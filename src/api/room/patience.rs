//! Ends a seat that has waited too long for its room.
//!
//! Invariant: a seat that is connected and waits for nothing is never ended, unless its own process
//! has lost the cluster.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::kind::Kind;
use super::queues::Queues;
use crate::api::{Error, ErrorKind};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// With one or two voters, the others cannot go on without this process. So its players would be no
/// better off elsewhere, and wait this long.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Returns the error with which the seat of `queues` is to end.
pub(super) async fn await_end(kind: &Kind, room: &str, queues: &Queues) -> Error {
    let Kind { node, rules, .. } = kind;
    let mut heard = 0;
    let mut since = Instant::now();
    let mut had_leader = true;
    loop {
        sleep(CHECK_INTERVAL).await;
        let has_leader = node.consensus().has_leader();
        let state = queues.state.lock();
        let waits = !state.is_connected || state.is_closed || !state.inputs.is_empty();
        let has_news = std::mem::replace(&mut heard, state.heard) != heard;
        let is_back = !std::mem::replace(&mut had_leader, has_leader) && has_leader;
        if has_news || is_back || has_leader && !waits {
            since = Instant::now();
        }
        // A room answers an input with its next save at the latest.
        let interval = if state.is_connected { rules.save_interval } else { Duration::ZERO };
        let obstacle = state.obstacle.clone();
        drop(state);
        let limit = rules.patience().saturating_add(interval);
        let waited = since.elapsed();
        if waited < limit
            || !has_leader && waited < OUTAGE_TIMEOUT && node.status().voters.len() <= 2
        {
            continue;
        }
        let seconds = waited.as_secs();
        return match obstacle {
            Some(why) => Error::new(ErrorKind::Refused, format!("FAILED in '{room}': {why}")),
            None => {
                let why = if has_leader { "" } else { "; this process cannot reach the cluster" };
                let text = format!("the room '{room}' has not answered in {seconds} s{why}");
                Error::new(ErrorKind::Unavailable, text)
            }
        };
    }
}
