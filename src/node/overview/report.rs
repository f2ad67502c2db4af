//! The figures that a node reports about itself for the status page: its state, memory, CPU time,
//! lag, traffic and problems.
//!
//! Other versions read this JSON, so fields are added but never renamed. Invariant: its size does
//! not grow with the cluster, except for links with problems.

use serde::Serialize;

use crate::node::Node;
use crate::node::monitoring::system;
use crate::node::status::{
    ManagerStatus, MessagesStatus, PeerStreamStatus, RaftStatus, RequestsStatus, State,
    SubscribersStatus,
};

const UNHEALTHY_LINKS_MAX: usize = 10;
const SLOW_SUBSCRIBERS_MAX: usize = 5;
const CHANNEL_CHARS_MAX: usize = 100;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    name: String,
    version: &'static str,
    copy: bool,
    gateway: Option<String>,
    /// The number of light nodes attached to this gateway.
    served: usize,
    state: State,
    reason: Option<String>,
    stalled_ms: Option<u64>,
    /// The report's time in Unix milliseconds, by the node's clock.
    at_ms: u64,
    started_ms: u64,
    /// The process's resident memory in bytes.
    memory: Option<u64>,
    memory_machine: Option<u64>,
    /// Milliseconds of processor time since the process began.
    processor_ms: Option<u64>,
    raft: RaftStatus,
    /// The 99th percentile of the delay from an entry's timestamp to its application. Zero on
    /// voters.
    delay_ms: u64,
    lag_entries: u64,
    requests: RequestsStatus,
    messages: MessagesStatus,
    subscribers: SubscribersStatus,
    slow: Vec<SlowSubscriber>,
    links: Vec<Link>,
    manager: Option<ManagerStatus>,
    problems: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    store_age_ms: Option<u64>,
    /// A change counter for the node's history.
    happenings: u64,
}

/// A subscriber that is lagging or has lost messages.
#[derive(Debug, Serialize)]
struct SlowSubscriber {
    channel: String,
    subscriptions: usize,
    queued: u64,
    lost: u64,
}

/// A link to another node that is down, or has lost messages.
#[derive(Debug, Serialize)]
struct Link {
    peer: String,
    up: bool,
    queued_bytes: u64,
    dropped: u64,
    missed: u64,
}

impl Link {
    fn if_unhealthy(peer_stream: &PeerStreamStatus) -> Option<Self> {
        let PeerStreamStatus { up, queued_bytes, dropped, missed, .. } = *peer_stream;
        let is_healthy = up && dropped == 0 && missed == 0;
        (!is_healthy).then(|| Self {
            peer: peer_stream.peer.to_string(),
            up,
            queued_bytes,
            dropped,
            missed,
        })
    }
}

pub(super) fn local_report(node: &Node) -> Report {
    let status = node.status_with(false);
    let memory = system::Memory::read();
    let processor = system::processor_time().map(|[system, user]| system + user);
    let millis = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(0);
    let slow = node.pubsub().slowest(SLOW_SUBSCRIBERS_MAX).into_iter().map(|slow| SlowSubscriber {
        channel: String::from_utf8_lossy(&slow.name).chars().take(CHANNEL_CHARS_MAX).collect(),
        subscriptions: slow.subscriptions,
        queued: slow.queue.queued,
        lost: slow.queue.counters.lost_slow,
    });
    Report {
        name: status.node.name,
        version: env!("CARGO_PKG_VERSION"),
        copy: status.node.copy,
        gateway: status.node.gateway.map(|id| id.to_string()),
        served: status.counts.served,
        state: status.node.state,
        reason: status.node.reason,
        stalled_ms: status.node.stalled_ms,
        at_ms: node.0.recorder.history().now().as_millis(),
        started_ms: node.0.started.as_millis(),
        memory: memory.resident,
        memory_machine: memory.machine,
        processor_ms: processor.map(millis),
        raft: status.raft,
        delay_ms: status.follow.delay_p99_ms,
        lag_entries: status.follow.lag_entries,
        requests: status.requests,
        messages: status.messages,
        subscribers: status.subscribers,
        slow: slow.collect(),
        links: status
            .lanes
            .iter()
            .filter_map(Link::if_unhealthy)
            .take(UNHEALTHY_LINKS_MAX)
            .collect(),
        manager: status.manager,
        problems: status.problems,
        store_age_ms: status.store.and_then(|it| it.copy_age_ms),
        happenings: node.0.recorder.history().change_count()
            + node.consensus().decisions().len() as u64,
    }
}
