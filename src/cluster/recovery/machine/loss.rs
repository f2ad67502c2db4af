//! Tracks the loss of a majority: when it began, what the survivors have answered, and why the
//! cluster is still halted.
//!
//! `fast_decision` decides on this data, and operators see the reason. Invariant: a halt is logged
//! once, and only if it lasts.

use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_base::time::timeouts;
use tokio::time::Instant;

use super::Machine;
use super::fast_decision::{SurveyAnswer, View};
use super::silence::Silence;

const ANSWER_TTL: Duration = timeouts::RESPONSE_TIMEOUT;
/// Delay before the status shows a halt. Shorter halts are ordinary leader changes.
const HALT_SHOWN_AFTER: Duration = Duration::from_secs(1);
const HALT_LOGGED_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct MajorityLoss {
    /// When the majority was first known to be dead.
    lost_at: Option<Instant>,
    answers: OrdMap<NodeId, (SurveyAnswer, Instant)>,
    halted: Option<Halt>,
    /// The reason for the last new formation, if this node started it.
    origin: Option<String>,
    pub(super) silence: Silence,
    /// Whether this node has promised to follow another survivor. That survivor may continue the
    /// cluster with nodes unknown to this one, so in a fleet `fast_decision` leaves the loss to
    /// `decision`.
    pub(super) has_promised: bool,
    /// Whether the fast path has met a node that it cannot ask. It then collects no more promises,
    /// because those would keep the founder of the slow path from getting any.
    pub(super) is_left_to_slow_path: bool,
    /// The earliest time of the next check of the locks.
    pub(super) rests_until: Option<Instant>,
}

#[derive(Clone, Debug)]
struct Halt {
    since: Instant,
    reason: String,
    is_logged: bool,
    has_remedy: bool,
}

impl MajorityLoss {
    pub(super) fn with_origin(origin: Option<String>) -> Self {
        Self { origin, ..Self::default() }
    }

    /// Records why there is no leader, and logs it once if the halt lasts.
    pub(super) fn halt(&mut self, now: Instant, reason: String) {
        let first = Halt { since: now, reason: String::new(), is_logged: false, has_remedy: false };
        let halted = self.halted.get_or_insert(first);
        halted.reason = reason;
        if !halted.is_logged && now.duration_since(halted.since) >= HALT_LOGGED_AFTER {
            halted.is_logged = true;
            tracing::warn!(reason = halted.reason, "halted: no writes, no linearizable reads");
        }
    }

    /// Like [`Self::halt`], with a remedy. The first remedy is logged even if the halt already was.
    pub(super) fn advise(&mut self, now: Instant, reason: &str, remedy: &str) {
        if let Some(halted) = &mut self.halted {
            halted.is_logged &= std::mem::replace(&mut halted.has_remedy, true);
        }
        self.halt(now, format!("{reason}; {remedy}"));
    }

    pub(super) fn clear_halt(&mut self) {
        if self.halted.take().is_some_and(|halted| halted.is_logged) {
            // At the level of the halt, so that a log of warnings does not end with the halt.
            tracing::warn!("no longer halted: there is a leader again");
        }
        (self.lost_at, self.has_promised) = (None, false);
        self.is_left_to_slow_path = false;
        self.answers.clear();
    }

    pub(super) fn record_answers(&mut self, now: Instant, answers: Vec<(NodeId, SurveyAnswer)>) {
        self.answers.extend(answers.into_iter().map(|(id, answer)| (id, (answer, now))));
    }

    pub(super) fn mark_lost(&mut self, now: Instant) {
        self.lost_at.get_or_insert(now);
    }

    /// Adds the fresh answers, the times of the loss and this node's promise to `view`.
    pub(super) fn complete(&self, now: Instant, last_quorum: Option<Instant>, view: &mut View) {
        for (node, (answer, at)) in self.answers.iter() {
            if let Some(other) = view.others.get_mut(node)
                && now.duration_since(*at) <= ANSWER_TTL
            {
                other.answer = *answer;
            }
        }
        let lost = self.lost_at.unwrap_or(now);
        view.isolated_for = last_quorum.map(|at| lost.saturating_duration_since(at));
        view.lost_for = now.duration_since(lost);
        view.has_promised = self.has_promised;
    }
}

impl Machine {
    /// Records that this node hears a leader, and that no process of its machine has died.
    pub(super) fn leader_heard(&mut self) {
        self.loss.silence = Silence::default();
        self.loss.clear_halt();
    }

    /// Returns the reason for a lasting halt.
    pub(crate) fn halt_reason(&self, now: Instant) -> Option<String> {
        let halted = self.loss.halted.as_ref()?;
        (now.duration_since(halted.since) >= HALT_SHOWN_AFTER).then(|| halted.reason.clone())
    }

    /// Returns why this node has begun its formation, or has left another for it.
    pub(crate) fn origin(&self) -> Option<String> {
        self.loss.origin.clone()
    }

    /// Returns the time for which this process has run without a leader.
    pub(crate) const fn silence(&self) -> Duration {
        self.loss.silence.elapsed
    }
}
