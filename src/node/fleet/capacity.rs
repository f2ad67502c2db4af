//! Warns if the data has grown too large to be copied to another node in the time that a platform
//! allows for a shutdown.
//!
//! Light nodes (those without a copy of the state) may have to take over a copy. So they measure
//! how fast they receive it, and announce that rate and their machine to the replicas. Invariant:
//! only a few light nodes measure their rate, each once for every doubling of the state.

use std::time::Duration;

use bytesize::ByteSize;
use futures_util::StreamExt;
use quorate_base::ordered::OrdMap;
use quorate_base::time::beat;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::Fleet;
use crate::node::Node;
use crate::node::monitoring::operator::{self, Request};
use crate::node::peers::claimed_facts;

const CLAIM_PREFIX: &[u8] = b"\0quorate:capacity:";
/// The time between the signal and the kill that most platforms give a process.
const USUAL_GRACE: Duration = Duration::from_secs(30);
/// A smaller state is handed over in time on any usable link, and gives no reliable rate.
const MEASURED_BYTES_MIN: u64 = 8 << 20;
/// A measurement ends after this many bytes or this time.
const SAMPLE_BYTES: usize = 32 << 20;
const SAMPLE_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// A rate that is too low is measured again after this time, because the load may have passed.
const REMEASURE_AFTER: Duration = Duration::from_secs(300);

/// A node's fitness to take over a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Capacity {
    /// A hash of the kernel's boot id, unless `node.host` is set.
    pub(super) machine: Option<u64>,
    /// The bytes of state per second that the node last received.
    pub(super) copy_rate: Option<u64>,
}

/// Measures and announces this node's capacity, until the node ends.
pub(in crate::node) async fn run(node: Node) {
    let own = node.0.fleet.capacity.subscribe();
    tokio::select! {
        biased;
        () = node.ends() => {}
        () = claimed_facts::announce(&node, CLAIM_PREFIX, own) => {}
        () = measure(&node) => {}
    }
}

async fn measure(node: &Node) {
    let consensus = node.consensus();
    let set_rate = |rate| node.0.fleet.capacity.send_modify(|own| own.copy_rate = Some(rate));
    let mut previous_size = 0;
    let mut last_transfer = None;
    // The size of the state at the last measurement, and its time.
    let mut measured = (0, Instant::now());
    loop {
        beat::next(POLL_INTERVAL).await;
        let size = consensus.usage().used;
        // A measurement during a bulk load would compete with it.
        let is_steady = size <= std::mem::replace(&mut previous_size, size) / 8 * 9;
        let transfer = consensus.last_transfer().filter(|(bytes, _)| *bytes >= MEASURED_BYTES_MIN);
        if let Some((bytes, time)) = transfer.filter(|_| transfer != last_transfer) {
            last_transfer = transfer;
            measured = (bytes, Instant::now());
            set_rate(rate_of(bytes, time));
        }
        let rate = node.0.fleet.capacity.borrow().copy_rate;
        let is_slow = rate.is_some_and(|rate| transfer_time(size, rate) > USUAL_GRACE);
        let is_due = size / 2 >= measured.0 || is_slow && measured.1.elapsed() > REMEASURE_AFTER;
        if size >= MEASURED_BYTES_MIN && is_steady && is_due && is_sampled(node.fleet()) {
            measured = (size, Instant::now());
            if let Some(rate) = sample_rate(node).await {
                set_rate(rate);
            }
        }
    }
}

/// Returns `true` for the oldest few light nodes, if they may get a copy.
fn is_sampled(fleet: &Fleet) -> bool {
    let consensus = &fleet.consensus;
    // A backup is encoded on a thread, which a simulation does not have.
    let is_simulated = fleet.folder.is_none();
    !is_simulated
        && consensus.is_promotable()
        && consensus.meeting_points().1.contains(&fleet.address())
}

/// Fetches the beginning of a backup from the gateway, and returns its bytes per second.
async fn sample_rate(node: &Node) -> Option<u64> {
    let chunks = timeout(USUAL_GRACE, operator::backup(node, Request::Backup)).await;
    let mut chunks = chunks.ok()?.ok().filter(|_| !node.has_copy())?;
    let started = Instant::now();
    let mut bytes = 0;
    while bytes < SAMPLE_BYTES
        && let Ok(Some(chunk)) = timeout_at(started + SAMPLE_TIME, chunks.next()).await
    {
        bytes += chunk.ok()?.len();
    }
    (bytes > 0).then(|| rate_of(bytes as u64, started.elapsed()))
}

fn rate_of(bytes: u64, time: Duration) -> u64 {
    let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    bytes.saturating_mul(1_000) / millis.max(1)
}

fn transfer_time(bytes: u64, rate: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) / rate.max(1))
}

/// Passes the announced machines to consensus. Returns a problem if the slowest node would need too
/// long to receive the state. A light node knows only its own rate.
pub(super) fn review(fleet: &Fleet) -> Option<String> {
    let mut machines = OrdMap::new();
    let own_rate = fleet.capacity.borrow().copy_rate;
    let mut slowest = own_rate.map(|rate| (rate, fleet.address()));
    if !fleet.consensus.is_light() {
        claimed_facts::visit(
            &fleet.consensus,
            CLAIM_PREFIX,
            |id, placement, capacity: Capacity| {
                machines.extend(capacity.machine.map(|machine| (id, machine)));
                let rate = capacity.copy_rate.map(|rate| (rate, placement.address));
                slowest = slowest.into_iter().chain(rate).min();
            },
        );
    }
    fleet.consensus.set_claimed_machines(machines);
    // Where every node has a copy, a leave moves only votes.
    let (rate, address) = slowest.filter(|_| fleet.members.has_light_nodes())?;
    let size = fleet.consensus.usage().used;
    let seconds = Some(transfer_time(size, rate)).filter(|it| *it > USUAL_GRACE)?.as_secs();
    // Several successors share the link and the processor of a source.
    let allowed = seconds.saturating_mul(2).div_ceil(10).saturating_mul(10);
    Some(format!(
        "the state is too large to hand over in {USUAL_GRACE:?}: its {} take {seconds} s at the {}/s that the node at {address} has measured. Allow {allowed} s between the signal and the kill, or a scale-down can lose the state",
        ByteSize(size),
        ByteSize(rate),
    ))
}
