//! Gossips the properties of this node that matter for choosing voters and for recovery, such as
//! whether it has a disk, may vote, or is still starting. It also passes those of the other nodes
//! to consensus.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_base::time::{beat, timeouts};
use quorate_cluster::{NodeTraits, SessionTimeout, Turnover, with_hysteresis};
use quorate_net::gossip::{Facts, Member, SEEDLESS, State, View};
use tokio::time::Instant;

use super::join_order::LiveNode;
use super::{Fleet, Hosting, dns};
use crate::node::Config;
use crate::node::hosting::StartStage;

const DISK: &str = "disk";
const VOTE: &str = "vote";
/// Set until the node's game could serve; see `hosting/start.rs`.
const STARTS: &str = "starts";
const BOOT: &str = "boot";
/// See [`NodeTraits::machine`].
const MACHINE: &str = "machine";
/// See [`NodeTraits::deployment`].
const DEPLOYMENT: &str = "deployment";
/// In milliseconds; see [`NodeTraits::distance`].
const DISTANCE: &str = "distance";
/// The last log index stored on a node's machine. Every node that may bootstrap sets this, to zero
/// if it has no state.
pub(super) const STORED_INDEX: &str = "founds";
/// The last log index of the state that a node would begin a cluster with; see `former_state.rs`.
pub(super) const FORMER_INDEX: &str = "former";
/// The log index of a cluster's initial state, set by the node that bootstrapped it.
pub(super) const START_INDEX: &str = "began";
/// The formation whose state a new node is receiving. Replicas that leave wait for such a node.
const FETCHES: &str = "fetches";
/// This node's part of [`Turnover::timeouts`], as JSON.
const TIMEOUTS: &str = "timeouts";
/// See `merge.rs`.
pub(super) const MERGE_PROGRESS: &str = "brought";

pub(in crate::node) fn initial_facts(
    config: &Config,
    is_durable: bool,
    boot: Option<&str>,
    machine: Option<u64>,
    stored_index: Option<u64>,
) -> BTreeMap<String, String> {
    let facts = [
        (DISK, Some(is_durable.to_string())),
        (VOTE, Some(config.node.vote.to_string())),
        (BOOT, boot.map(|boot| fnv1a(boot).to_string())),
        (MACHINE, machine.map(|machine| machine.to_string())),
        (STORED_INDEX, stored_index.map(|index| index.to_string())),
        (SEEDLESS, stored_index.filter(|_| config.node.seeds.is_empty()).map(|_| true.to_string())),
    ];
    facts.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text?))).collect()
}

pub(in crate::node) fn deployment_fact(hosting: Hosting) -> Option<(String, String)> {
    Some((DEPLOYMENT.to_owned(), hosting.deployment?.to_string()))
}

pub(in crate::node) fn start_fact(stage: StartStage) -> Option<(String, String)> {
    (stage != StartStage::Done).then(|| (STARTS.to_owned(), true.to_string()))
}

pub(in crate::node) fn fnv1a(text: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

pub(super) fn read<T: std::str::FromStr>(facts: &Facts, name: &str) -> Option<T> {
    facts.others.get(name)?.parse().ok()
}

/// Returns `true` if a node reports no data folder. Its id then lasts only as long as its process.
pub(in crate::node) fn is_in_memory(facts: &Facts) -> bool {
    read(facts, DISK) == Some(false)
}

fn traits(facts: &Facts) -> Option<NodeTraits> {
    Some(NodeTraits {
        is_durable: read(facts, DISK)?,
        may_vote: read(facts, VOTE).unwrap_or(true)
            || crate::node::lifetime::drain::is_draining(facts),
        is_starting: facts.others.contains_key(STARTS),
        boot: read(facts, BOOT),
        machine: read(facts, MACHINE),
        deployment: read(facts, DEPLOYMENT),
        distance: Duration::from_millis(read(facts, DISTANCE).unwrap_or(0)),
    })
}

pub(super) fn forward_traits(fleet: &Fleet, view: &View) {
    let all = view.values().filter_map(|it| Some((it.id, traits(&it.facts)?)));
    fleet.consensus.set_fleet_size(view.values().filter(|it| it.alive).count());
    fleet.consensus.set_traits(all.collect());
    if dns::trusts_dns(fleet) {
        record_arrivals(fleet, view);
    }
    forward_turnover(fleet, view);
}

fn record_arrivals(fleet: &Fleet, view: &View) {
    let ours = fleet.hosting().deployment;
    let sessions = fleet.consensus.sessions();
    let mut older: Vec<_> = sessions.borrow().values().map(|it| it.node).collect();
    let own_rank = older.iter().position(|it| *it == fleet.id);
    older.truncate(own_rank.unwrap_or(0));
    let heard = |it: &Member| LiveNode {
        node: it.id,
        has_older_session: older.contains(&it.id),
        has_joined: it.facts.formation.is_some() || it.facts.state == State::Ready,
        is_other_deployment: ours
            .zip(read::<u64>(&it.facts, DEPLOYMENT))
            .is_some_and(|(ours, its)| ours != its),
    };
    let living = view.values().filter(|it| it.alive && it.id != fleet.id);
    let living: Vec<_> = living.map(heard).collect();
    let is_settled = !fleet.life.is_before_ready() && fleet.consensus.formation_of_copy().is_some();
    fleet.join_order.lock().meet(Instant::now(), is_settled, &living);
}

/// Tells consensus what gossip and DNS say about the nodes that come and go.
pub(super) fn forward_turnover(fleet: &Fleet, view: &View) {
    let sessions = fleet.consensus.sessions();
    let joined = Vec::from_iter(sessions.borrow().values().map(|it| it.placement.address.ip()));
    let listed = fleet.contacts.lock().listed.values().flatten().copied().collect();
    let (watched, starting) = {
        let mut dns_history = fleet.dns_history.lock();
        let others = view.values().filter(|it| it.facts.address.ip() != fleet.address().ip());
        let others: Vec<_> = others.map(|it| (it.id, it.facts.address.ip(), it.alive)).collect();
        dns_history.meet(Instant::now(), &others);
        joined.into_iter().for_each(|address| dns_history.record_session(address));
        (dns_history.watched(fleet.address().ip()), dns_history.starting(Instant::now()))
    };
    let formation = fleet.consensus.formation().map(|it| it.to_string());
    let is_leaving = |it: &&Member| it.facts.state == State::Leaving;
    let replicas = Vec::from_iter(fleet.consensus.replicas().borrow().values().map(|it| it.node));
    let is_fetching = |it: &&Member| {
        it.alive
            // A node that is held back has the state long before it is ready.
            && !(it.facts.others.contains_key(STARTS) && replicas.contains(&it.id))
            && !matches!(it.facts.state, State::Ready | State::Leaving)
            && it.facts.others.get(FETCHES).is_some_and(|it| Some(it) == formation.as_ref())
    };
    let is_silent = |it: &&Member| {
        !it.alive
            && it.facts.state == State::Ready
            && !crate::node::lifetime::drain::is_draining(&it.facts)
    };
    let members = view.values().filter(|it| it.facts.formation == fleet.consensus.formation());
    let timeouts = members.filter_map(|it| it.facts.others.get(TIMEOUTS));
    fleet.consensus.set_turnover(Turnover {
        fetching: view.values().filter(is_fetching).map(|it| it.id).collect(),
        leaving: view.values().filter(is_leaving).map(|it| it.id).collect(),
        silent: view.values().filter(is_silent).map(|it| it.id).collect(),
        timeouts: timeouts
            .flat_map(|json| serde_json::from_str::<Vec<_>>(json).unwrap_or_default())
            .collect(),
        listed,
        starting,
        trusts_dns: dns::trusts_dns(fleet),
        watched,
    });
}

/// Tells later leaders which sessions this node has timed out, if that differs from `gossiped`.
async fn gossip_timeouts(fleet: &Fleet, gossiped: &mut Vec<SessionTimeout>) {
    let timeouts = fleet.consensus.timed_out_sessions();
    if timeouts != *gossiped
        && let Ok(json) = serde_json::to_string(&timeouts)
    {
        fleet.membership.put(TIMEOUTS, &json).await;
        *gossiped = timeouts;
    }
}

/// Forwards traits to consensus and gossips this node's distance, until the node leaves.
pub(super) async fn run(fleet: &Fleet) {
    let mut views = fleet.membership.changes();
    let mut ticks = beat::every(timeouts::REVIEW_INTERVAL);
    let mut gossiped = Duration::ZERO;
    let mut fetched = None;
    let mut sessions = fleet.consensus.sessions();
    let mut timeouts = Vec::new();
    let mut stages = fleet.start.watch_stage();
    let mut is_starting = fleet.start.was_held();
    views.mark_changed();
    stages.mark_changed();
    while fleet.life.is_running() {
        tokio::select! {
            changed = views.changed() => {
                if changed.is_err() {
                    return;
                }
                let view = views.borrow_and_update().clone();
                forward_traits(fleet, &view);
            }
            Ok(()) = stages.changed(), if is_starting => {
                is_starting = *stages.borrow_and_update() != StartStage::Done;
                if !is_starting {
                    fleet.membership.remove(STARTS).await;
                }
            }
            // At once, because this node may be about to leave.
            Ok(()) = sessions.changed() => {
                gossip_timeouts(fleet, &mut timeouts).await;
                // Who may vote depends on the members.
                views.mark_changed();
            }
            _ = ticks.tick() => {
                gossip_timeouts(fleet, &mut timeouts).await;
                // Sessions can change while gossip does not.
                forward_turnover(fleet, &fleet.membership.view());
                if let Some(formation) = fleet.consensus.fetched_formation()
                    && fetched.replace(formation) != Some(formation)
                {
                    fleet.membership.put(FETCHES, &formation.to_string()).await;
                }
                let distance = with_hysteresis(gossiped, fleet.consensus.distance());
                if std::mem::replace(&mut gossiped, distance) != distance {
                    fleet.membership.put(DISTANCE, &distance.as_millis().to_string()).await;
                }
            }
        }
    }
}
