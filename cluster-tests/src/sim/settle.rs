//! The recovery phase: with all faults healed, the cluster must converge and serve requests.
//!
//! A missed deadline is reported as a finding, together with the nodes' statuses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::Node;
use quorate::node::Consistency;
use quorate::node::status::Role;
use quorate::pubsub::Kind;
use quorate_cluster::CopyMode;
use quorate_data::command::{Command, Operation, Reply, Request};

use super::clients::perform::perform;
use super::setup::Workload;
use super::world::World;
use crate::check::history::{Answer, Call, Line, Outcome};

/// Timeout for convergence, in addition to the time needed to replace a silent voter.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a write, read or message in a settled cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const FINAL_CHECK_CHANNEL: &[u8] = b"last-words";
/// Timeout for dumping all keys of all nodes.
const DUMP_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits for the cluster to settle, and reports a finding on timeout.
pub fn await_settled(world: &mut World) {
    let start = world.now;
    let until = start + SETTLE_TIMEOUT + Duration::from_millis(world.setup.times.replace_after);
    if world.run_until(until, |world| unsettled_reason(world).is_none()) {
        let took = world.now - start;
        world.log(format!("at rest after {took:?}"));
    } else if let Some(reason) = unsettled_reason(world) {
        let nodes = describe_nodes(world);
        world.report(format!("no rest within {:?}: {reason}; {nodes}", until - start));
    }
}

/// Formats the status of every node for a finding.
pub(super) fn describe_nodes(world: &World) -> String {
    let statuses = world.statuses().into_iter().map(|(number, status)| {
let raft = &status.raft;
let light = if world.hosts[number].has_copy() { "" } else { " (light)" };
        let (state, reason) = (&status.node.state, &status.node.reason);
        let voters: Vec<_> = status.voters.iter().map(ToString::to_string).collect();
        format!(
            "n{number}{light} {} in {:?} {state:?} {reason:?} {:?} term {} applied {} of {} voters {} sessions {} knows {:?} decision {:?}",
            status.node.id,
            status.cluster.formation,
            raft.role,
            raft.term,
            raft.applied,
            raft.last_log,
            voters.join(" "),
            status.sessions,
            status.members.iter().filter(|member| member.alive).count(),
            status.manager.as_ref().map(|manager| &manager.decision),
        )
    });
    statuses.collect::<Vec<_>>().join("; ")
}

/// Returns why the cluster has not settled, or `None` if it has.
pub(super) fn unsettled_reason(world: &World) -> Option<String> {
    if !world.all_ready() {
        return Some("not every node serves".to_owned());
    }
    let statuses = world.statuses();
    let leaders = statuses.iter().filter(|(_, status)| status.raft.role == Role::Leader);
    let leaders: Vec<usize> = leaders.map(|(number, _)| *number).collect();
    if leaders.len() != 1 {
        return Some(format!("leaders: {leaders:?}"));
    }
    let known_leaders: BTreeSet<_> =
        statuses.iter().map(|(_, status)| status.raft.leader).collect();
    let formations: BTreeSet<_> = statuses.iter().map(|(_, s)| &s.cluster.formation).collect();
    let voters: BTreeSet<_> = statuses.iter().map(|(_, status)| &status.voters).collect();
    if known_leaders.len() != 1 || formations.len() != 1 || voters.len() != 1 {
        return Some("they disagree on leader, formation or voters".to_owned());
    }
    let eligible = statuses.iter().filter(|(n, _)| world.hosts[*n].copy != CopyMode::Never);
    let alive: BTreeSet<_> = eligible.map(|(_, status)| status.node.id).collect();
    let voters = voters.first().map(|voters| voters.as_slice()).unwrap_or_default();
    let expected = usize::from(world.setup.voters_target).min(alive.len());
    // The number of voters is odd, except in a cluster of two.
    let expected = expected - usize::from(expected > 2 && expected.is_multiple_of(2));
    // A fleet has five voters where it has the machines for them.
    let is_five = world.setup.fleet.is_some() && voters.len() == 5;
    let all_alive = voters.iter().all(|voter| alive.contains(voter));
    // If an even number of live nodes all vote, removing a dead voter adds no fault tolerance, so
    // it stays until another node joins.
    let keeps_dead_voter = world.setup.fleet.is_some()
        && alive.len().is_multiple_of(2)
        && voters.len() == alive.len() + 1
        && alive.iter().all(|node| voters.contains(node));
    if !(all_alive && (voters.len() == expected || is_five) || keeps_dead_voter) {
        return Some(format!("{} voters, expected {expected} of the living", voters.len()));
    }
    if let Some((number, status)) =
        statuses.iter().find(|(_, status)| status.sessions != statuses.len() as u64)
    {
        return Some(format!("n{number} knows of {} sessions", status.sessions));
    }
    let is_low =
        statuses.iter().any(|(_, status)| status.cluster.level < status.cluster.level_supported);
    if world.setup.has_newer_commands && world.setup.upgrade.is_none() && is_low {
        return Some("the feature level has not risen".to_owned());
    }
    world.unsettled_roles()
}

/// Stops the load, then waits for operations in flight to finish and for all nodes to catch up.
pub fn end_load(world: &mut World) {
    world.ctx.stop();
    let wait = Duration::from_millis(3 * world.setup.patience) + REQUEST_TIMEOUT;
    if !world.run_until(world.now + wait, |world| world.ctx.in_flight() == 0) {
        let pending = world.ctx.in_flight();
        world.report(format!("{pending} operations are stuck after {wait:?}"));
    }
    let goal = world.applied_indexes().max().unwrap_or(0);
    let is_caught_up = |world: &World| world.applied_indexes().all(|index| index >= goal);
    if !world.run_until(world.now + SETTLE_TIMEOUT, |world| is_caught_up(world)) {
        let nodes = describe_nodes(world);
        world.report(format!(
            "a node has not applied entry {goal} within {SETTLE_TIMEOUT:?}; {nodes}"
        ));
    }
}

/// Checks that every node can write, read and publish.
pub fn run_final_checks(world: &mut World) {
    let expected = world.statuses().len();
    let finished = Arc::new(Mutex::new(0));
    let subscribed = Arc::new(tokio::sync::Barrier::new(expected.max(1)));
    let mut keys = used_keys(world);
    // Reads in a fleet can be slow and old keys are not checked, so skip those.
    keys.retain(|(key, _)| world.setup.fleet.is_none() || world.ctx.is_in_use(key));
    let keys = Arc::new(keys);
    let machines: Vec<usize> = world.statuses().into_iter().map(|(number, _)| number).collect();
    for (index, number) in machines.iter().enumerate() {
        let task = FinalCheck {
            ctx: world.ctx.clone(),
            node: u8::try_from(*number).unwrap_or(u8::MAX),
            index,
            nodes: expected,
            keys: Arc::clone(&keys),
            subscribed: Arc::clone(&subscribed),
        };
        let finished = Arc::clone(&finished);
        world.hosts[*number].spawn(move |node| async move {
            task.run(&node).await;
            *finished.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        });
    }
    let count = || *finished.lock().unwrap_or_else(PoisonError::into_inner);
    if !world.run_until(world.now + 5 * REQUEST_TIMEOUT, |_| count() == expected) {
        world.report(format!("{} of {expected} nodes have said their last words", count()));
    }
}

/// Returns every key in the history, with the call that reads it.
fn used_keys(world: &World) -> Vec<(String, Call)> {
    let lines = world.ctx.recorder().lines();
    let mut keys = BTreeMap::new();
    for line in &lines {
        let Line::Operation(operation) = line else { continue };
        let call = match &operation.call {
            Call::Publish { .. } => continue,
            Call::Add(_) | Call::Remove(_) | Call::Contains(_) | Call::Members => Call::Members,
            Call::Increment(_) | Call::Count => Call::Count,
            Call::Append(_) | Call::Range => Call::Range,
            Call::Bind { .. } | Call::BoundFields => Call::BoundFields,
            Call::FieldSet { .. } | Call::FieldGet(_) | Call::Fields => Call::Fields,
            Call::FieldDelete(_) => {
                let is_bound = operation.key.starts_with("bound");
                if is_bound { Call::BoundFields } else { Call::Fields }
            }
            _ => Call::Read,
        };
        keys.entry(operation.key.clone()).or_insert(call);
    }
    keys.into_iter().collect()
}

/// One node's part of the final checks.
struct FinalCheck {
    ctx: super::clients::context::ClientCtx,
    node: u8,
    index: usize,
    nodes: usize,
    keys: Arc<Vec<(String, Call)>>,
    subscribed: Arc<tokio::sync::Barrier>,
}

impl FinalCheck {
    async fn run(self, node: &Node) {
        self.write(node).await;
        for (at, (key, call)) in self.keys.iter().enumerate() {
            // Read each key on two nodes.
            if at % self.nodes == self.index || (at + 1) % self.nodes == self.index {
                self.read(node, key, call).await;
            }
        }
        if self.index == 0 {
            super::clients::jobs::check(node, &self.ctx, REQUEST_TIMEOUT).await;
        }
        self.check_pubsub(node).await;
        super::clients::follow::check_final_view(node, &self.ctx, REQUEST_TIMEOUT).await;
    }

    async fn write(&self, node: &Node) {
        let key = format!("last-{}", self.node);
        let call = Call::Write(self.ctx.next_value());
        self.expect_ok(node, &key, call, |answer| matches!(answer, Answer::None)).await;
        let read = Call::Read;
        self.expect_ok(node, &key, read, |answer| matches!(answer, Answer::Value(Some(_)))).await;
    }

    async fn read(&self, node: &Node, key: &str, call: &Call) {
        self.expect_ok(node, key, call.clone(), |_| true).await;
    }

    /// Performs `call` and reports a finding unless it succeeds with a valid answer.
    async fn expect_ok(
        &self,
        node: &Node,
        key: &str,
        call: Call,
        is_valid: impl Fn(&Answer) -> bool,
    ) {
        let client = self.ctx.next_client();
        let _in_flight = self.ctx.begin();
        let recorder = self.ctx.recorder();
        let pending = recorder.invoke(client, self.node, key, call.clone(), self.ctx.stamp());
        let outcome = perform(node, client, key, &call, REQUEST_TIMEOUT).await;
        match &outcome {
            Outcome::Ok(answer) if is_valid(answer) => {}
            other => {
                let n = self.node;
                self.ctx.report(format!("at rest, n{n}: {key} {call:?} gave {other:?}"));
            }
        }
        pending.complete(outcome, None, self.ctx.stamp());
    }

    /// Publishes once all nodes have subscribed, and waits for a message from each.
    async fn check_pubsub(&self, node: &Node) {
        let subscriber = node.subscriber();
        let Ok(subscription) = subscriber.subscribe(Kind::Channel, FINAL_CHECK_CHANNEL) else {
            return self.ctx.report(format!("at rest, n{}: no subscription", self.node));
        };
        subscription.in_effect().await;
        self.subscribed.wait().await;
        let payload = Bytes::from(vec![self.node]);
        if node.publish(Kind::Channel, FINAL_CHECK_CHANNEL, payload).is_err() {
            return self.ctx.report(format!("at rest, n{}: nothing can be published", self.node));
        }
        let mut received = BTreeSet::new();
        let all = async {
            while received.len() < self.nodes {
                match subscriber.receive().await {
                    Ok(delivery) => {
                        received.extend(delivery.message().map(|message| message.payload))
                    }
                    Err(_) => return,
                }
            }
        };
        let in_time = tokio::time::timeout(REQUEST_TIMEOUT, all).await.is_ok();
        if !in_time || received.len() < self.nodes {
            let (n, count, all) = (self.node, received.len(), self.nodes);
            self.ctx.report(format!("at rest, n{n} heard {count} of {all} nodes"));
        }
    }
}

/// Compares the nodes' states at an equal applied index, and returns a digest of the state.
pub fn compare_states(world: &mut World) -> u64 {
    let applied = |world: &World| -> BTreeSet<u64> { world.applied_indexes().collect() };
    for _ in 0..20 {
        let until = world.now + Duration::from_millis(500);
        if !world.run_until(until, |world| applied(world).len() == 1) {
            continue;
        }
        let before = applied(world);
        let dumps = dump_all(world);
        let distinct: BTreeSet<&String> = dumps.values().collect();
        let is_complete = dumps.len() == world.statuses().len();
        // While a clock is still ahead, dumping can append entries. Retry if that may explain a
        // difference; equal dumps are accepted regardless.
        if !is_complete || (distinct.len() > 1 && applied(world) != before) {
            continue;
        }
        if distinct.len() > 1 {
            world.report(format!("states differ at equal positions: {dumps:?}"));
        }
        return distinct.first().map_or(0, |dump| super::run::digest(dump.as_bytes()));
    }
    let nodes = describe_nodes(world);
    world.report(format!("the nodes never had applied equally much: {nodes}"));
    0
}

/// Dumps every key on every node. A key that has expired by the local clock is read through the
/// log.
fn dump_all(world: &mut World) -> BTreeMap<usize, String> {
    let mut keys = used_keys(world);
    keys.retain(|(key, _)| !key.starts_with(&name_of(Workload::PubSub)));
    let keys = Arc::new(keys);
    let dumps = Arc::new(Mutex::new(BTreeMap::new()));
    let machines: Vec<usize> = world.statuses().into_iter().map(|(number, _)| number).collect();
    let count = machines.len();
    for number in machines {
        let (keys, dumps) = (Arc::clone(&keys), Arc::clone(&dumps));
        world.hosts[number].spawn(move |node| async move {
            let text = dump(&node, &keys).await;
            dumps.lock().unwrap_or_else(PoisonError::into_inner).insert(number, text);
        });
    }
    let until = world.now + DUMP_TIMEOUT;
    world.run_until(until, |_| dumps.lock().unwrap_or_else(PoisonError::into_inner).len() == count);
    std::mem::take(&mut *dumps.lock().unwrap_or_else(PoisonError::into_inner))
}

fn name_of(workload: Workload) -> String {
    let name = serde_json::to_value(workload).ok();
    name.as_ref().and_then(|name| name.as_str()).unwrap_or_default().to_owned()
}

async fn dump(node: &Node, keys: &[(String, Call)]) -> String {
    // A local read would make a light node take a copy.
    let consistency = if node.has_copy() { Consistency::Local } else { Consistency::Linearizable };
    let mut requests = Vec::new();
    for (key, call) in keys {
        let Some(command) = super::clients::perform::command(key, call) else { continue };
        requests.push((key, command));
        let expiry = Command::parse(&["PEXPIRETIME".into(), Bytes::from(key.clone())]);
        requests.extend(expiry.map(|expiry| (key, expiry)));
    }
    let (keys, requests): (Vec<_>, Vec<_>) =
        requests.into_iter().map(|(key, it)| (key, Request::One(Operation::new(0, it)))).unzip();
    let replies = node.read(&requests, consistency).await.unwrap_or_default();
    // A key that never existed and a deleted key produce the same text.
    keys.iter().zip(replies).map(|(key, reply)| format!("{key} {:?}\n", sorted(reply))).collect()
}

/// Sorts set members and hash fields so that replies can be compared.
fn sorted(reply: Reply) -> Reply {
    match reply {
        Reply::Set(mut items) => {
            items.sort_by_key(|item| format!("{item:?}"));
            Reply::Set(items)
        }
        Reply::Map(items) => {
            let mut pairs: Vec<String> = items.chunks(2).map(|pair| format!("{pair:?}")).collect();
            pairs.sort();
            Reply::Bulk(Bytes::from(pairs.concat()))
        }
        other => other,
    }
}
