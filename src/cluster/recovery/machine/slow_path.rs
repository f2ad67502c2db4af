//! The general way to recover: probes the live nodes in rounds, and acts on the verdict of
//! `decision`.
//!
//! It handles what the lock files of one machine cannot (see `fast_path`): a stop of all nodes, a
//! majority that is lost on other machines, and two clusters that meet. Each round asks the nodes
//! which cluster they are in, and which copies of the state their machines have. A *lineage* is
//! everything that descends from one empty start or one restored backup.
//!
//! Invariant: no probes are sent while all nodes form a single cluster with a leader, or on their
//! very first start.

use std::time::Duration;

use quorate_base::ids::FormationId;
use quorate_base::time::timeouts;
use quorate_raft::replica::record::{Kind, Record};
use rand::Rng;
use tokio::time::Instant;

use super::acquisition::StoreRead;
use super::decision::removal::Removal;
use super::decision::store::Ruling;
use super::decision::{Plan, Verdict, View, Wait, decide};
use super::facts::{Candidate, Facts};
use super::founding::{Asker, Failure, Founding, Grounds, READ_INTERVAL};
use super::proof::Replies;
use super::{Action, Change, EventContext, Machine};

/// Pause after a round, per node probed. Bounds the probe rate in a large fleet.
const PAUSE_PER_PROBE: Duration = Duration::from_millis(20);
/// Delay, per live node, between losing the leader and the first round. Every node probes every
/// other, and in a large fleet that load would starve the election.
const DELAY_PER_NODE: Duration = Duration::from_millis(80);

/// The result of a round.
#[derive(Debug)]
pub(crate) struct RoundResult {
    pub(crate) view: View,
    /// The last read of the store, if this node knows of one.
    pub(crate) store_read: Option<StoreRead>,
    /// Whether this node has a voter without a lock file on its machine.
    pub(crate) has_remote_voter: bool,
}

#[derive(Debug, Default)]
pub(super) struct SlowPath {
    /// How many nodes the running round has asked.
    asked: Option<usize>,
    /// The pause that the last round has earned by its probes.
    pause: Duration,
    pub(super) rests_until: Option<Instant>,
    /// The last verdict, and when it was first reached.
    pub(super) verdict: Option<(Verdict, Instant)>,
    /// This node's provisional formation, once it has met the fleet that it must yield to. Unlike
    /// the verdict, this outlasts the elections that follow when its leader yields first.
    yielding: Option<FormationId>,
    leaderless_since: Option<Instant>,
    /// Whether the last verdict took this node's former state into account.
    pub(super) saw_former_state: bool,
}

impl SlowPath {
    /// Updates and returns how long this node has been without a leader.
    pub(super) fn leaderless_for(&mut self, now: Instant, has_leader: bool) -> Duration {
        self.leaderless_since = (!has_leader).then(|| self.leaderless_since.unwrap_or(now));
        self.leaderless_at(now)
    }

    pub(super) fn leaderless_at(&self, now: Instant) -> Duration {
        self.leaderless_since.map_or(Duration::ZERO, |since| now.duration_since(since))
    }

    /// Stores a verdict, and returns how long it has been unchanged.
    pub(super) fn set_verdict(&mut self, now: Instant, verdict: &Verdict) -> Duration {
        self.verdict.take_if(|(last, _)| last != verdict);
        now.duration_since(self.verdict.get_or_insert_with(|| (verdict.clone(), now)).1)
    }

    /// Delays the next round by the usual pause, and by `backoff`.
    pub(super) fn rest(&mut self, now: Instant, backoff: Duration) {
        self.rests_until = Some(now + self.pause + backoff);
    }

    /// Forgets the verdict and the running round.
    pub(super) fn reset(&mut self) {
        *self = Self { yielding: self.yielding, ..Self::default() };
    }
}

impl Machine {
    pub(crate) fn verdict(&self) -> Option<&Verdict> {
        self.slow_path.verdict.as_ref().map(|(verdict, _)| verdict)
    }

    pub(crate) fn wait(&self) -> Option<&Wait> {
        if let Verdict::Wait(wait) = self.verdict()? { Some(wait) } else { None }
    }

    pub(crate) fn outranked_reason(&self) -> Option<String> {
        self.wait().filter(|it| matches!(it, Wait::Outranked(_))).map(ToString::to_string)
    }

    /// Returns `true` if `formation` began empty, and has met the fleet that it must yield to.
    pub(crate) fn is_yielding(&self, formation: FormationId) -> bool {
        self.slow_path.yielding == Some(formation)
    }

    /// Returns `true` if this node may support a bootstrap.
    ///
    /// It may not while it waits for an existing state or resumes from one, because an empty
    /// cluster would compete with that state.
    pub(crate) fn allows_bootstrap(&self) -> bool {
        match self.verdict() {
            Some(Verdict::Wait(_) | Verdict::Resume(_)) => false,
            Some(Verdict::Serve | Verdict::Join(_) | Verdict::Bootstrap) | None => true,
        }
    }

    pub(super) fn begin_probe_round(&mut self, context: &mut EventContext<'_>, has_records: bool) {
        if self.changes > 0 || !context.facts.is_following {
            return;
        }
        if let Some(targets) = self.targets(context, has_records) {
            self.slow_path.asked = Some(targets.len());
            return context.actions.push(Action::Probe(targets));
        }
        self.slow_path.verdict = None;
        if context.facts.has_leader() {
            self.slow_path.yielding = None;
        }
    }

    /// Returns the nodes to ask, or `None` if there is nothing to decide.
    ///
    /// A node with a leader asks only nodes that may belong to a competing cluster. An empty list
    /// still leads to a verdict, which is how a first start reaches `Verdict::Bootstrap`.
    fn targets(
        &mut self,
        context: &mut EventContext<'_>,
        has_records: bool,
    ) -> Option<Vec<Candidate>> {
        let facts = context.facts;
        let ours = facts.formation();
        // A promoted node that is fetching its copy has a leader too.
        let has_any_leader = facts.has_leader() || facts.is_led_by_gateway;
        let leaderless = self.slow_path.leaderless_for(context.now, has_any_leader);
        if facts.has_leader() {
            self.settle_promises(context);
            let is_rival = |other: &&Candidate| match other.formation {
                Some(id) => id != ours && !ours.succeeds(id),
                None => facts.history.is_provisional(),
            };
            let rivals: Vec<_> = self.living.iter().filter(is_rival).cloned().collect();
            return (!rivals.is_empty()).then_some(rivals);
        }
        if has_any_leader {
            return None;
        }
        if facts.has_entries {
            return (leaderless >= self.election_delay(facts)).then(|| self.living.to_vec());
        }
        let is_remembered = facts.awaits_snapshot
            || facts.store.address.is_some()
            || has_records
            || !self.discovery.stored.is_empty();
        Some(if is_remembered { self.living.to_vec() } else { Vec::new() })
    }

    /// Returns the time that an ordinary election gets before the first round.
    fn election_delay(&self, facts: &Facts) -> Duration {
        let count = u32::try_from(self.living.len()).unwrap_or(u32::MAX);
        let delay = DELAY_PER_NODE.saturating_mul(count).max(timeouts::IDLE_INTERVAL);
        let is_voter = |it: &&Candidate| {
            facts.voters.contains(&it.node) && it.formation == Some(facts.formation())
        };
        let votes = facts.voters.contains(&self.node);
        let alive = self.living.iter().filter(is_voter).count() + usize::from(votes);
        // If most voters live, they are probably only busy.
        let pace = if alive > facts.voters.len() / 2 { facts.pace } else { 1 };
        delay.saturating_mul(pace).saturating_mul(facts.slowdown)
    }

    /// Builds the input of `decide` from a round of probes that the machine has observed.
    pub(crate) fn view(&self, now: Instant, facts: &Facts, replies: Replies) -> View {
        let mut dead = replies.proven_dead();
        let Replies { asked, others, local, members, .. } = replies;
        // A peer also names dead nodes that it waits for, and that this node may never have met.
        dead.extend(others.iter().flat_map(|it| &it.report.dead));
        let waited = self.slow_path.leaderless_at(now);
        // A member does not count the time in which it was stalled.
        let silence = if facts.is_member { self.silence() } else { waited };
        let is_late = |it: &Candidate| {
            self.discovery.stored.contains_key(&it.node)
                && others.iter().all(|peer| peer.node != it.node)
        };
        let late = asked.into_iter().filter(is_late).map(|it| it.placement).collect();
        // Light nodes without any copy have nothing to continue with.
        let reports = || others.iter().chain([&local]).map(|it| &it.report);
        let may_force = !reports().any(|it| it.is_light)
            || reports().flat_map(|it| &it.records).any(Record::has_state);
        // Before an empty start, a light node waits for the observers too. Its trace omits them.
        let may_begin_empty = local.report.is_light && !may_force && !facts.store.is_configured;
        View {
            local,
            others,
            living: self.living.iter().map(|other| other.node).collect(),
            dead,
            sessions: if facts.is_member || may_begin_empty { members } else { Vec::new() },
            silent_seeds: self.discovery.silent_seeds.clone(),
            dns: self.discovery.dns.clone(),
            late,
            is_forced: may_force && self.policy.continue_after.is_some_and(|it| silence >= it),
        }
    }

    pub(super) fn end_probe_round(&mut self, context: &mut EventContext<'_>, count: RoundResult) {
        let RoundResult { mut view, store_read, has_remote_voter } = count;
        let Some(asked) = self.slow_path.asked.take() else { return };
        self.slow_path.pause = Duration::ZERO;
        let verdict = match store_read {
            None => decide(&view),
            Some(store_read) => {
                if view.local.report.leader.is_none()
                    && self.governs(context.facts, &store_read, &view)
                {
                    view.is_forced = false;
                }
                match self.rule(context.facts, &store_read, &view) {
                    Ruling::Usual(verdict) => verdict,
                    Ruling::Acquire(plan) => {
                        return self.acquire(context, store_read, view, Some(plan));
                    }
                    Ruling::Share => return self.acquire(context, store_read, view, None),
                }
            }
        };
        debug_assert!(
            view.local.report.leader.is_none()
                || !matches!(verdict, Verdict::Resume(_) | Verdict::Bootstrap),
            "a node with a leader must not begin another cluster"
        );
        let age = self.slow_path.set_verdict(context.now, &verdict);
        let ours = &view.local.report.history;
        let has_met_fleet = matches!(&verdict, Verdict::Join(other) if !other.is_provisional() && other.formation != ours.formation);
        // A probe without an answer does not show that the fleet has gone.
        if has_met_fleet || view.others.len() == asked {
            self.slow_path.yielding =
                (ours.is_provisional() && has_met_fleet).then_some(ours.formation);
        }
        self.slow_path.saw_former_state =
            view.local.report.records.iter().any(|it| it.kind == Kind::Memory);
        let probes = u32::try_from(asked).unwrap_or(u32::MAX);
        self.slow_path.pause =
            PAUSE_PER_PROBE.saturating_mul(probes).saturating_mul(context.facts.slowdown);
        self.slow_path.rest(context.now, Duration::ZERO);
        match verdict {
            Verdict::Join(cluster) => self.consider_yield(context, &view, cluster, age),
            Verdict::Resume(plan) => {
                // The processes of one machine never split by themselves. The fast path continues
                // for them, unless it has left that to the slow path.
                let may_branch = self.policy.is_fleet
                    || !context.facts.is_member
                    || has_remote_voter
                    || self.loss.is_left_to_slow_path;
                let is_stable = may_branch && age >= timeouts::MEETING_TIME;
                let is_complete = plan.removal == Some(Removal::Complete);
                if !plan.is_branch || view.is_forced || is_stable || is_complete {
                    self.resume(context, view, plan);
                }
            }
            Verdict::Serve | Verdict::Wait(_) | Verdict::Bootstrap => {}
        }
    }

    /// Continues a history from its newest copy, after a full stop or the loss of a majority.
    fn resume(&mut self, context: &mut EventContext<'_>, view: View, plan: Box<Plan>) {
        let facts = context.facts;
        let is_settled = facts.is_member || !facts.has_entries && self.discovery.is_settled;
        if !is_settled || facts.is_retired {
            return;
        }
        let before = FormationId { epoch: plan.epoch, ..plan.copy.formation() };
        let draw = self.rng.next_u64();
        let next = match plan.is_branch {
            true => before.branch_off(view.peers().count(), draw),
            false => before.next(draw),
        };
        let reason = match (plan.is_branch, view.is_forced) {
            _ if plan.removal.is_some() => "DNS has dropped the addresses of the silent voters",
            (false, _) => "the voters were proven dead, and this node had the newest state",
            (true, true) => "no majority was heard, and lost_majority is continue",
            (true, false) => {
                "most voters were proven dead or stayed away, and may have had a newer state"
            }
        };
        let doubt = doubt(&view, &plan);
        let grounds = Grounds::Copies { view: Box::new(view), plan, lease: None };
        let mut founding = Founding::new(Asker::SlowPath, grounds, next, Some(reason.to_owned()));
        founding.start.warnings.extend(doubt);
        self.begin_founding(context, founding);
    }

    /// Schedules the next round after [`Self::resume`] has ended with `result`.
    pub(super) fn after_resume(
        &mut self,
        context: &mut EventContext<'_>,
        result: Result<bool, Failure>,
    ) {
        let backoff = match result {
            Ok(true) => Duration::ZERO,
            Ok(false) => self.backoff(1_000),
            Err(error) if context.facts.is_member => {
                tracing::error!(%error, "cannot continue with the newest state");
                READ_INTERVAL
            }
            Err(error) => {
                self.change(context, Change::Fail(error.to_string()));
                READ_INTERVAL
            }
        };
        self.slow_path.rest(context.now, backoff);
    }
}

/// Returns why the branch that `plan` begins may lack acknowledged writes.
fn doubt(view: &View, plan: &Plan) -> Option<&'static str> {
    let copy = &plan.copy;
    let is_reported = copy.possible_loss(&view.records().collect::<Vec<_>>()).is_some();
    if !plan.is_branch || plan.removal == Some(Removal::Complete) {
        None
    } else if plan.removal.is_some() {
        Some(
            "the fleet continues without a majority whose containers were removed without notice; their last writes may be lost. Give containers time to stop",
        )
    } else if copy.is_stored() && !view.is_forced && copy.position.leader.is_some() && !is_reported
    {
        Some(
            "the fleet continues with the newest copy in reach; a machine that has lost its folder or stays away may have had later writes",
        )
    } else {
        (copy.kind == Kind::Memory).then_some("this node continues from its former state, because the cluster that it was joining has left no copy in reach; later writes may be lost")
    }
}
