//! Judges the health of the cluster. The status page, `quorate status`, `quorate doctor`, `/readyz`
//! and the alerts all show this verdict, and have no rules of their own.
//!
//! | file | answers |
//! |---|---|
//! | `processes.rs` | What has become of each process? |
//! | `troubles.rs` | What do the nodes report about themselves? |
//! | `pings.rs` | Which processes answer the status page late, or not at all? |
//! | `margin.rs` | Does the cluster survive as many failures as its machines should allow? |
//! | `notices.rs` | What should the operator be told, and do? |
//!
//! This file gathers the [`Facts`], from which the last two decide without any I/O. Invariants: a
//! verdict asks no other node and needs no leader, and nothing but reports depends on it.

mod margin;
mod notices;
mod pings;
mod processes;
#[cfg(test)]
mod tests;
mod troubles;

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::time::{beat, timeouts};
use quorate_data::command::settings::Setting;
use quorate_data::keyspace::Usage;
use serde::Serialize;
use tokio::time::Instant;

use self::margin::PastSize;
use self::pings::Pings;
use self::processes::Process;
use self::troubles::{Complaint, Losses};
pub(super) use self::troubles::{Trouble, own_troubles};
use crate::node::Node;
use crate::node::config::LostMajority;
use crate::node::fleet::ListedSeed;
use crate::node::status::{HealthStatus, NodeStatus, Notice, Severity};

/// What the verdict remembers between two calls.
#[derive(Debug, Default)]
pub(super) struct HealthWatch {
    pub(super) pings: Pings,
    losses: Mutex<Losses>,
    past_size: Mutex<PastSize>,
}

/// How the survivors go on when most voters are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fallback {
    /// They wait for the voters, or for the operator.
    Wait,
    /// They take the lease in the store.
    Store,
    /// They continue after this time, because of `lost_majority=continue`.
    After(Duration),
}

/// All that the verdict depends on.
#[derive(Debug)]
struct Facts<'a> {
    node: &'a NodeStatus,
    processes: &'a [Process],
    complaints: Vec<Complaint>,
    has_leader: bool,
    voters: usize,
    /// The most voters that the settings allow.
    voters_max: usize,
    seeds: Vec<ListedSeed>,
    /// How many nodes must meet to begin a cluster, or 0 if the seeds decide that.
    bootstrap_expect: usize,
    /// Whether the cluster had three machines or more until a short time ago.
    has_shrunk: bool,
    fallback: Fallback,
    is_durable: bool,
    /// `None` if the state may be full, because keys can be evicted.
    usage: Option<Usage>,
    now_ms: u64,
}

/// The verdict, with what the status and the page show beside it.
#[derive(Debug, Serialize)]
pub(super) struct Assessment {
    pub(super) health: HealthStatus,
    /// Sorted by id.
    pub(super) processes: Vec<Process>,
    #[serde(skip)]
    pub(super) problems: Vec<String>,
    #[serde(skip)]
    machines: usize,
}

/// Judges the cluster as `node` sees it now. The cost grows with the number of members.
pub(super) fn assess(node: &Node, own: &NodeStatus, raft: &quorate_cluster::Status) -> Assessment {
    let consensus = node.consensus();
    let cluster = &node.config().cluster;
    let mut complaints = troubles::gather(node);
    let processes = processes::gather(node, own, raft, &complaints);
    // What a process said before it ended is no longer true. One that is still joining has its own
    // log and status for its problems.
    let is_heard = |it: &Process| it.state.is_up() && it.session.is_some();
    complaints.retain(|complaint| {
        complaint.node == own.id
            || processes.iter().any(|it| it.id == complaint.node && is_heard(it))
    });
    let target = node.settings().count(Setting::VotersTarget);
    let may_grow = cluster.is_fleet() && target == 3;
    let facts = Facts {
        node: own,
        processes: &processes,
        complaints,
        has_leader: consensus.has_leader(),
        voters: raft.voters.len(),
        voters_max: if may_grow { cluster.voters_max.into() } else { target },
        seeds: node.fleet().listed_seeds(),
        bootstrap_expect: if cluster.is_fleet() { 0 } else { cluster.bootstrap_expect.into() },
        has_shrunk: node.0.health.past_size.lock().has_shrunk(Instant::now()),
        fallback: match cluster.lost_majority {
            _ if consensus.store_status().is_some() => Fallback::Store,
            LostMajority::Continue => Fallback::After(cluster.lost_majority_after),
            LostMajority::Wait => Fallback::Wait,
        },
        is_durable: consensus.is_durable(),
        usage: (!consensus.is_evictable()).then(|| consensus.usage()),
        now_ms: node.0.recorder.history().now().as_millis(),
    };
    let (health, problems) = notices::judge(&facts);
    let machines = margin::machines(&facts);
    Assessment { health, processes, problems, machines }
}

fn assess_now(node: &Node) -> Assessment {
    let raft = node.consensus().brief_status();
    assess(node, &node.node_status_from(&raft), &raft)
}

/// Returns the verdict, and the processes that the status page lists.
pub(super) fn for_page(node: &Node) -> Assessment {
    let mut assessment = assess_now(node);
    assessment.processes.retain(|it| it.is_listed);
    assessment
}

/// Shares this node's troubles with the others, and logs a loss of margin that outlasts a restart.
pub(super) async fn run(node: Node) {
    let watch = &node.0.health;
    let mut shared = troubles::Shared::default();
    let mut next_review = Instant::now();
    let mut short_since = None;
    let mut is_logged = false;
    loop {
        beat::next(timeouts::REVIEW_INTERVAL).await;
        let now = Instant::now();
        watch.losses.lock().count(&node, now);
        shared.update(&node).await;
        if now < next_review || !node.has_copy() {
            continue;
        }
        next_review = now + timeouts::CATCH_UP_TIMEOUT;
        let Assessment { health, machines, .. } = assess_now(&node);
        watch.past_size.lock().record(machines, now);
        let is_short = |it: &&Notice| it.subject == "margin" && it.severity >= Severity::Warning;
        let Some(notice) = health.notices.iter().find(is_short) else {
            (short_since, is_logged) = (None, false);
            continue;
        };
        let has_lasted = now - *short_since.get_or_insert(now) >= timeouts::WARNING_INTERVAL;
        if has_lasted && !std::mem::replace(&mut is_logged, true) {
            tracing::warn!("{}", notices::as_problem(notice));
        }
    }
}
