//! Spreads what each node finds wrong with itself, so that the verdict of any replica covers the
//! whole fleet.
//!
//! A replica gossips its own troubles and those of its light nodes, which send them in their
//! profiles. Invariants: a healthy node sends nothing, and the gossiped list is bounded, with the
//! stalls first.

use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::ordered::ColdSort;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::node::Node;

const FACT: &str = "troubles";
/// The limit that gossip sets for the facts of users.
const FACT_BYTES_MAX: usize = 1_024;
const SHARED_CHARS_MAX: usize = 400;
/// For how long subscribers count as losing messages after the last loss.
const LOSS_SHOWN_FOR: Duration = Duration::from_secs(10);
const CERTIFICATE_NOTICE: Duration = Duration::from_secs(7 * 86_400);

/// Something that a node finds wrong with itself. Other releases read this JSON.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Trouble {
    Stalled,
    Split(String),
    LosesMessages,
    CertificateExpires,
    /// A text of `fleet/problems.rs`.
    Problem(String),
}

/// A trouble, and the node that has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Complaint {
    pub(super) trouble: Trouble,
    pub(super) node: NodeId,
    /// The name of a light node's process, which only its gateway knows otherwise.
    pub(super) name: Option<String>,
}

/// A [`Complaint`] in gossip.
type Gossiped = (String, Option<String>, Trouble);

/// When this node's subscribers last lost a message.
#[derive(Debug, Default)]
pub(super) struct Losses {
    total: u64,
    last: Option<Instant>,
}

impl Losses {
    pub(super) fn count(&mut self, node: &Node, now: Instant) {
        // The uncounted losses grow on all survivors at each death, and need not mean a loss.
        let counters = node.pubsub().subscriber_totals();
        let total = counters.lost_slow + counters.lost_link;
        if std::mem::replace(&mut self.total, total) < total {
            self.last = Some(now);
        }
    }
}

/// Returns what `node` finds wrong with itself.
pub(in crate::node) fn own_troubles(node: &Node) -> Vec<Trouble> {
    let is_losing =
        node.0.health.losses.lock().last.is_some_and(|it| it.elapsed() < LOSS_SHOWN_FOR);
    let soon = node.0.recorder.history().now().saturating_add(CERTIFICATE_NOTICE);
    let expires = node.0.handles.transport.certificate_expires();
    let flags = [
        node.0.stalls.stalled_ms().map(|_| Trouble::Stalled),
        is_losing.then_some(Trouble::LosesMessages),
        expires.filter(|it| *it < soon).map(|_| Trouble::CertificateExpires),
    ];
    let splits = node.fleet().splits();
    let problems = node.fleet().problems().into_iter().map(|text| match splits.contains(&text) {
        true => Trouble::Split(text),
        false => Trouble::Problem(text),
    });
    flags.into_iter().flatten().chain(problems).collect()
}

/// Returns the troubles of `node`, and of the light nodes that it serves.
fn first_hand(node: &Node) -> Vec<Complaint> {
    let own = |trouble| Complaint { trouble, node: node.id(), name: None };
    let mut all: Vec<_> = own_troubles(node).into_iter().map(own).collect();
    let served = node.consensus().light_nodes();
    let profiles = node.0.recorder.history().profiles.lock();
    for (node, profile) in served.into_iter().filter_map(|id| Some((id, profiles.get(&id)?))) {
        let name = || Some(profile.name.clone());
        let troubles = profile.troubles.iter().cloned();
        all.extend(troubles.map(|trouble| Complaint { trouble, node, name: name() }));
    }
    all
}

/// Returns all troubles that `node` knows of.
pub(super) fn gather(node: &Node) -> Vec<Complaint> {
    let mut all = first_hand(node);
    let view = node.0.handles.membership.view();
    let others = view.values().filter(|it| it.alive && it.id != node.id());
    for json in others.filter_map(|it| it.facts.others.get(FACT)) {
        let items = crate::node::overview::parse_known_items::<Gossiped>(json).into_iter();
        all.extend(items.filter_map(|(id, name, trouble)| {
            Some(Complaint { trouble, node: id.parse().ok().filter(|it| *it != node.id())?, name })
        }));
    }
    all
}

/// Returns as many of the complaints as fit into a fact, as JSON.
fn encode(mut complaints: Vec<Complaint>) -> String {
    complaints.cold_sort();
    let mut items = Vec::new();
    let mut size = 1;
    for Complaint { mut trouble, node, name } in complaints {
        if let Trouble::Split(text) | Trouble::Problem(text) = &mut trouble {
            *text = text.chars().take(SHARED_CHARS_MAX).collect();
        }
        let item: Gossiped = (node.to_string(), name, trouble);
        let Ok(item) = serde_json::to_string(&item) else { continue };
        size += item.len() + 1;
        items.extend((size <= FACT_BYTES_MAX).then_some(item));
    }
    format!("[{}]", items.join(","))
}

/// What this node has last told the others.
#[derive(Debug, Default)]
pub(super) struct Shared(Vec<Complaint>);

impl Shared {
    /// Tells the others about any change.
    pub(super) async fn update(&mut self, node: &Node) {
        let complaints = first_hand(node);
        if complaints == self.0 {
            return;
        }
        self.0.clone_from(&complaints);
        // A light node then sends its profile. It sets the fact too, for when it gets a copy.
        if !node.has_copy() {
            node.0.recorder.history().mark_changed();
        }
        node.0.handles.membership.put(FACT, &encode(complaints)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_cut_to_one_fact_and_keeps_the_stalls() {
        let complaint = |trouble| Complaint { trouble, node: NodeId::from_random(7), name: None };
        let mut all = vec![complaint(Trouble::Problem("x".repeat(2_000))); 30];
        all.push(complaint(Trouble::Stalled));
        let json = encode(all);
        let read: Vec<Gossiped> = serde_json::from_str(&json).unwrap();
        assert!(json.len() <= FACT_BYTES_MAX, "{json}");
        assert_eq!((read.len(), &read[0].2), (3, &Trouble::Stalled));
    }
}
