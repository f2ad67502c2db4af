//! What happens when nodes of different formations see each other by gossip.
//!
//! Owns the judgement and the line in the log, told once in a while for each formation that is met. Invariant: a node that has
//! a leader with a quorum never gives its formation up.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::formation::Candidate;
use super::reform;
use super::shared::Survival;
use crate::ids::FormationId;

/// How often the same meeting is told.
const AGAIN: Duration = Duration::from_secs(60);
/// How many formations are remembered as told.
const MET_MAX: usize = 64;
/// A node follows a later epoch once it has had no leader for so many times the longest election.
const UNLED_ELECTIONS: u32 = 4;

/// What two formations are to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    /// The same, or the other is of an older epoch and will come over.
    Nothing,
    /// Different clusters: they stay apart.
    Strangers,
    /// Both went on by themselves after the same loss: they stay apart.
    Rivals,
    /// The other went on without this one.
    Later,
}

fn judge(own: FormationId, other: FormationId) -> Relation {
    if own == other || own.follows(other) {
        Relation::Nothing
    } else if own.lineage != other.lineage {
        Relation::Strangers
    } else if other.follows(own) {
        Relation::Later
    } else {
        Relation::Rivals
    }
}

/// Whom this node has met.
#[derive(Debug, Default)]
pub(crate) struct OtherFormations(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    told: BTreeMap<FormationId, Instant>,
    /// Since when this node has had no leader.
    unled: Option<Instant>,
}

impl OtherFormations {
    /// Tells whether a meeting is to be told now.
    fn is_due(&self, other: FormationId) -> bool {
        let mut inner = self.0.lock();
        inner.told.retain(|_, at| at.elapsed() < AGAIN);
        let is_due = !inner.told.contains_key(&other) && inner.told.len() < MET_MAX;
        if is_due {
            inner.told.insert(other, Instant::now());
        }
        is_due
    }

    fn unled_for(&self, is_led: bool) -> Duration {
        let mut inner = self.0.lock();
        if is_led {
            inner.unled = None;
            return Duration::ZERO;
        }
        inner.unled.get_or_insert_with(Instant::now).elapsed()
    }
}

/// Looks at the formations of others. Comes back when this node has followed one, if there was one to follow.
pub(crate) async fn meet(shared: &Survival, met: &OtherFormations, others: &[Candidate]) {
    if !shared.is_formed() {
        return;
    }
    let unled = met.unled_for(shared.is_led());
    for (other, formation) in others.iter().filter_map(|other| Some((other, other.formation?))) {
        let (own, address) = (shared.links.formation(), other.placement.address);
        match judge(own, formation) {
            Relation::Nothing => {}
            Relation::Later if unled >= shared.timing().election_max * UNLED_ELECTIONS => {
                return reform::follow(shared, formation).await;
            }
            Relation::Later if unled == Duration::ZERO && met.is_due(formation) => {
                tracing::error!(%own, other = %formation, %address,
                    "the cluster was formed anew elsewhere, though a quorum of the old one lives here; staying apart. Stop one of the two");
            }
            Relation::Strangers if met.is_due(formation) => {
                tracing::error!(%own, other = %formation, %address,
                    "met another cluster of the same name and secret; staying apart. Give one of them another cluster.id, or stop it");
            }
            Relation::Rivals if met.is_due(formation) => {
                tracing::error!(%own, other = %formation, %address,
                    "the cluster was formed anew twice; staying apart. Stop one of the two");
            }
            Relation::Later | Relation::Strangers | Relation::Rivals => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_epoch_of_the_same_lineage_is_followed() {
        let first = FormationId::first(7);
        let (second, rival) = (first.next(1), first.next(2));
        assert_eq!(judge(first, first), Relation::Nothing);
        assert_eq!(judge(second, first), Relation::Nothing);
        assert_eq!(judge(first, second), Relation::Later);
        assert_eq!(judge(first, rival.next(3)), Relation::Later);
        assert_eq!(judge(second, rival), Relation::Rivals);
        assert_eq!(judge(FormationId::first(8), second), Relation::Strangers);
    }

    #[tokio::test(start_paused = true)]
    async fn a_meeting_is_told_once_in_a_while() {
        let met = OtherFormations::default();
        let (one, two) = (FormationId::first(1), FormationId::first(2));
        assert!(met.is_due(one) && !met.is_due(one) && met.is_due(two));
        tokio::time::advance(AGAIN).await;
        assert!(met.is_due(one));
        for draw in 0..200 {
            met.is_due(FormationId::first(draw));
        }
        assert!(met.0.lock().told.len() <= MET_MAX);
    }
}
