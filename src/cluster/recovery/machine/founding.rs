//! The steps by which this node, the *founder*, starts a new Raft history as its only voter when
//! the old one cannot continue.
//!
//! It may have to scan its machine for the files of dead processes, load a copy of the state, get
//! the other nodes' promises to follow it, and acquire the lease in the object store. Then it
//! installs a new engine. The evidence for the restart (its *grounds*) decides which steps it
//! needs:
//!
//! | grounds | scan | load | promises | store's head | install |
//! |---|---|---|---|---|---|
//! | deaths | yes | | | | yes |
//! | deaths, and writes may be missing | yes | if a journal is newer | | | yes |
//! | the newest copy | | yes | yes | | yes |
//! | the newest copy, and a lapsed lease | | yes | yes | yes | yes |
//! | an empty store | | creates the state and the head | | | yes |
//!
//! On the first two, `fast_path` has collected the promises already. Otherwise the founder asks
//! every other node for one, and repeats the decision with their replies. Invariant: a node that
//! has promised names the founder in each later report. So a second founder needs the promise of
//! the first, which gives none while it is founding.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::timeouts;
use quorate_disk::object_store;
use quorate_raft::error::Error;
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::Record;
use rand::Rng;

use super::acquisition::StoreRead;
use super::change::Start;
use super::decision::removal::only_other_voter;
use super::decision::store::Ruling;
use super::decision::{Peer, Plan, Verdict, View, decide};
use super::facts::Facts;
use super::{Action, EventContext, Machine};

/// Interval between attempts to read a damaged copy.
pub(super) const READ_INTERVAL: Duration = timeouts::UPKEEP_INTERVAL;

/// Why a request to the driver has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Store(#[from] object_store::Error),
    #[error(transparent)]
    Node(#[from] Error),
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    pub(crate) fn into_error(self) -> Error {
        if let Self::Node(error) = self { error } else { Error::Fatal(self.to_string()) }
    }
}

/// Who waits for a founding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    SlowPath,
    FastPath,
    /// The operator or the bootstrap.
    Task,
}

/// The evidence on which a formation begins.
#[derive(Debug)]
pub(crate) enum Grounds {
    /// The majority is dead. `surveyed` are the nodes that are known to be dead or to have promised.
    /// With `may_miss_writes`, its journals may have acknowledged writes that no survivor has.
    Deaths { surveyed: BTreeSet<NodeId>, may_miss_writes: bool },
    /// The slow path has found the newest copy. With `lease`, the store's head must be taken too.
    Copies { view: Box<View>, plan: Box<Plan>, lease: Option<Box<StoreRead>> },
    /// No state exists. Only one founder can create the store's head.
    EmptyStore(History),
}

/// An attempt to begin a formation.
#[derive(Debug)]
pub(crate) struct Founding {
    asker: Asker,
    pub(super) grounds: Grounds,
    pub(super) start: Start,
}

/// The state that a founding continues with.
#[derive(Debug)]
pub(crate) enum Source {
    /// A copy on this node, on its machine or in the store. `present` are the nodes that replied.
    Copy { copy: Record, present: BTreeSet<NodeId>, lease: Option<Box<StoreRead>> },
    /// The journal of a dead process of this node's branch.
    Journal(Record),
    /// An empty state, which goes into the store with a new head.
    Empty(History),
}

/// The copies and promises that a member finds on its machine.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The newest journal of this node's branch, if it is ahead of the log.
    pub(crate) newer: Option<Record>,
    pub(crate) log: Option<Record>,
    pub(crate) records: Vec<Record>,
}

/// What a founding does next.
pub(super) enum Step {
    Await(Action),
    Install,
    /// Ends with whether the formation has begun.
    End(bool),
}

impl Founding {
    pub(crate) fn new(
        asker: Asker,
        grounds: Grounds,
        next: FormationId,
        reason: Option<String>,
    ) -> Self {
        Self { asker, grounds, start: Start { next, reason, ..Start::default() } }
    }
}

impl Source {
    pub(crate) fn of(view: &View, plan: &Plan, lease: Option<Box<StoreRead>>) -> Self {
        Self::Copy { copy: plan.copy.clone(), present: view.present(), lease }
    }
}

impl Machine {
    pub(crate) const fn is_founding(&self) -> bool {
        self.founding.is_some()
    }

    /// Returns `true` if a founding has begun to write the store's head.
    pub(crate) fn is_acquiring(&self) -> bool {
        self.founding.as_ref().is_some_and(|it| it.start.attachment.is_some())
    }

    pub(super) fn is_founding_for(&self, asker: Asker) -> bool {
        self.founding.as_ref().is_some_and(|it| it.asker == asker)
    }

    /// Begins `founding`, unless another runs. The slow path and the fast path then try again
    /// later.
    pub(super) fn begin_founding(
        &mut self,
        context: &mut EventContext<'_>,
        mut founding: Founding,
    ) {
        let is_requested = founding.asker == Asker::Task;
        debug_assert!(!(is_requested && self.is_founding()), "a request must wait for its turn");
        if self.is_founding() || self.changes > 0 && !is_requested {
            return;
        }
        founding.start.before = context.facts.formation();
        founding.start.is_from_outside = !context.facts.is_member;
        self.founding = Some(founding);
        self.advance(context, |it, context, founding| Ok(it.first_step(context, founding)));
    }

    /// Takes the step that `next` returns for the running founding.
    pub(super) fn advance(
        &mut self,
        context: &mut EventContext<'_>,
        next: impl FnOnce(&mut Self, &mut EventContext<'_>, &mut Founding) -> Result<Step, Failure>,
    ) {
        debug_assert!(self.is_founding(), "only a founding has steps");
        let Some(mut founding) = self.founding.take() else { return };
        let has_left_gossip = founding.asker != Asker::Task && !context.facts.is_following;
        let step =
            if has_left_gossip { Ok(Step::End(false)) } else { next(self, context, &mut founding) };
        let action = match step {
            Ok(Step::Await(action)) => action,
            Ok(Step::Install) => self.install(context.facts, &founding),
            Ok(Step::End(has_begun)) => return self.conclude(context, &founding, Ok(has_begun)),
            Err(failure) => return self.conclude(context, &founding, Err(failure)),
        };
        context.actions.push(action);
        self.founding = Some(founding);
    }

    fn first_step(&mut self, context: &mut EventContext<'_>, founding: &mut Founding) -> Step {
        let source = match &founding.grounds {
            Grounds::Deaths { may_miss_writes, .. } => {
                return self.scan(context, founding.start.next, *may_miss_writes);
            }
            Grounds::EmptyStore(history) => Source::Empty(history.clone()),
            Grounds::Copies { view, plan, lease } => {
                if !plan.copy.formation().is_some() && lease.is_none() {
                    // The file has no formation. Date it before any empty cluster, to outrank them.
                    let serving = view.others.iter().filter(|it| it.report.leader.is_some());
                    let dates =
                        serving.filter_map(|it| it.report.formation?.founded_at().checked_sub(1));
                    let date = dates.fold(context.facts.unix_millis, u64::min);
                    founding.start.next = FormationId::founded(date, self.rng.next_u64());
                }
                founding.start.removed = plan.removal.and_then(|_| only_other_voter(&plan.copy));
                founding.start.ended = view.removed_members();
                Source::of(view, plan, lease.clone())
            }
        };
        Step::Await(Action::Load(Box::new(source)))
    }

    /// Records that this node is about to begin `next`, and only then looks for other founders.
    fn scan(
        &mut self,
        context: &mut EventContext<'_>,
        next: FormationId,
        reads_journals: bool,
    ) -> Step {
        self.record_promise(context, (self.node, self.placement.clone()), next);
        Step::Await(Action::Scan { reads_journals })
    }

    pub(super) fn scanned(
        &mut self,
        context: &mut EventContext<'_>,
        founding: &mut Founding,
        scan: Scan,
    ) -> Result<Step, Failure> {
        let Grounds::Deaths { surveyed, may_miss_writes } = &founding.grounds else {
            return Ok(Step::End(false));
        };
        // This node may have followed another founder during the scan.
        if context.facts.formation() != founding.start.before {
            self.withdraw_own_promise(context);
            return Ok(Step::End(false));
        }
        if self.has_overlooked(context.facts, surveyed, &scan) {
            self.loss.is_left_to_slow_path = true;
            self.withdraw_own_promise(context);
            return Ok(Step::End(false));
        }
        if !may_miss_writes {
            return Ok(Step::Install);
        }
        let Scan { newer, log, records } = scan;
        let start = &mut founding.start;
        let copy = newer.as_ref().map(|it| it.clone().continuing(&context.facts.history));
        let epoch = copy.as_ref().map_or(0, |it| it.formation().epoch).max(start.before.epoch);
        if start.next.epoch < epoch.saturating_add(1) {
            // Other founders ignore a promise for an epoch that a journal has reached.
            start.next.epoch = epoch.saturating_add(1);
            return Ok(self.scan(context, start.next, true));
        }
        let records: Vec<_> = records.iter().filter(|it| it.has_position()).chain(&log).collect();
        start
            .warnings
            .extend(copy.as_ref().or(log.as_ref()).and_then(|it| it.possible_loss(&records)));
        Ok(newer
            .map_or(Step::Install, |it| Step::Await(Action::Load(Box::new(Source::Journal(it))))))
    }

    /// Goes on with a loaded state, which names the store at `address`, if any.
    pub(super) fn loaded(
        &mut self,
        context: &mut EventContext<'_>,
        founding: &mut Founding,
        address: Option<String>,
    ) -> Result<Step, Failure> {
        let Grounds::Copies { view, plan, lease } = &mut founding.grounds else {
            return Ok(Step::Install);
        };
        if let Some(address) = address.filter(|_| lease.is_none())
            && context.facts.store.address.as_ref() != Some(&address)
        {
            // This node lacks the setting. The store may have a newer copy, so it must be asked too.
            context.actions.push(Action::WatchStore(address));
            return Ok(Step::End(false));
        }
        let from = plan.copy.formation();
        let next = founding.start.next;
        if !self.promise(context, (self.node, self.placement.clone()), from, next) {
            return Ok(Step::End(false));
        }
        // The head decides among empty nodes. In a large fleet, some always change their role.
        let must_promise = |peer: &mut Peer| lease.is_none() || !peer.report.records.is_empty();
        let peers = view.others.extract_if(.., must_promise).collect();
        Ok(Step::Await(Action::AskPromises { peers, from, next }))
    }

    /// Decides again: logs may have grown, or a rival started, before the promises were given.
    pub(super) fn promised(
        &mut self,
        facts: &Facts,
        founding: &mut Founding,
        reports: Option<Box<(Vec<Peer>, Peer)>>,
    ) -> Result<Step, Failure> {
        let Founding { asker, grounds, start, .. } = founding;
        let (Grounds::Copies { view, plan, lease }, Some(reports)) = (grounds, reports) else {
            return Ok(Step::End(false));
        };
        let (others, local) = *reports;
        view.others.splice(..0, others);
        view.local = local;
        let Some(store_read) = lease else {
            if !matches!(decide(view), Verdict::Resume(again) if again == *plan) {
                return Ok(Step::End(false));
            }
            let loss = plan.copy.possible_loss(&view.records().collect::<Vec<_>>());
            start.warnings.splice(..0, loss);
            return Ok(Step::Install);
        };
        // A node that is leaving would only turn a released head into a held one.
        let is_due = !(*asker == Asker::SlowPath && facts.is_departing)
            && matches!(self.rule(facts, store_read, view), Ruling::Acquire(again) if again == *plan);
        let acquisition =
            store_read.acquisition(view, start.next, self.rng.next_u64()).filter(|_| is_due);
        let Some(acquisition) = acquisition else { return Ok(Step::End(false)) };
        start.attachment =
            Some(acquisition.head.attachment(&acquisition.address, self.rng.next_u64()));
        Ok(Step::Await(Action::AcquireLease(Box::new(acquisition))))
    }

    pub(super) fn acquired(&mut self, founding: &Founding, has_won: bool) -> Step {
        match &founding.grounds {
            Grounds::Copies { view, plan, lease: Some(store_read) } if has_won => {
                // Before the new formation begins, so that it never serves without the report.
                self.report_acquisition(store_read, view, plan);
                Step::Install
            }
            Grounds::Copies { .. } | Grounds::Deaths { .. } | Grounds::EmptyStore(_) => {
                Step::End(false)
            }
        }
    }

    fn install(&mut self, facts: &Facts, founding: &Founding) -> Action {
        let Start { before, next, reason, .. } = &founding.start;
        match &founding.grounds {
            Grounds::Deaths { .. } => {
                tracing::warn!(%before, %next, reason, "forming the cluster anew from this node");
            }
            Grounds::Copies { plan, lease: None, .. } => {
                let from = plan.copy.formation();
                let index = plan.copy.position.index;
                if plan.is_branch || facts.is_member {
                    tracing::warn!(%from, %next, index, reason, "forming the cluster anew from this node");
                } else {
                    tracing::info!(%from, %next, index, "continuing with the state that this machine has kept");
                }
            }
            Grounds::Copies { .. } | Grounds::EmptyStore(_) => {}
        }
        self.changes += 1;
        Action::Install(Box::new(founding.start.clone()))
    }

    fn conclude(
        &mut self,
        context: &mut EventContext<'_>,
        founding: &Founding,
        result: Result<bool, Failure>,
    ) {
        context.actions.push(Action::Conclude(result.clone()));
        let has_lease = matches!(founding.grounds, Grounds::Copies { lease: Some(_), .. });
        match founding.asker {
            Asker::SlowPath if has_lease => self.after_acquisition(context, result),
            Asker::SlowPath => self.after_resume(context, result),
            Asker::FastPath => {
                if let Err(error) = result {
                    self.loss.halt(context.now, format!("the majority is dead; {error}"));
                    self.loss.rests_until = Some(context.now + READ_INTERVAL);
                }
            }
            Asker::Task => {}
        }
    }
}
