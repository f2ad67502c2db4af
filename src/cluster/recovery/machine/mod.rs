//! The state machine that decides when this node restarts a cluster that Raft cannot continue, and
//! when it moves to another cluster. It has no `async`, no lock and no clock, so tests can replay
//! it.
//!
//! [`Machine::handle`] gets an event with the time and the node's [`Facts`], and returns actions.
//! The driver performs them, and passes their results back as events. Two procedures run side by
//! side. Each may end in a *founding*, in which this node starts a new Raft history (a
//! *formation*), or in a move to the formation of another node:
//!
//! ```text
//! slow path: probe live nodes ─► decision ────┬─► founding: load ─► promises ─► lease ─► install
//! fast path: read the locks ─► fast_decision ─┴─► move: follow a successor, or join a rival
//! ```
//!
//! [`Machine::observe`] gets the events that cause no action. Nothing else changes the machine.
//!
//! The machine is behind one lock, and one task drives it, as in quinn. Other tasks can therefore
//! read its verdict at once, and a test can run many machines without a Raft engine. The price is
//! that each event takes a snapshot of the node's facts, and that a request for a promise waits for
//! that task.
//!
//! Invariant: at most one founding runs, and a node refuses all other founders meanwhile.

pub(crate) mod acquisition;
pub(crate) mod change;
pub(crate) mod decision;
pub(crate) mod destination;
pub(crate) mod facts;
pub(crate) mod fast_decision;
pub(crate) mod fast_path;
pub(crate) mod founding;
mod loss;
mod moves;
pub(crate) mod observation;
mod promises;
pub(crate) mod proof;
pub(crate) mod report;
pub(crate) mod silence;
pub(crate) mod slow_path;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_disk::locks::Claim;
use quorate_raft::error::Error;
use quorate_raft::replica::record::Record;
use quorate_raft::replica::settings::FleetPolicy;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use self::acquisition::Acquisition;
use self::change::{Change, Move, Start};
use self::decision::Peer;
use self::facts::{Candidate, DiscoveryState, Facts};
use self::fast_decision::SurveyAnswer;
use self::fast_path::Locks;
use self::founding::{Asker, Failure, Founding, Scan, Source};
use self::loss::MajorityLoss;
use self::moves::Moves;
use self::slow_path::{RoundResult, SlowPath};

/// A timer, a request, or the result of an [`Action`].
#[derive(Debug)]
pub(crate) enum Event {
    /// It is time for a round of probes. `has_records` says that this machine remembers a cluster.
    ProbeRoundDue { has_records: bool },
    /// The result of [`Action::Probe`].
    Counted(Box<RoundResult>),
    /// The result of [`Action::AskAdmission`]. `None` if the other leader has not agreed.
    Admitted(Option<Box<Move>>),
    /// The result of [`Action::ShareTickets`].
    TicketsShared(Result<bool, Failure>),
    /// This node has no leader, or a process of its machine has died.
    LocksRead(Box<Locks>),
    /// The result of [`Action::Survey`] or [`Action::FollowClaim`].
    Surveyed(Vec<(NodeId, SurveyAnswer)>),
    /// `next` has begun. One of `members` is in it.
    SuccessorSeen { next: FormationId, members: Vec<Candidate> },
    /// Another node wants to continue `from` as `next`.
    ResumeAsked { founder: (NodeId, Placement), from: FormationId, next: FormationId },
    /// A survivor of this formation wants to continue it as `next`.
    YieldAsked { to: NodeId, placement: Option<Placement>, next: FormationId, has_quorum: bool },
    /// The operator or the bootstrap wants a founding. None may be running.
    FoundingAsked(Box<Founding>),
    /// The result of [`Action::Scan`].
    Scanned(Box<Scan>),
    /// The result of [`Action::Load`]: the address of the store that the state names, if any.
    Loaded(Result<Option<String>, Failure>),
    /// The result of [`Action::AskPromises`]: fresh reports of the others and of this node. `None`
    /// if one has refused or timed out, because that node may support another founder.
    Promised(Option<Box<(Vec<Peer>, Peer)>>),
    /// The result of [`Action::AcquireLease`]: whether the write has landed.
    Acquired(Result<bool, Failure>),
    /// The result of [`Action::Install`].
    Installed(Change, Result<bool, Error>),
    /// Another task needs a change of the engine.
    ChangeAsked(Change),
    /// The result of [`Action::Change`]. `false` if the change was no longer due.
    Changed(Change, Result<bool, Error>),
}

/// What the driver must do. It performs the actions of one event in their order.
#[derive(Debug)]
pub(crate) enum Action {
    /// Ask these nodes for their reports, and pass the replies to [`Machine::view`].
    Probe(Vec<Candidate>),
    /// Ask the leader of another cluster to confirm that this node is not among its members.
    AskAdmission(Box<Move>),
    /// Take the store's head only to give tickets to the nodes in view.
    ShareTickets(Box<Acquisition>),
    /// Ask these survivors for the ends of their logs, and for a promise to follow `next`, if any.
    Survey { nodes: Vec<NodeId>, next: Option<FormationId> },
    /// Call the claimant, and report [`Event::SuccessorSeen`] once it is in its new formation.
    FollowClaim(Claim),
    /// Read the records on this machine. With `reads_journals`, look for a copy ahead of the log.
    Scan { reads_journals: bool },
    /// Read a state, and keep it for [`Action::Install`].
    Load(Box<Source>),
    /// Ask `peers` to let this node continue `from` as `next`.
    AskPromises { peers: Vec<Peer>, from: FormationId, next: FormationId },
    /// Write the store's head.
    AcquireLease(Box<Acquisition>),
    /// Begin a formation with the loaded state, or else with this node's log.
    Install(Box<Start>),
    /// The founding has ended. Free the loaded state, and tell the task that asked for it.
    Conclude(Result<bool, Failure>),
    /// Replace the engine after the earlier changes, if [`Machine::allows`] it then.
    Change(Change),
    /// Stop voting and confirming reads, in favour of the formation `next` of node `to`.
    StopVoting { to: NodeId, next: FormationId },
    /// Take part in Raft again, because this node is in another formation now.
    ResumeVoting,
    /// Write this node's promises into the machine's folder, if it has one.
    RecordPromises(Vec<Record>),
    /// Tell the other nodes that this one has begun a formation.
    Announce(FormationId),
    /// Watch this store in place of that of the setting.
    WatchStore(String),
    /// Stop serving under the store's lease.
    RevokePermit,
    /// Refuse the request of this event.
    Refuse(String),
}

/// All that a node remembers about recoveries.
#[derive(Debug)]
pub(crate) struct Machine {
    node: NodeId,
    placement: Placement,
    policy: FleetPolicy,
    rng: StdRng,
    /// The other nodes that gossip believes to be alive.
    pub(crate) living: Arc<[Candidate]>,
    pub(crate) discovery: DiscoveryState,
    /// Set when this node has continued with a state that may be old.
    pub(crate) warning: Option<String>,
    slow_path: SlowPath,
    loss: MajorityLoss,
    moves: Moves,
    /// The nodes that kept their state in memory, and are proven dead.
    proven_dead: BTreeSet<NodeId>,
    /// The founders that this node has allowed to start a formation.
    promises: Vec<Record>,
    founding: Option<Founding>,
    /// How many changes the driver has yet to finish. No procedure begins meanwhile.
    changes: usize,
}

/// The inputs and the output of one call of [`Machine::handle`].
struct EventContext<'a> {
    now: Instant,
    facts: &'a Facts,
    actions: Vec<Action>,
}

impl Machine {
    pub(crate) fn new(node: NodeId, at: Placement, policy: FleetPolicy, rng_seed: u64) -> Self {
        Self {
            node,
            placement: at,
            policy,
            rng: StdRng::seed_from_u64(rng_seed),
            living: Arc::default(),
            discovery: DiscoveryState::default(),
            warning: None,
            slow_path: SlowPath::default(),
            loss: MajorityLoss::default(),
            moves: Moves::default(),
            proven_dead: BTreeSet::new(),
            promises: Vec::new(),
            founding: None,
            changes: 0,
        }
    }

    /// Handles `event`, and returns what the driver must do.
    pub(crate) fn handle(&mut self, now: Instant, facts: &Facts, event: Event) -> Vec<Action> {
        let context = &mut EventContext { now, facts, actions: Vec::new() };
        match event {
            Event::ProbeRoundDue { has_records } => self.begin_probe_round(context, has_records),
            Event::Counted(count) => self.end_probe_round(context, *count),
            Event::Admitted(admitted) => self.on_admitted(context, admitted),
            Event::TicketsShared(result) => self.after_acquisition(context, result.map(|_| false)),
            Event::LocksRead(locks) => self.on_locks(context, *locks),
            Event::Surveyed(answers) => self.loss.record_answers(now, answers),
            Event::SuccessorSeen { next, members } => self.follow(context, next, &members),
            Event::ResumeAsked { founder, from, next } => {
                self.answer_founder(context, founder, from, next);
            }
            Event::YieldAsked { to, placement, next, has_quorum } => {
                self.answer_survivor(context, (to, placement), next, has_quorum);
            }
            Event::FoundingAsked(founding) => self.begin_founding(context, *founding),
            Event::Scanned(scan) => {
                self.advance(context, |it, context, of| it.scanned(context, of, *scan))
            }
            Event::Loaded(result) => {
                self.advance(context, |it, context, of| it.loaded(context, of, result?))
            }
            Event::Promised(reports) => {
                self.advance(context, |it, _, of| it.promised(facts, of, reports))
            }
            Event::Acquired(result) => {
                self.advance(context, |it, _, of| Ok(it.acquired(of, result?)))
            }
            Event::Installed(change, result) => {
                self.on_changed(context, change, &result);
                self.advance(context, |_, _, _| Ok(founding::Step::End(result?)));
            }
            Event::ChangeAsked(change) => self.change(context, change),
            Event::Changed(change, result) => self.on_changed(context, change, &result),
        }
        std::mem::take(&mut context.actions)
    }

    /// Returns the earliest time of the next [`Event::ProbeRoundDue`], or `None` while the slow
    /// path waits for its founding.
    pub(crate) fn next_probe_round(&self, now: Instant) -> Option<Instant> {
        (!self.is_founding_for(Asker::SlowPath)).then(|| self.slow_path.rests_until.unwrap_or(now))
    }

    /// Like [`Self::next_probe_round`], for [`Event::LocksRead`].
    pub(crate) fn next_lock_check(&self, now: Instant) -> Option<Instant> {
        (!self.is_founding_for(Asker::FastPath)).then(|| self.loss.rests_until.unwrap_or(now))
    }

    /// Returns `true` if this node knows of no cluster but `formation`, and has nothing to report.
    pub(crate) fn is_at_rest(&self, formation: FormationId) -> bool {
        self.knows_history_of(formation)
            && self.warning.is_none()
            && self.living.iter().all(|other| other.formation == Some(formation))
    }

    /// Forgets what this node has learned from gossip, which it is leaving.
    fn stop_following(&mut self) {
        self.living = Arc::default();
        self.discovery.is_settled = false;
        self.loss = MajorityLoss::default();
        self.slow_path.reset();
    }

    /// Logs that the state may lack acknowledged writes, and has the node list that as a problem.
    fn report_rollback(&mut self, text: &str) {
        tracing::error!("{text}");
        self.warning = Some(text.to_owned());
    }

    /// Returns a random pause, so that competing founders do not collide again.
    fn backoff(&mut self, millis_max: u64) -> Duration {
        Duration::from_millis(self.rng.next_u64() % millis_max)
    }
}
