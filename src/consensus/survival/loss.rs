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
const TOLD_MAX: Duration = Duration::from_secs(1);
/// A halt that lasts for so long is shown; shorter ones are changes of leader.
const HALT_SHOWN_AFTER: Duration = Duration::from_secs(1);
/// A halt that lasts for so long is told in the log.
const HALT_TOLD_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Inner {
    /// Since when a quorum is known to be dead.
    lost: Option<Instant>,
    told: BTreeMap<NodeId, (SurveyAnswer, Instant)>,
    halted: Option<Halted>,
    /// Why the cluster was last formed anew, as far as this node did it.
    origin: Option<String>,
    silence: Silence,
    /// Whether another node may have gone on with this one's word.
    is_promised_away: bool,
}

#[derive(Clone, Debug)]
struct Halted {
    since: Instant,
    reason: String,
    is_told: bool,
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
        let halted = inner.halted.get_or_insert(Halted {
            since: now,
            reason: String::new(),
            is_told: false,
            has_remedy: false,
        });
        halted.reason = reason;
        if !halted.is_told && halted.since.elapsed() >= HALT_TOLD_AFTER {
            halted.is_told = true;
            tracing::warn!(reason = halted.reason, "halted: no writes, no linearizable reads");
        }
    }

    /// Notes why there is no leader and what helps. The first remedy of a halt is logged.
    pub(crate) fn advise(&self, reason: &str, remedy: &str) {
        if let Some(halted) = &mut self.0.lock().halted {
            halted.is_told &= std::mem::replace(&mut halted.has_remedy, true);
        }
        self.halt(format!("{reason}; {remedy}"));
    }

    /// Notes that there is a leader.
    pub(crate) fn rest(&self) {
        let mut inner = self.0.lock();
        if inner.halted.take().is_some_and(|halted| halted.is_told) {
            tracing::info!("there is a leader again");
        }
        (inner.lost, inner.is_promised_away) = (None, false);
        inner.told.clear();
    }

    /// Waits for the only other voter as long again before this node goes on without it.
    pub(crate) fn restart_silence(&self) {
        self.0.lock().silence.restart();
    }

    /// Notes what others have told.
    pub(crate) fn note(&self, told: Vec<(NodeId, SurveyAnswer)>) {
        let now = Instant::now();
        self.0.lock().told.extend(told.into_iter().map(|(id, told)| (id, (told, now))));
    }

    /// What another node has told lately.
    pub(crate) fn told(&self, node: NodeId) -> SurveyAnswer {
        let inner = self.0.lock();
        let fresh = inner.told.get(&node).filter(|(_, at)| at.elapsed() <= TOLD_MAX);
        fresh.map_or(SurveyAnswer::Nothing, |(told, _)| *told)
    }

    /// Notes that another node may go on with this one's word, and take in nodes that this one does not know.
    pub(crate) fn promise_away(&self) {
        self.0.lock().is_promised_away = true;
    }

    pub(crate) fn is_promised_away(&self) -> bool {
        self.0.lock().is_promised_away
    }

    /// Since when a quorum is known to be dead.
    pub(crate) fn lost(&self) -> Option<Instant> {
        self.0.lock().lost
    }

    /// Notes that a quorum is dead.
    pub(crate) fn lose(&self) {
        self.0.lock().lost.get_or_insert_with(Instant::now);
    }

    /// For how long there has been no leader; see [`Silence::look`].
    pub(crate) fn silence(&self, is_led: bool, noticed: Duration) -> Duration {
        self.0.lock().silence.look(is_led, noticed)
    }

    /// Returns the last result of [`Self::silence`].
    pub(crate) fn silence_so_far(&self) -> Duration {
        self.0.lock().silence.lasted
    }

    /// Begins anew in another incarnation.
    pub(crate) fn done(&self, origin: Option<String>) {
        *self.0.lock() = Inner { origin, ..Inner::default() };
    }
}
