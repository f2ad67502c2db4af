//! Saves the writes of the losing side after a split brain. When two clusters of one deployment
//! meet, one *yields* and joins the other, the *winner*. Its changes are then merged into the
//! winner, and conflicts are saved to files.
//!
//! Invariant: a merge ends only when every change is in the state or in a file.
//!
//! | question | file |
//! |---|---|
//! | which side yields | `src/cluster/recovery/machine/decision` |
//! | the rules for keys, claims, libraries, users and settings, and their limits | `src/data/keyspace/snapshot/merge.rs` |
//! | the files with the conflicts | `merge_files.rs` |
//! | why a machine that returns with an old copy does not repeat a merge | `merge_marker.rs` |
//! | how a Redis port that had users stays closed if the winner has none | `src/node/redis_clients/users.rs` |
//!
//! `docs/fleet/recovery.md` says how a fleet can split, and what an operator does with the files.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::FormationId;
use quorate_base::ordered::OrdSet;
use quorate_base::task;
use quorate_base::time::timeouts;
use quorate_cluster::{DivergedState, Error};
use quorate_data::command::{Reply, Request};
use quorate_data::keyspace::Keyspace;
use quorate_data::keyspace::merge::{Carry, Difference, Item, Scope};
use quorate_net::gossip::Member;
use tokio::time::{Instant, sleep};

use super::Fleet;
use super::facts::MERGE_PROGRESS;
use super::merge_files::Unmerged;
use super::merge_marker::Marker;
use crate::node::{Claim, ClaimError, Node};

/// How long to wait for the other nodes of the losing cluster to yield.
const YIELD_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT;
/// How long to wait for a node with a newer copy to merge.
const DEFER_TIMEOUT: Duration = timeouts::TRANSFER_TIMEOUT.saturating_mul(2);
/// How many keys and bytes go into one log entry, unless one key is larger.
const BATCH_LIMITS: (usize, u64) = (256, 512 * 1024);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Gossips this node's copy of a yielded branch, and spawns the task that may merge it.
///
/// Only a state that has diverged is merged. An older copy of the winner's own history is just
/// replaced. The journal of a diverged state stays until its merge is done.
pub(super) async fn start(node: &Node, branch: DivergedState) {
    node.0.local_claims.carry_over_epoch(branch.keyspace.claims().last_epoch());
    if branch.keyspace.revision() <= branch.since {
        return;
    }
    let position = format!("{} {}", branch.formation, branch.applied);
    node.0.handles.membership.put(MERGE_PROGRESS, &format!("{position} open")).await;
    let node = node.clone();
    node.clone().spawn("merge", async move {
        let work = async {
            if wait_for_turn(node.fleet(), &branch).await {
                merge(&node, &branch).await;
                node.0.handles.membership.put(MERGE_PROGRESS, &format!("{position} done")).await;
            }
        };
        node.life().run_until_end(Box::pin(work)).await;
        // Keep `branch`, including its guard, alive until the merge ends.
        drop(branch);
    });
}

/// Returns the applied index of a member's copy of `formation`, and whether it is merged.
fn merge_progress(member: &Member, formation: FormationId) -> Option<(u64, bool)> {
    let mut words = member.facts.others.get(MERGE_PROGRESS)?.split(' ');
    (words.next()?.parse() == Ok(formation)).then_some(())?;
    Some((words.next()?.parse().ok()?, words.next()? == "done"))
}

/// Returns `true` once this node should merge, or `false` once another node has.
///
/// Each node that has yielded gossips `<formation> <applied index> open|done`, and the one with the
/// highest index merges.
async fn wait_for_turn(fleet: &Fleet, branch: &DivergedState) -> bool {
    let started = Instant::now();
    let rank = (branch.applied, fleet.id);
    loop {
        sleep(timeouts::RETRY_INTERVAL).await;
        let view = fleet.membership.view();
        let progress = |member: &Member| merge_progress(member, branch.formation);
        if view.values().filter_map(progress).any(|(applied, is_done)| is_done && applied >= rank.0)
        {
            return false;
        }
        let mut peers = view.values().filter(|it| it.alive && it.id != rank.1);
        let must_wait = peers.any(|member| {
            let is_on_branch = member.facts.formation == Some(branch.formation);
            let is_ahead = progress(member).is_some_and(|(applied, _)| (applied, member.id) > rank);
            is_on_branch && started.elapsed() < YIELD_TIMEOUT
                || is_ahead && started.elapsed() < DEFER_TIMEOUT
        });
        if !must_wait
            && fleet.consensus.has_leader()
            && fleet.consensus.confirm_read().await.is_ok()
        {
            return true;
        }
    }
}

/// Runs `work` on a blocking thread, or inline in a simulation.
async fn run_blocking<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if node.0.fleet.folder.is_none() {
        return Some(work());
    }
    task::spawn_blocking(work).await.ok()
}

struct MergeInputs {
    yielded: Keyspace,
    winner: Keyspace,
}

/// Merges `branch`, returning once all its changes are in the state or in a file.
pub(super) async fn merge(node: &Node, branch: &DivergedState) {
    let formation = branch.formation;
    let revision = branch.keyspace.revision();
    // Let this node's users file take effect first, so that its users do not count as conflicts.
    if node.0.acl.has_file() {
        let _timed_out = node.0.acl.await_users(node.consensus().deadline()).await;
    }
    let has_marker = !branch.is_replaced;
    let marker = if has_marker { Marker::acquire(node, formation).await } else { None };
    let (merged, begun) = if has_marker { Marker::read(node, formation) } else { (0, 0) };
    if revision <= merged {
        return;
    }
    let scope =
        Scope { fork: branch.since, merged, barred: begun, may_share_keys: branch.is_replaced };
    let (Difference { mut safe, mut conflicts, mut undone }, inputs) =
        compare(node, branch, scope).await;
    let may_apply = match &marker {
        Some(marker) => marker.raise(0, revision).await,
        None => false,
    };
    if !may_apply {
        conflicts.extend(std::mem::take(&mut safe));
    }
    let refused = apply_items(node, &inputs, &safe).await;
    let carried = safe.len().saturating_sub(refused.len());
    conflicts.extend(refused);
    undone.retain(|item, _| !conflicts.contains(item));
    drop(inputs.winner);
    let cause = match formation {
        FormationId::NONE => {
            "the fleet has started without the state that this machine had kept".to_owned()
        }
        _ if branch.is_replaced => format!("this cluster has replaced cluster {formation}"),
        _ => format!("cluster {formation} has yielded to this one"),
    };
    let mut text = format!("{cause}; {carried} of its changes were carried over");
    // Release the marker while saving conflicts, so that another node can merge if this one fails.
    let is_clean = conflicts.is_empty() && undone.is_empty();
    let marker = marker.filter(|_| is_clean);
    if !is_clean {
        let unmerged = Unmerged { state: inputs.yielded, conflicts, undone };
        text += &unmerged.summary();
        text = format!("{text}. {}", save_conflicts(node, branch, unmerged, &text).await);
        tracing::error!("{text}");
        node.fleet().report_incident(text.clone());
        node.0.recorder.record_trouble(&format!("healed {formation}"), text);
    } else if carried > 0 {
        tracing::warn!("{text}");
        node.0.recorder.record_trouble(&format!("healed {formation}"), text);
    }
    let marker = match marker {
        None if has_marker => Marker::acquire(node, formation).await,
        marker => marker,
    };
    if let Some(marker) = marker {
        marker.raise(revision, revision).await;
    }
}

async fn compare(node: &Node, branch: &DivergedState, scope: Scope) -> (Difference, MergeInputs) {
    loop {
        let mut yielded = branch.keyspace.fork();
        let mut winner = node.consensus().with_state(Keyspace::fork);
        let comparison = run_blocking(node, move || {
            yielded.end_all_sessions();
            winner.end_all_sessions();
            (yielded.difference(&winner, scope), MergeInputs { yielded, winner })
        });
        match comparison.await {
            Some(comparison) => return comparison,
            None => sleep(RETRY_DELAY).await,
        }
    }
}

/// Requests that share a log entry.
#[derive(Default)]
struct Batch {
    items: Vec<Item>,
    requests: Vec<Request>,
    bytes: u64,
}

impl Batch {
    /// Submits and clears the batch. Returns the items that the cluster has refused.
    async fn flush(&mut self, node: &Node) -> Vec<Item> {
        let Self { mut items, requests, .. } = std::mem::take(self);
        if items.is_empty() {
            return items;
        }
        let mut replies = loop {
            match node.consensus().submit(requests.clone()).await {
                Err(Error::TryAgain | Error::Unknown) => sleep(timeouts::RETRY_INTERVAL).await,
                replies => break replies.unwrap_or_default().into_iter(),
            }
        };
        items.retain(|_| matches!(replies.next(), None | Some(Reply::Error(_))));
        items
    }
}

/// Writes `items` to the cluster. Returns those that were rejected, or that would fill the state
/// beyond 63/64 of its size limit.
async fn apply_items(node: &Node, inputs: &MergeInputs, items: &OrdSet<Item>) -> Vec<Item> {
    let mut batch = Batch::default();
    let mut refused = Vec::new();
    for item in items {
        // A long run of refused items must not hold up the node.
        tokio::task::coop::consume_budget().await;
        let is_key = matches!(item, Item::Key(..));
        let carry = inputs.yielded.carry(item);
        let size = carry.as_ref().map_or(0, |(_, size)| *size);
        if !is_key
            || batch.items.len() >= BATCH_LIMITS.0
            || batch.bytes.saturating_add(size) > BATCH_LIMITS.1
        {
            refused.extend(batch.flush(node).await);
        }
        let bytes = batch.bytes.saturating_add(size);
        let fits = node.consensus().with_state(|state| {
            bytes <= state.space_for_merge() && state.admits(item, &inputs.yielded, &inputs.winner)
        });
        match carry.filter(|_| fits) {
            Some((Carry::Request(request), _)) => {
                batch.items.push(item.clone());
                batch.requests.push(request);
                batch.bytes = bytes;
                if !is_key {
                    refused.extend(batch.flush(node).await);
                }
            }
            Some((Carry::Claim { name, keep, state }, _)) => {
                let expected = inputs.winner.claims().saved(&name);
                if apply_claim(node, &name, keep, expected, state).await != Ok(true) {
                    refused.push(item.clone());
                }
            }
            None => refused.push(item.clone()),
        }
    }
    refused.extend(batch.flush(node).await);
    refused
}

/// Replaces an unowned name's saved state if it still equals `expected`. Returns `true` on success.
async fn apply_claim(
    node: &Node,
    name: &[u8],
    keep: Duration,
    expected: Option<Bytes>,
    state: Option<Bytes>,
) -> Result<bool, ClaimError> {
    // When deleting, use the default retention in case the deletion fails and the state stays.
    let keep = if state.is_some() { keep } else { Claim::KEEP };
    let claim = node.take_claim(name, keep, true).await?;
    let Some(claim) = claim.filter(|it| it.saved() == expected.as_ref()) else { return Ok(false) };
    match state {
        Some(state) => claim.release(Some(state)).await?,
        None => claim.finish().await?,
    }
    Ok(true)
}

/// Saves the conflicts in the machine's state folder, retrying until it succeeds. Returns a
/// sentence that names the files.
async fn save_conflicts(
    node: &Node,
    branch: &DivergedState,
    unmerged: Unmerged,
    report: &str,
) -> String {
    let Some(folder) = &node.0.fleet.folder else {
        return "They are lost, because this node has no folder".to_owned();
    };
    let name = format!("split-{}-{}-{}", branch.formation, branch.applied, node.id());
    let shared = Arc::new((folder.join(name), unmerged));
    let mut logged = String::new();
    loop {
        let shared = Arc::clone(&shared);
        let saved = run_blocking(node, move || shared.1.save(&shared.0)).await;
        let error = match saved.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into())) {
            Ok(location) => return location,
            Err(error) => error,
        };
        let text = format!(
            "{report}. They cannot be saved in {}: {error}. Keep this process running; it tries again",
            folder.display()
        );
        if text != logged {
            tracing::error!("{text}");
            logged.clone_from(&text);
        }
        node.fleet().report_incident(text);
        sleep(RETRY_DELAY).await;
    }
}
