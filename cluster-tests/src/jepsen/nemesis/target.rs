//! Selects the nodes that a fault hits.
//!
//! Only running nodes are selected. Selection fails rather than return too few.

use super::FaultEnv;
use super::recovery::running;
use crate::harness::failure::{Failure, Outcome};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    Follower,
    /// The largest number of nodes that the cluster can lose.
    Minority,
    /// The smallest majority, with or without the leader.
    Majority,
    All,
}

impl Target {
    /// Returns the number of targeted nodes in a cluster of `nodes`.
    pub(super) const fn count(self, nodes: usize) -> usize {
        match self {
            Self::Leader | Self::Follower => 1,
            Self::Minority => {
                let minority = nodes.saturating_sub(1) / 2;
                if minority == 0 { 1 } else { minority }
            }
            Self::Majority => nodes / 2 + 1,
            Self::All => nodes,
        }
    }

    /// Returns the slots of the nodes to hit.
    ///
    /// # Errors
    /// Fails if there is no leader or too few nodes are running.
    pub(super) async fn choose(self, env: &mut FaultEnv) -> Outcome<Vec<usize>> {
        let live = running(env, &env.slots);
        let count = self.count(env.slots.len());
        let down: Vec<usize> =
            env.slots.iter().copied().filter(|slot| !live.contains(slot)).collect();
        let chosen = match self {
            Self::All => live,
            Self::Leader => vec![env.leader().await?],
            Self::Follower => {
                let mut except = down;
                except.push(env.leader().await?);
                env.pick_slots(count, &except)
            }
            // Half the time, include the leader on purpose.
            Self::Minority | Self::Majority => {
                let leader = if env.rng.below(2) == 0 { env.leader().await.ok() } else { None };
                let mut chosen: Vec<usize> =
                    leader.into_iter().filter(|it| live.contains(it)).collect();
                let mut except = down;
                except.extend(&chosen);
                chosen.extend(env.pick_slots(count.saturating_sub(chosen.len()), &except));
                chosen
            }
        };
        if chosen.len() < count {
            let text = format!("{} of {count} nodes that run were found", chosen.len());
            return Err(Failure::new(text));
        }
        Ok(chosen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_can_be_lost_and_a_majority_cannot() {
        for nodes in 3..=7 {
            let (minority, majority) =
                (Target::Minority.count(nodes), Target::Majority.count(nodes));
            assert!(nodes - minority > nodes / 2, "{nodes}: {minority}");
            assert!(nodes - majority <= nodes / 2, "{nodes}: {majority}");
            assert_eq!(Target::All.count(nodes), nodes);
        }
        assert_eq!(Target::Minority.count(1), 1);
    }
}
