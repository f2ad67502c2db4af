//! What must hold of a cluster at every moment, whatever fails: one file for each invariant, with its source.
//!
//! Owns the list of invariants and how each is asked about everything that the witnesses saw, in its order. Does not know
//! faults or clients. Invariant: whatever is true of Raft and of our additions to it is held per incarnation, since a
//! cluster that is formed anew begins a log of its own.
#![expect(clippy::wildcard_enum_match_arm, reason = "an invariant is about some of what is seen")]

mod clock;
mod commit_quorum;
mod committed;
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

use quorate::consensus::witness::Mark;
use quorate::ids::{FormationId, NodeId};

use self::facts::{Facts, is_quorum};
use self::witnesses::Observation;
pub use self::witnesses::Witnesses;
use super::view::View;

/// More findings than this say nothing new.
const FINDINGS_MAX: usize = 50;

/// Something that must not be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The invariant that does not hold.
    pub invariant: &'static str,
    /// When it was noticed, since the run began.
    pub at: Duration,
    /// The machine on which it was noticed.
    pub host: usize,
    /// What was seen.
    pub text: String,
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { invariant, at, host, text } = self;
        write!(f, "{invariant}: host {host} at {:.3} s: {text}", at.as_secs_f64())
    }
}

/// Where a node stands that has a state.
#[derive(Debug)]
pub struct NodeState<'a> {
    /// Its incarnation.
    pub formation: FormationId,
    /// The earliest incarnation from which its own descends without a branch or the loss of a
    /// write.
    pub history: FormationId,
    /// The end of its log.
    pub last: Option<Mark>,
    /// The newest voters in its log; two sets while they change.
    pub voters: &'a [BTreeSet<NodeId>],
    /// The nodes that have a session in its state.
    pub sessions: &'a BTreeSet<NodeId>,
}

/// What one invariant finds wrong.
type Violations = Vec<String>;

/// One invariant.
trait Rule: std::fmt::Debug {
    /// Its name.
    fn name(&self) -> &'static str;

    /// Judges what a node did, by what was known before.
    fn before(
        &mut self,
        _facts: &Facts,
        _node: NodeId,
        _obs: &Observation,
        _errors: &mut Violations,
    ) {
    }

    /// Judges what is known of a node after it did something.
    fn after(
        &mut self,
        _facts: &Facts,
        _node: NodeId,
        _obs: &Observation,
        _errors: &mut Violations,
    ) {
    }
}

/// All invariants, and what they have found.
#[derive(Debug)]
pub struct Invariants {
    witnesses: Witnesses,
    facts: Facts,
    rules: Vec<Box<dyn Rule>>,
    findings: usize,
    checked: u64,
}

impl Invariants {
    /// Gives the invariants of a cluster whose sessions end after so long a silence.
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
            ],
            findings: 0,
            checked: 0,
        }
    }

    /// Allows several lineages and branches, as a fleet may have.
    pub const fn allow_splits(&mut self) {
        self.facts.may_split = true;
    }

    /// Tells where a node stands, if it has the state of an incarnation.
    #[must_use]
    pub fn node_state(&self, node: NodeId) -> Option<NodeState<'_>> {
        let state = self.facts.nodes.get(&node).filter(|state| state.applied.is_some())?;
        Some(NodeState {
            formation: state.formation,
            history: self.facts.formations.get(&state.formation)?.history,
            last: state.last(),
            voters: state.quorums().next()?,
            sessions: &state.sessions,
        })
    }

    /// Tells from which incarnation a node has begun another, and who voted there as far as it
    /// knew.
    #[must_use]
    pub fn origin(&self, formation: FormationId) -> Option<(FormationId, &[BTreeSet<NodeId>])> {
        let ledger = self.facts.formations.get(&formation)?;
        Some((ledger.parent, ledger.parent_voters.as_ref()?))
    }

    /// Where processes get their witnesses.
    #[must_use]
    pub fn witnesses(&self) -> Witnesses {
        self.witnesses.clone()
    }

    /// How much was judged.
    #[must_use]
    pub const fn checked(&self) -> u64 {
        self.checked
    }

    /// Tells whether those who are meant by `has` are a majority of the voters as a node knows them in its log: while a change
    /// is half done of both sets, and of those before the change, which count again if its entry is lost.
    pub fn has_quorum(&self, node: NodeId, has: impl Fn(NodeId) -> bool) -> bool {
        let state = self.facts.nodes.get(&node);
        state.is_none_or(|state| state.quorums().all(|quorums| is_quorum(quorums, &has)))
    }

    /// Judges all that happened since it was last called; gives what must not be. Cost: about a microsecond for each thing
    /// that happened.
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
