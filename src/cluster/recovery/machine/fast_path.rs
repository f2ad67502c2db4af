//! Restarts a cluster within milliseconds when its voters have died on this machine, as their
//! released lock files prove. `fast_decision` decides, and `slow_path` handles all other cases.
//!
//! Nothing changes while a leader has a quorum. If the majority is proven dead, the survivor with
//! the newest log collects the others' promises to follow it. As the *founder*, it then begins a
//! new Raft history (a *formation*). It applies its whole log, or a newer journal of a dead
//! process, and starts a new engine as the only voter of the next epoch. The others take its
//! snapshot, and keep their sessions. `quorate recover` restarts a cluster in the same way.
//!
//! [`Machine::has_overlooked`] explains how this path and the slow one avoid two founders. One of
//! two voters on a host also continues alone if the other stalls; see [`Machine::take_over`].

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::timeouts;
use quorate_raft::observers::sources::stale_after;
use quorate_raft::replica::record::{Kind, Record};
use rand::Rng;
use tokio::time::Instant;

use super::change::{Change, Start};
use super::decision::Verdict;
use super::decision::store::is_epoch_of_acquisition;
use super::facts::Facts;
use super::fast_decision::{self, View};
use super::founding::{Asker, Founding, Grounds, Scan};
use super::{Action, EventContext, Machine};

/// Typical upper bound on the age of the slow path's verdict.
const VERDICT_AGE_MAX: Duration = timeouts::IDLE_INTERVAL.saturating_mul(2);

/// What this machine's folder and the log show about the majority.
#[derive(Debug)]
pub(crate) struct Locks {
    /// Lacks what only the machine knows: the answers, the times and its promise.
    pub(crate) view: View,
    /// Why the claim could not be read.
    pub(crate) error: Option<String>,
    /// When this node last had a leader with a quorum.
    pub(crate) last_quorum: Option<Instant>,
    /// The highest index that is known to be committed.
    pub(crate) committed: u64,
    pub(crate) is_leaving: bool,
}

impl Machine {
    pub(super) fn on_locks(&mut self, context: &mut EventContext<'_>, locks: Locks) {
        let Locks { mut view, error, last_quorum, committed, is_leaving } = locks;
        let EventContext { now, facts, .. } = *context;
        if self.changes > 0 || !facts.is_following {
            return;
        }
        if let Some((holder, _)) = facts.promised.filter(|(holder, _)| *holder != self.node) {
            let reason = format!("the majority is dead; node {holder} forms the cluster anew");
            return self.loss.halt(now, reason);
        }
        self.loss.complete(now, last_quorum, &mut view);
        // A node that is leaving must not take over just before it exits.
        view.silence = self.loss.silence.update(now, view.is_led || is_leaving, facts.election_max);
        if let Some(error) = error {
            return self.loss.halt(now, error);
        }
        // A node that is still catching up may only know outdated voters.
        let last = view.last.map_or(0, |id| id.index());
        let action = match last < committed {
            true => fast_decision::Action::Halt(format!(
                "this node has {last} of {committed} committed entries"
            )),
            false => fast_decision::decide(&view),
        };
        if action != fast_decision::Action::Idle && !view.has_quorum() {
            self.loss.mark_lost(now);
        }
        self.follow_decision(context, &view, action);
    }

    fn follow_decision(
        &mut self,
        context: &mut EventContext<'_>,
        view: &View,
        action: fast_decision::Action,
    ) {
        use fast_decision::Action::{Ask, Await, Collect, Follow, Halt, Idle, Reform, TakeOver};
        match action {
            Idle => self.loss.clear_halt(),
            // The store may have writes that this machine lacks, so the slow path must decide.
            Collect(_) | Reform if context.facts.store.is_attached && view.may_miss_writes() => {
                self.halt(context, "the majority is dead");
            }
            Collect(_) | Reform if self.loss.is_left_to_slow_path => {
                self.halt(context, "the majority is dead, and another node may have gone on");
            }
            Halt(reason) => self.halt(context, &reason),
            Ask(nodes) => context.actions.push(Action::Survey { nodes, next: None }),
            Await(node) => {
                self.loss.halt(context.now, format!("the majority is dead; this node waits for node {node}, which has more entries; if that node is gone, run `quorate recover`"));
            }
            Collect(nodes) => {
                // Promise first, so that this node cannot support another survivor meanwhile.
                let next = self.next_id(context, view);
                context.actions.push(Action::StopVoting { to: self.node, next });
                context.actions.push(Action::Survey { nodes, next: Some(next) });
            }
            Reform => self.reform(context, view),
            TakeOver(other) => self.take_over(context, other),
            Follow(claim) => {
                let reason =
                    format!("node {} went on without this one, which follows it", claim.by);
                self.loss.halt(context.now, reason);
                context.actions.push(Action::FollowClaim(claim));
            }
        }
    }

    /// Records why there is no leader, with the remedy that the slow path suggests.
    pub(super) fn halt(&mut self, context: &EventContext<'_>, reason: &str) {
        // Observers notice a dead leader later than voters, so an early verdict may be wrong.
        let delay = stale_after(context.facts.election_max) + VERDICT_AGE_MAX;
        let is_due =
            self.slow_path.leaderless_for(context.now, context.facts.has_leader()) >= delay;
        let remedy = match self.verdict().filter(|_| is_due) {
            Some(Verdict::Wait(wait)) => wait.to_string(),
            Some(Verdict::Join(_)) => {
                "other nodes have a leader: if this lasts, mend the network".to_owned()
            }
            Some(Verdict::Resume(_)) => "if this lasts, run `quorate recover`".to_owned(),
            Some(Verdict::Serve | Verdict::Bootstrap) | None => {
                return self.loss.halt(context.now, reason.to_owned());
            }
        };
        self.loss.advise(context.now, reason, &remedy);
    }

    /// Returns the formation that this node has already proposed, or a new one.
    fn next_id(&mut self, context: &EventContext<'_>, view: &View) -> FormationId {
        let facts = context.facts;
        // Skip the epoch that a dead claimant may have started.
        let before = view.claim.map_or(facts.formation(), |claim| claim.next);
        let proposed = facts.promised.map(|(_, next)| next);
        proposed
            .filter(|it| it.succeeds(before))
            .filter(|it| {
                facts.store.address.is_none() || !is_epoch_of_acquisition(it.epoch, before)
            })
            .unwrap_or_else(|| before.next(self.rng.next_u64()))
    }

    fn reform(&mut self, context: &mut EventContext<'_>, view: &View) {
        let next = self.next_id(context, view);
        let dead = view.dead().len();
        let voters = view.voters().len();
        let reason = format!("{dead} of {voters} voters were proven dead");
        let surveyed = view.others.keys().copied().chain([self.node]).collect();
        let grounds = Grounds::Deaths { surveyed, may_miss_writes: view.may_miss_writes() };
        self.begin_founding(context, Founding::new(Asker::FastPath, grounds, next, Some(reason)));
    }

    /// Returns `true` if `scan` names a node outside `surveyed` that may have gone on, or be about to.
    ///
    /// The fast path asks only members, and the slow path only nodes that answer, so their founders
    /// may not meet. But the slow path needs the promise of a process on the dead voters' machine,
    /// which is this one. Both promises go into the machine's folder before their founder has that
    /// folder read, so at least one founder finds the other. The slow path then needs the promise
    /// of the survivor, and the fast path leaves the recovery to the slow path.
    ///
    /// That holds however long either founder stalls. A new process that finds the survivor's
    /// promise waits until the survivor answers or is proven dead, and a node gives no promise
    /// while it is founding. A survivor that finds the other promise withdraws its own. It then
    /// follows the other founder, or the nodes compare their copies.
    ///
    /// A process that cannot write to the folder reports that and still continues, so that a full
    /// disk does not halt the cluster. The other founder cannot find it then. If both begin, one
    /// formation replaces the other, and the writes that the replaced one has acknowledged
    /// meanwhile are lost.
    pub(super) fn has_overlooked(
        &self,
        facts: &Facts,
        surveyed: &BTreeSet<NodeId>,
        scan: &Scan,
    ) -> bool {
        let before = facts.formation();
        // Between an acquisition and this node, the store's lease decides.
        let is_later = |it: &&Record| {
            it.formation().succeeds(before)
                && (facts.store.address.is_none()
                    || !is_epoch_of_acquisition(it.formation().epoch, before))
        };
        let is_dead = |node| scan.records.iter().any(|it| it.node == node && it.is_dead);
        let later = scan.records.iter().chain(&self.promises).filter(is_later);
        later.chain(&scan.newer).any(|record| {
            let holders = record.position.holders.iter().map(|(node, _)| *node);
            let mut unasked = holders.filter(|node| !surveyed.contains(node));
            // If a dead founder had begun, its other records show that.
            unasked.any(|node| record.kind != Kind::Promise || !is_dead(node))
        })
    }

    /// Continues without the other voter, unless that voter claims the formation first.
    ///
    /// If a cluster's two voters share a host and have no data folder, and one does not answer for
    /// `session_timeout`, the other continues alone. It first *claims* the formation, by creating a
    /// file that is named after it in the lock folder. The silent voter follows when it wakes. At
    /// most one of them continues, and it has every acknowledged write. Why this holds when voter A
    /// takes over from voter B:
    ///
    /// 1. Each acknowledged write and each vote needed both. So A has every acknowledged write, and
    ///    without A, B cannot commit, elect, confirm a read or change the voters. This holds once A
    ///    has the entry that makes the second of them a voter: every earlier entry is in A's log,
    ///    and every later one needs A.
    /// 2. A stops its engine first. An entry that is not in its log by then is never acknowledged.
    ///    A keeps its whole log, including entries that B may find committed when it wakes.
    /// 3. Only then does A check that the newest membership in its log has just these two, and that
    ///    A stays a voter. Then it claims the formation. The operating system lets one claim
    ///    succeed. The loser restarts its engine unchanged, finds the claim, and follows. This
    ///    relies on `voters::plan`: a change of voters that has begun is finished, never undone.
    /// 4. B sees the claim whenever it wakes. It discards its state only once A answers as a member
    ///    of the next formation.
    /// 5. If A dies while no other node has its state, the claim is void and B continues: with A's
    ///    journal if there is one, else without A's later writes. If other nodes may have that
    ///    state, B waits for them or for an operator.
    ///
    /// Some further cases:
    ///
    /// - If B leads, it may be serving reads on a lease from A. A waits with its claim until that
    ///   lease has ended.
    /// - If B led with writes in flight, those in A's log take effect once, because the sessions
    ///   keep their replies. The others are sent again in B's session, or B's callers are told that
    ///   the outcome is unknown.
    /// - If B stays stopped for days, the claim stays for as long as B's process is alive. B
    ///   removes it once it has followed.
    /// - A claim cannot do harm after a reboot, because no in-memory node survives one, and each
    ///   formation has a random id. Old claims are removed after a day.
    fn take_over(&mut self, context: &mut EventContext<'_>, other: NodeId) {
        let before = context.facts.formation();
        let next = before.next(self.rng.next_u64());
        tracing::warn!(%before, %next, %other, "the other process on this host does not answer: going on without it");
        let reason = Some(format!("node {other}, the only other voter, did not answer"));
        let start = Start { before, next, rival: Some(other), reason, ..Start::default() };
        self.change(context, Change::Found(Box::new(start)));
    }
}
