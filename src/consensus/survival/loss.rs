//! What this node knows about a lost majority: since when, the survivors' answers, and what it
//! waits for.
//!
//! Provides the reason that operators see. `arbiter` decides. Invariant: a halt is logged once, and
//! only if it lasts.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::arbiter::SurveyAnswer;
use super::silence::Silence;
use crate::ids::NodeId;

/// How long an answer holds before it is asked for again.
const ANSWER_TTL: Duration = Duration::from_secs(1);
/// A halt that lasts for so long is shown; shorter ones are changes of leader.
const HALT_SHOWN_AFTER: Duration = Duration::from_secs(1);
/// A halt that lasts for so long is told in the log.
const HALT_LOGGED_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Inner {
    /// Since when a quorum is known to be dead.
    lost_at: Option<Instant>,
    answers: BTreeMap<NodeId, (SurveyAnswer, Instant)>,
    halted: Option<Halt>,
    /// Why the cluster was last formed anew, as far as this node did it.
    origin: Option<String>,
    silence: Silence,
    /// Whether another node may have gone on with this one's word.
    has_promised: bool,
}

#[derive(Clone, Debug)]
struct Halt {
    since: Instant,
    reason: String,
    is_logged: bool,
    has_remedy: bool,
}

/// What this node knows of the loss of a majority.
#[derive(Debug, Default)]
pub(crate) struct MajorityLoss(Mutex<Inner>);

impl MajorityLoss {
    /// Why there is no leader, once that lasts.
    pub(crate) fn reason(&self) -> Option<String> {
        let inner = self.0.lock();
        let lasts = inner.halted.as_ref().filter(|h| h.since.elapsed() >= HALT_SHOWN_AFTER);
        lasts.map(|halted| halted.reason.clone())
    }

    /// Why the cluster was formed anew, if this node did it.
    pub(crate) fn origin(&self) -> Option<String> {
        self.0.lock().origin.clone()
    }

    /// Notes why there is no leader, and logs it once that lasts.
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

    /// Notes why there is no leader and what helps. The first remedy of a halt is logged.
    pub(crate) fn advise(&self, reason: &str, remedy: &str) {
        if let Some(halted) = &mut self.0.lock().halted {
            halted.is_logged &= std::mem::replace(&mut halted.has_remedy, true);
        }
        self.halt(format!("{reason}; {remedy}"));
    }

    /// Notes that there is a leader.
    pub(crate) fn clear_halt(&self) {
        let mut inner = self.0.lock();
        if inner.halted.take().is_some_and(|halted| halted.is_logged) {
            tracing::info!("there is a leader again");
        }
        (inner.lost_at, inner.has_promised) = (None, false);
        inner.answers.clear();
    }

    /// Waits for the only other voter as long again before this node goes on without it.
    pub(crate) fn restart_silence(&self) {
        self.0.lock().silence.restart();
    }

    /// Notes what others have told.
    pub(crate) fn record_answers(&self, answers: Vec<(NodeId, SurveyAnswer)>) {
        let now = Instant::now();
        self.0.lock().answers.extend(answers.into_iter().map(|(id, answers)| (id, (answers, now))));
    }

    /// What another node has told lately.
    pub(crate) fn answer_of(&self, node: NodeId) -> SurveyAnswer {
        let inner = self.0.lock();
        let fresh = inner.answers.get(&node).filter(|(_, at)| at.elapsed() <= ANSWER_TTL);
        fresh.map_or(SurveyAnswer::Unasked, |(answer, _)| *answer)
    }

    /// Notes that another node may go on with this one's word, and take in nodes that this one does not know.
    pub(crate) fn mark_promised(&self) {
        self.0.lock().has_promised = true;
    }

    pub(crate) fn has_promised(&self) -> bool {
        self.0.lock().has_promised
    }

    /// Since when a quorum is known to be dead.
    pub(crate) fn lost_at(&self) -> Option<Instant> {
        self.0.lock().lost_at
    }

    /// Notes that a quorum is dead.
    pub(crate) fn mark_lost(&self) {
        self.0.lock().lost_at.get_or_insert_with(Instant::now);
    }

    /// For how long there has been no leader; see [`Silence::look`].
    pub(crate) fn silence(&self, has_leader: bool, initial: Duration) -> Duration {
        self.0.lock().silence.update(has_leader, initial)
    }

    /// Returns the last result of [`Self::silence`].
    pub(crate) fn silence_so_far(&self) -> Duration {
        self.0.lock().silence.elapsed
    }

    /// Begins anew in another incarnation.
    pub(crate) fn reset(&self, origin: Option<String>) {
        *self.0.lock() = Inner { origin, ..Inner::default() };
    }
}
