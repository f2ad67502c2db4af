//! Tracks a lost majority: its start, the survivors' answers, and the reason for halting.
//!
//! Provides the reason that operators see. `arbiter` decides. Invariant: a halt is logged once, and
//! only if it lasts.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::arbiter::SurveyAnswer;
use super::silence::Silence;
use crate::base::ids::NodeId;
use crate::base::ordered::OrdMap;
use crate::base::time::timeouts;

const ANSWER_TTL: Duration = timeouts::RESPONSE_TIMEOUT;
/// Delay before the status shows a halt. Shorter halts are ordinary leader changes.
const HALT_SHOWN_AFTER: Duration = Duration::from_secs(1);
const HALT_LOGGED_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Inner {
    /// When the majority was first known to be dead.
    lost_at: Option<Instant>,
    answers: OrdMap<NodeId, (SurveyAnswer, Instant)>,
    halted: Option<Halt>,
    /// The reason for the last new formation, if this node started it.
    origin: Option<String>,
    silence: Silence,
    /// Whether another node may have started a formation with this node's promise.
    has_promised: bool,
}

#[derive(Clone, Debug)]
struct Halt {
    since: Instant,
    reason: String,
    is_logged: bool,
    has_remedy: bool,
}

#[derive(Debug, Default)]
pub(crate) struct MajorityLoss(Mutex<Inner>);

impl MajorityLoss {
    /// Returns the reason for a lasting halt.
    pub(crate) fn reason(&self) -> Option<String> {
        let inner = self.0.lock();
        let lasts = inner.halted.as_ref().filter(|h| h.since.elapsed() >= HALT_SHOWN_AFTER);
        lasts.map(|halted| halted.reason.clone())
    }

    pub(crate) fn origin(&self) -> Option<String> {
        self.0.lock().origin.clone()
    }

    /// Records why there is no leader, and logs it once if the halt lasts.
    pub(crate) fn halt(&self, reason: String) {
        let mut inner = self.0.lock();
        let now = Instant::now();
        let halted = inner.halted.get_or_insert(Halt {
            since: now,
            reason: String::new(),
            is_logged: false,
            has_remedy: false,
        });
        halted.reason = reason;
        if !halted.is_logged && halted.since.elapsed() >= HALT_LOGGED_AFTER {
            halted.is_logged = true;
            tracing::warn!(reason = halted.reason, "halted: no writes, no linearizable reads");
        }
    }

    /// Like [`Self::halt`], with a remedy. The first remedy is logged even if the halt already was.
    pub(crate) fn advise(&self, reason: &str, remedy: &str) {
        if let Some(halted) = &mut self.0.lock().halted {
            halted.is_logged &= std::mem::replace(&mut halted.has_remedy, true);
        }
        self.halt(format!("{reason}; {remedy}"));
    }

    pub(crate) fn clear_halt(&self) {
        let mut inner = self.0.lock();
        if inner.halted.take().is_some_and(|halted| halted.is_logged) {
            tracing::info!("there is a leader again");
        }
        (inner.lost_at, inner.has_promised) = (None, false);
        inner.answers.clear();
    }

    /// Restarts the timeout after which this node takes over from the only other voter.
    pub(crate) fn restart_silence(&self) {
        self.0.lock().silence.restart();
    }

    pub(crate) fn record_answers(&self, answers: Vec<(NodeId, SurveyAnswer)>) {
        let now = Instant::now();
        self.0.lock().answers.extend(answers.into_iter().map(|(id, answers)| (id, (answers, now))));
    }

    pub(crate) fn answer_of(&self, node: NodeId) -> SurveyAnswer {
        let inner = self.0.lock();
        let fresh = inner.answers.get(&node).filter(|(_, at)| at.elapsed() <= ANSWER_TTL);
        fresh.map_or(SurveyAnswer::Unasked, |(answer, _)| *answer)
    }

    /// Records that this node has promised to follow another survivor. That survivor may continue
    /// the cluster with nodes unknown to this one, so in a fleet `arbiter` leaves this loss of the
    /// majority to `decision`.
    pub(crate) fn mark_promised(&self) {
        self.0.lock().has_promised = true;
    }

    pub(crate) fn has_promised(&self) -> bool {
        self.0.lock().has_promised
    }

    pub(crate) fn lost_at(&self) -> Option<Instant> {
        self.0.lock().lost_at
    }

    pub(crate) fn mark_lost(&self) {
        self.0.lock().lost_at.get_or_insert_with(Instant::now);
    }

    /// Updates and returns the time without a leader; see [`Silence::update`].
    pub(crate) fn silence(&self, has_leader: bool, initial: Duration) -> Duration {
        self.0.lock().silence.update(has_leader, initial)
    }

    /// Returns the last result of [`Self::silence`].
    pub(crate) fn silence_so_far(&self) -> Duration {
        self.0.lock().silence.elapsed
    }

    pub(crate) fn reset(&self, origin: Option<String>) {
        *self.0.lock() = Inner { origin, ..Inner::default() };
    }
}
