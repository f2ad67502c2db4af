//! Safety invariants that must hold at every step, under any fault. Each has its own file.
//!
//! Every witnessed event is passed to every rule, in order. Invariants apply per formation, since
//! each formation has its own log.
#![expect(clippy::wildcard_enum_match_arm, reason = "an invariant is about some of what is seen")]

mod clock;
mod commit_quorum;
mod committed;
mod demotion;
mod durability;
mod election;
mod facts;
#[cfg(test)]
mod fake_cluster;
mod formations;
mod leader_completeness;
mod log_matching;
mod monotone;
mod order;
mod sessions;
mod silence;
mod soundness;
mod state_hash;
mod state_machine;
mod succession;
mod vote;
mod witnesses;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::ids::{FormationId, NodeId};
use quorate_cluster::test_hook::Mark;

use self::facts::{Facts, is_quorum};
pub(super) use self::succession::EPOCHS_PER_TENURE;
use self::witnesses::Observation;
pub use self::witnesses::Witnesses;
use super::view::View;

/// Further findings are dropped as redundant.
const FINDINGS_MAX: usize = 50;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The invariant that does not hold.
    pub invariant: &'static str,
    /// Virtual time of the detection.
    pub at: Duration,
    /// The host on which the violation was detected.
    pub host: usize,
    /// A description of the violation.
    pub text: String,
}

impl Finding {
    /// Returns `true` if a node has executed a request after another has taken the store's lease.
    pub(super) fn is_about_a_lost_lease(&self) -> bool {
        self.text.ends_with(succession::TOOK_THE_LEASE)
    }
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { invariant, at, host, text } = self;
        write!(f, "{invariant}: host {host} at {:.3} s: {text}", at.as_secs_f64())
    }
}

/// The consensus state of a node that has applied entries.
#[derive(Debug)]
pub struct NodeState<'a> {
    /// The node's formation.
    pub formation: FormationId,
    /// The earliest formation from which `formation` descends without a branch or a lost write.
    pub history: FormationId,
    /// The last entry in the node's log.
    pub last: Option<Mark>,
    /// The latest voters in the node's log; two sets during a membership change.
    pub voters: &'a [BTreeSet<NodeId>],
    /// The nodes that have a session in this node's state.
    pub sessions: &'a BTreeSet<NodeId>,
}

type Violations = Vec<String>;

/// One invariant.
trait Rule: std::fmt::Debug {
    fn name(&self) -> &'static str;

    /// Checks an event against the facts from before the event.
    fn before(
        &mut self,
        _facts: &Facts,
        _node: NodeId,
        _obs: &Observation,
        _errors: &mut Violations,
    ) {
    }

    /// Checks the facts after they were updated with an event.
    fn after(
        &mut self,
        _facts: &Facts,
        _node: NodeId,
        _obs: &Observation,
        _errors: &mut Violations,
    ) {
    }
}

/// Checks all invariants.
#[derive(Debug)]
pub struct Invariants {
    witnesses: Witnesses,
    facts: Facts,
    rules: Vec<Box<dyn Rule>>,
    findings: usize,
    checked: u64,
}

impl Invariants {
    /// Creates the checker for a cluster with the given session timeout.
    #[must_use]
    pub fn new(session_timeout: Duration) -> Self {
        Self {
            witnesses: Witnesses::default(),
            facts: Facts::default(),
            rules: vec![
                Box::<vote::Rule>::default(),
                Box::<election::Rule>::default(),
                Box::<log_matching::Rule>::default(),
                Box::<leader_completeness::Rule>::default(),
                Box::<commit_quorum::Rule>::default(),
                Box::<committed::Rule>::default(),
                Box::<state_machine::Rule>::default(),
                Box::<monotone::Rule>::default(),
                Box::<order::Rule>::default(),
                Box::<durability::Rule>::default(),
                Box::<state_hash::Rule>::default(),
                Box::<soundness::Rule>::default(),
                Box::<sessions::Rule>::default(),
                Box::new(silence::Rule::new(session_timeout)),
                Box::<clock::Rule>::default(),
                Box::<formations::Rule>::default(),
                Box::<succession::Rule>::default(),
                Box::<demotion::Rule>::default(),
            ],
            findings: 0,
            checked: 0,
        }
    }

    /// Allows several lineages and branches, as a fleet may have.
    pub const fn allow_splits(&mut self) {
        self.facts.may_split = true;
    }

    /// Returns a node's state, or `None` if it has applied nothing in any formation.
    #[must_use]
    pub fn node_state(&self, node: NodeId) -> Option<NodeState<'_>> {
        self.state_of(self.facts.nodes.get(&node).filter(|state| state.applied.is_some())?)
    }

    /// Returns the state that a node keeps while it awaits the snapshot of another formation.
    #[must_use]
    pub fn state_before_move(&self, node: NodeId) -> Option<NodeState<'_>> {
        let formation = *self.facts.moving_from.get(&node)?;
        self.state_of(self.facts.former.get(&(formation, node))?)
    }

    fn state_of<'a>(&self, state: &'a facts::NodeFacts) -> Option<NodeState<'a>> {
        Some(NodeState {
            formation: state.formation,
            history: self.facts.formations.get(&state.formation)?.history,
            last: state.last(),
            voters: state.quorums().next()?,
            sessions: &state.sessions,
        })
    }

    /// Records that a light node reports the formation called `name`, which no witness sees.
    /// Returns the history of that formation.
    pub fn record_light_node(&mut self, node: NodeId, name: &str) -> Option<FormationId> {
        let (id, ledger) = self.facts.formations.iter().find(|(id, _)| id.to_string() == name)?;
        if let Some(before) = self.facts.light_formations.insert(node, *id).filter(|it| it != id) {
            self.facts.departures.insert((before, node));
        }
        Some(ledger.history)
    }

    /// Returns the parent of `formation`, and the parent's voters as known to the founding node.
    #[must_use]
    pub fn origin(&self, formation: FormationId) -> Option<(FormationId, &[BTreeSet<NodeId>])> {
        let ledger = self.facts.formations.get(&formation)?;
        Some((ledger.parent, ledger.parent_voters.as_ref()?))
    }

    /// Returns the handle that creates a witness for each process.
    #[must_use]
    pub fn witnesses(&self) -> Witnesses {
        self.witnesses.clone()
    }

    /// Keeps a finding that the caller has excused from counting towards the limit.
    pub(super) const fn excuse_finding(&mut self) {
        self.findings = self.findings.saturating_sub(1);
    }

    /// Returns the number of events checked.
    #[must_use]
    pub const fn checked(&self) -> u64 {
        self.checked
    }

    /// Returns `true` if the nodes selected by `has` form a quorum according to `node`'s log. This
    /// covers both sets of a joint configuration, and the previous configuration, which applies
    /// again if the latest is truncated.
    pub fn has_quorum(&self, node: NodeId, has: impl Fn(NodeId) -> bool) -> bool {
        let state = self.facts.nodes.get(&node);
        state.is_none_or(|state| state.quorums().all(|quorums| is_quorum(quorums, &has)))
    }

    /// Checks all events since the last call and returns the violations. Costs about 1 µs per
    /// event.
    pub fn observe(&mut self, view: &View<'_>) -> Vec<Finding> {
        self.facts.track_absences(view);
        self.check_pending(view.now)
    }

    fn check_pending(&mut self, now: Duration) -> Vec<Finding> {
        let (observations, lost) = self.witnesses.take();
        let mut findings = Vec::new();
        if lost > 0 {
            let text = format!("{lost} things were not judged");
            findings.push(Finding { invariant: "seen", at: now, host: 0, text });
        }
        for obs in observations {
            self.checked += 1;
            let Some(node) = self.facts.node(&obs) else { continue };
            let mut all: Vec<(&'static str, Violations)> = Vec::new();
            let mut errors = Violations::new();
            for rule in &mut self.rules {
                rule.before(&self.facts, node, &obs, &mut errors);
                if !errors.is_empty() {
                    all.push((rule.name(), std::mem::take(&mut errors)));
                }
            }
            self.facts.update(node, &obs);
            for rule in &mut self.rules {
                rule.after(&self.facts, node, &obs, &mut errors);
                if !errors.is_empty() {
                    all.push((rule.name(), std::mem::take(&mut errors)));
                }
            }
            for (invariant, texts) in all {
                let host = obs.host;
                let finding = |text| {
                    let text = format!("node {node}: {text}");
                    Finding { invariant, at: now, host, text }
                };
                findings.extend(texts.into_iter().map(finding));
            }
        }
        findings.truncate(FINDINGS_MAX.saturating_sub(self.findings));
        self.findings += findings.len();
        findings
    }
}
