//! Monitors a running fleet: checks each new formation and tracks when all nodes share a history.
//!
//! Checks rely on the actual network cuts and the witnesses, never on what a node believes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::ids::{FormationId, NodeId};

use crate::check::history::{Line, Nanos, Outcome};
use crate::sim::host::Host;
use crate::sim::world::World;

/// Time for a node to discover a reachable seed: resolve, dial and gossip.
const DISCOVERY_TIME: Duration = Duration::from_secs(3);
/// Minimum time that a new node must wait for a silent seed.
const SILENT_SEED_WAIT: Duration = Duration::from_millis(4_900);

#[derive(Clone, Copy, Debug)]
pub(super) struct ProcessInfo {
    pub(super) machine: usize,
    pub(super) generation: u8,
    started: Duration,
    /// Since when DNS has returned the process's address.
    in_dns_since: Option<Duration>,
    pub(super) last_seen: Duration,
    /// The history that the process last belonged to.
    history: Option<FormationId>,
    /// When the process first belonged to a history.
    joined: Option<Duration>,
    /// Whether the process had a copy of that history.
    had_copy: bool,
}

#[derive(Debug, Default)]
pub(super) struct Monitor {
    pub(super) processes: BTreeMap<NodeId, ProcessInfo>,
    /// When the link between two hosts was last cut.
    last_cut: BTreeMap<(usize, usize), Duration>,
    formations: BTreeSet<FormationId>,
    /// The periods during which all nodes with state shared one history.
    periods: Vec<(Nanos, Nanos)>,
    /// The currently shared history, if any.
    common: Option<FormationId>,
    pub(super) moves: Vec<Move>,
}

/// A node's switch to another history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Move {
    pub(super) node: NodeId,
    pub(super) at: Duration,
    /// Whether the node had a copy from which it could carry keys over.
    pub(super) had_copy: bool,
}

impl Monitor {
    /// Returns `true` if the fleet has only ever had one history.
    pub(super) fn never_split(&self) -> bool {
        self.periods.len() <= 1 && self.moves.is_empty()
    }
}

impl World {
    /// Samples the fleet. Called on every tick.
    pub(in crate::sim) fn monitor_fleet(&mut self) {
        if self.setup.fleet.is_none() {
            return;
        }
        self.refresh_dns();
        for (from, to) in self.active_cuts() {
            self.fleet.monitor.last_cut.insert((from.min(to), from.max(to)), self.now);
        }
        let mut histories = BTreeSet::new();
        for number in 0..self.hosts.len() {
            histories.extend(self.monitor_process(number));
        }
        let common = histories.first().copied().filter(|_| histories.len() == 1);
        let monitor = &mut self.fleet.monitor;
        let before = std::mem::replace(&mut monitor.common, common);
        if before == common {
            return;
        }
        let now = self.ctx.stamp();
        if let Some((_, end)) = monitor.periods.last_mut().filter(|_| before.is_some()) {
            // Backdate the end, because the change happened at some point since the last sample.
            *end = now.saturating_sub(20_000_000);
        }
        if common.is_some() {
            monitor.periods.push((now, Nanos::MAX));
            self.ctx.renew_keys();
        }
    }

    /// Samples one process and returns its history, if any.
    fn monitor_process(&mut self, number: usize) -> Option<FormationId> {
        let (host, now, machine) = (&self.hosts[number], self.now, self.machine_of(number));
        let node = host.node()?.id();
        let is_in_dns = self.fleet.dns.answer().contains(&host.address) && !host.is_paused();
        let generation = self.fleet.machines[machine].generation;
        let new_info = ProcessInfo {
            machine,
            generation,
            started: now,
            in_dns_since: None,
            last_seen: now,
            history: None,
            joined: None,
            had_copy: false,
        };
        let info = self.fleet.monitor.processes.entry(node).or_insert(new_info);
        (info.in_dns_since, info.last_seen) =
            (info.in_dns_since.or(Some(now)).filter(|_| is_in_dns), now);
        let state = self.invariants.node_state(node).map(|it| (it.formation, it.history));
        let history = match state {
            Some((_, history)) => history,
            None if host.has_copy() => return None,
            None => self.invariants.record_light_node(node, &host.status()?.cluster.formation?)?,
        };
        info.joined.get_or_insert(now);
        let had_copy = std::mem::replace(&mut info.had_copy, host.has_copy());
        if info.history.replace(history).is_some_and(|before| before != history) {
            self.fleet.monitor.moves.push(Move { node, at: now, had_copy });
            self.count("nodes that went to another history");
        }
        let Some((formation, _)) = state else { return Some(history) };
        let known = &mut self.fleet.monitor.formations;
        let is_founded = known.iter().all(|it| it.lineage != formation.lineage);
        let is_successor = known.iter().any(|it| formation.succeeds(*it));
        if known.insert(formation) {
            let event = match (is_founded, is_successor) {
                (true, _) => "clusters founded",
                (false, true) => "epochs begun",
                (false, false) => "branches begun",
            };
            self.log(format!("{event}: {formation} by n{number}"));
            self.count(event);
            if is_founded {
                self.check_bootstrap(number, node, formation);
            } else {
                self.check_recovery(number, node, formation);
            }
        }
        Some(history)
    }

    /// Reports a cluster bootstrapped although DNS listed a reachable member of another one.
    fn check_bootstrap(&mut self, number: usize, founder: NodeId, formation: FormationId) {
        let (monitor, now) = (&self.fleet.monitor, self.now);
        let Some(started) = monitor.processes.get(&founder).map(|info| info.started) else {
            return;
        };
        let was_in_reach = |host: &&Host| {
            let Some(node) = host.node().map(quorate::Node::id) else { return false };
            let state = self.invariants.node_state(node).filter(|_| !host.view().is_ending);
            let listed = monitor.processes.get(&node).and_then(|info| info.in_dns_since);
            let Some((state, listed)) = state.zip(listed) else { return false };
            let pair = (number.min(host.number), number.max(host.number));
            let reachable_since = monitor.last_cut.get(&pair).map_or(listed, |at| listed.max(*at));
            let reachable_since = reachable_since.max(self.hidden_until(number, node));
            let is_early =
                now < started + SILENT_SEED_WAIT && listed + Duration::from_secs(1) < now;
            state.formation.lineage != formation.lineage
                && (reachable_since + DISCOVERY_TIME < now || is_early && listed <= started)
        };
        if let Some(other) = self.hosts.iter().find(was_in_reach).map(|host| host.number) {
            self.report(format!("founding: n{number} founded {formation} beside that of n{other}"));
        }
    }

    /// Returns until when cuts have hidden the earlier members of `node`'s cluster from host
    /// `number`, or zero without a cut. That ends with the first cut that ends, when a member that
    /// was never cut off has joined, and at the latest when `node` has.
    fn hidden_until(&self, number: usize, node: NodeId) -> Duration {
        let monitor = &self.fleet.monitor;
        let Some(member) = monitor.processes.get(&node) else { return Duration::ZERO };
        let earlier = self.hosts.iter().filter_map(|host| {
            let info = monitor.processes.get(&host.node()?.id())?;
            let is_earlier = info.history == member.history && info.joined < member.joined;
            let pair = (number.min(host.number), number.max(host.number));
            is_earlier.then_some((monitor.last_cut.get(&pair).copied(), info.joined))
        });
        let earlier: Vec<(Option<Duration>, Option<Duration>)> = earlier.collect();
        if earlier.iter().all(|(cut, _)| cut.is_none()) {
            return Duration::ZERO;
        }
        let visible_since = earlier.into_iter().filter_map(|(cut, joined)| cut.or(joined));
        visible_since.min().min(member.joined).unwrap_or_default()
    }

    /// Reports an automatic recovery while a majority of voters was alive. A pair on one machine is
    /// exempt.
    fn check_recovery(&mut self, number: usize, founder: NodeId, formation: FormationId) {
        let Some((before, voters)) = self.invariants.origin(formation) else { return };
        let voters = voters.to_vec();
        self.count("recoveries judged");
        let is_live_member = |voter: &&NodeId| {
            let is_alive = self.states.iter().any(|seat| seat.id == Some(**voter));
            let is_in =
                self.invariants.node_state(**voter).is_some_and(|it| it.formation == before);
            is_alive && is_in || **voter == founder
        };
        let has_majority =
            |set: &BTreeSet<NodeId>| set.iter().filter(is_live_member).count() > set.len() / 2;
        let is_local = |voter: &NodeId| {
            let info = self.fleet.monitor.processes.get(voter);
            info.is_some_and(|info| info.machine == self.machine_of(number))
        };
        let is_pair = voters.iter().all(|set| set.len() <= 2 && set.iter().all(is_local));
        if !self.plan().continues && !is_pair && voters.iter().all(has_majority) {
            self.report(format!(
                "proof: n{number} began {formation} while most of {voters:?} live"
            ));
        }
    }

    /// Returns the operations that must be linearizable: those on keys first used during a period
    /// with a single history, up to the end of that period.
    pub(in crate::sim) fn guaranteed_ops(&self, lines: &[Line]) -> Vec<Line> {
        let operations = lines.iter().filter_map(|line| match line {
            Line::Operation(operation) => Some(operation),
            _ => None,
        });
        let mut first: BTreeMap<&str, Nanos> = BTreeMap::new();
        for operation in operations.clone() {
            let at = first.entry(&operation.key).or_insert(operation.invoked);
            *at = operation.invoked.min(*at);
        }
        let guaranteed = operations.filter_map(|operation| {
            let (first, periods) = (first.get(&*operation.key)?, &self.fleet.monitor.periods);
            let (_, end) = periods.iter().find(|(from, to)| (from..to).contains(&first))?;
            let mut operation = Some(operation.clone()).filter(|it| it.invoked < *end)?;
            if operation.returned >= *end {
                operation.outcome = Outcome::Unknown("the fleet has split since".to_owned());
            }
            Some(Line::Operation(operation))
        });
        guaranteed.collect()
    }
}
