//! Adds three in-memory nodes to a run, exposes them to its faults, and makes roles change.
//!
//! The cluster keeps one replica more than it has voters. The *rival* restarts in turn with
//! `copy=always` and `copy=never`, so the *spare* loses that place and gets it back.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::FaultEnv;
use super::membership::all_slots;
use super::recovery::{await_voters, running};
use crate::harness::failure::Outcome;
use crate::harness::network::{Cut, halves};

const SPARE: usize = 11;
const RIVAL: usize = 12;
/// The slot of the node that is always light.
pub const LIGHT_SLOT: usize = 13;

/// The changes of role that were seen between faults.
#[derive(Debug, Default)]
pub struct RoleStats {
    /// Whether each node had a copy when it was last seen, by node ID.
    has_copy: BTreeMap<String, bool>,
    light: usize,
    promotions: usize,
    demotions: usize,
}

impl RoleStats {
    /// Returns what a run should have seen and has not. A brief run needs only a light node.
    #[must_use]
    pub fn missing(&self, is_brief: bool) -> Option<&'static str> {
        match (self.light, self.promotions, self.demotions) {
            (0, ..) => Some("a light node"),
            (_, 0, _) if !is_brief => Some("a promotion"),
            (.., 0) if !is_brief => Some("a demotion"),
            _ => None,
        }
    }
}

impl fmt::Display for RoleStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { light, promotions, demotions, .. } = self;
        write!(f, "{light} light nodes, {promotions} promotions, {demotions} demotions")
    }
}

impl FaultEnv {
    /// Configures the added nodes. Call before the first node starts.
    pub fn add_light_nodes(&mut self) {
        self.added = vec![RIVAL, SPARE, LIGHT_SLOT];
        let replicas = (self.slots.len() + 1).to_string();
        for slot in all_slots(self).into_iter().chain(self.added.clone()) {
            let options = self.cluster.options_mut(slot);
            options.is_in_memory = slot >= SPARE;
            options.copy = Some(match slot {
                RIVAL => "always".to_owned(),
                LIGHT_SLOT => "never".to_owned(),
                _ => replicas.clone(),
            });
        }
    }

    /// Returns the regular slots and those of the added nodes.
    #[must_use]
    pub fn serving_slots(&self) -> Vec<usize> {
        [&self.slots[..], &self.added].concat()
    }

    /// Counts the changes of role since the last call, and returns the number of replicas.
    pub async fn observe_roles(&mut self) -> usize {
        let (view, endpoints) = (self.cluster.view().await, self.cluster.open());
        for status in view.statuses.iter().filter(|status| status.state == "ready") {
            let Some(node) = endpoints.iter().find(|it| it.slot == status.slot) else { continue };
            match (self.roles.has_copy.insert(node.id.clone(), status.has_copy), status.has_copy) {
                (None, false) => self.roles.light += 1,
                (Some(false), true) => self.roles.promotions += 1,
                (Some(true), false) => self.roles.demotions += 1,
                _ => {}
            }
        }
        view.statuses.iter().filter(|status| status.has_copy).count()
    }

    /// Begins the next change of role if the last one is complete, so that a fault may hit it.
    ///
    /// # Errors
    /// Fails if the rival does not leave or start.
    pub async fn change_roles(&mut self) -> Outcome {
        if self.added.is_empty() || self.observe_roles().await != self.slots.len() + 1 {
            return Ok(());
        }
        if self.pick_bystanders().await.contains(&RIVAL) {
            self.cluster.kill(RIVAL).await?;
        } else {
            self.cluster.leave(&[RIVAL]).await?;
        }
        let copy = &mut self.cluster.options_mut(RIVAL).copy;
        *copy = Some(if copy.as_deref() == Some("never") { "always" } else { "never" }.to_owned());
        self.cluster.start_nodes(&[RIVAL]).await?;
        await_voters(self).await
    }

    /// Picks each running added node without a vote with a chance of one in three.
    pub(super) async fn pick_bystanders(&mut self) -> Vec<usize> {
        let mut slots = running(self, &self.added);
        slots.retain(|_| self.rng.below(3) == 0);
        if !slots.is_empty() {
            let all = self.cluster.view().await.statuses;
            slots.retain(|slot| all.iter().any(|it| it.slot == *slot && it.role == "observer"));
        }
        slots
    }

    /// Extends `cuts`: each added node shares the links of a random node, or is cut off alone.
    pub(super) fn place_added_nodes(&mut self, mut cuts: BTreeSet<Cut>) -> BTreeSet<Cut> {
        for slot in self.added.clone() {
            let Some(&twin) = self.slots.get(self.rng.below(self.slots.len() + 1)) else {
                cuts.extend(halves(&[slot], &self.serving_slots()));
                continue;
            };
            let swap = |end| if end == twin { slot } else { end };
            cuts.extend(cuts.clone().into_iter().map(|(from, to)| (swap(from), swap(to))));
        }
        cuts.retain(|(from, to)| from != to);
        cuts
    }
}
