//! Reports network problems with their likely cause: silent seeds, blocked links, splits.
//!
//! Limits how often they are logged. Invariant: a problem is reported with its address within 15 s,
//! but only after it has persisted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::founding::has_seed;
use super::seeds::{Contact, Found, Origin};
use crate::ids::NodeId;
use crate::node::Node;
use crate::node::lifecycle::Phase;
use crate::time::beat;

const LOOK: Duration = Duration::from_secs(1);
/// For how long a link must have failed before it is a problem.
const LASTS: Duration = Duration::from_secs(7);
/// After how long a problem is logged again while it keeps the node from serving the fleet's one state.
const AGAIN: Duration = Duration::from_secs(60);
/// For how long something that has happened is shown.
const SHOWN: Duration = Duration::from_secs(3600);
/// How many problems are named at once.
const NAMED_MAX: usize = 32;
const SPLIT: &str = "a split";

/// The problems of now, by what they are about. Each has its text, and when it was logged.
#[derive(Debug, Default)]
pub(super) struct Problems {
    present: Mutex<BTreeMap<String, (String, Instant)>>,
    happened: Mutex<Option<(String, Instant)>>,
    unsaved: Mutex<Option<String>>,
    /// What keeps this node from bootstrapping, or its cluster from being established.
    pub(super) bootstrap: Mutex<Option<String>>,
}

impl Node {
    /// Says for people what is wrong between this node and the others.
    pub(in crate::node) fn problems(&self) -> Vec<String> {
        let Problems { present, happened, .. } = &self.0.fleet.problems;
        let mut all: Vec<_> = present.lock().values().map(|(text, _)| text.clone()).collect();
        all.extend(
            happened.lock().clone().filter(|(_, at)| at.elapsed() < SHOWN).map(|(text, _)| text),
        );
        all.extend(self.unsaved());
        all
    }

    /// Returns why this node cannot keep a copy of the state on its machine.
    ///
    /// After [`Node::leave`], it returns a reason only if no other node has taken the state over. The
    /// program should then exit with an error.
    #[must_use]
    pub fn unsaved(&self) -> Option<String> {
        self.0.fleet.problems.unsaved.lock().clone()
    }

    pub(crate) fn set_unsaved(&self, reason: Option<String>) {
        *self.0.fleet.problems.unsaved.lock() = reason;
    }

    /// Shows something that has happened as a problem for a while.
    pub(crate) fn show_problem(&self, text: String) {
        *self.0.fleet.problems.happened.lock() = Some((text, Instant::now()));
    }
}

fn about_contact(
    address: SocketAddr,
    contact: &Contact,
    own: SocketAddr,
    is_member: bool,
) -> Option<String> {
    let lasts = contact.since.elapsed() >= LASTS;
    match (&contact.found, &contact.origin) {
        (Found::Node(_), Origin::Seed(_) | Origin::Neighbour)
            if contact.unheard_since?.elapsed() >= LASTS =>
        {
            Some(format!(
                "the node at {address} answers, but does not reach this node at {own}: the advertised address is wrong, or a firewall drops UDP to it"
            ))
        }
        (Found::Refusal(reason), Origin::Seed(_)) => {
            Some(format!("seed {address} refuses this node: {reason}"))
        }
        (Found::Busy, Origin::Seed(_)) if lasts => Some(format!(
            "seed {address} takes no connection: it has too many handshakes under way, or its node has left"
        )),
        // A seed that has left stays in DNS for a while.
        (Found::Nothing, Origin::Seed(seed)) if lasts && !(is_member && contact.has_answered) => {
            let name =
                if *seed == address.to_string() { String::new() } else { format!(" ({seed})") };
            Some(format!(
                "seed {address}{name} does not answer: no node runs there, or a firewall drops UDP"
            ))
        }
        (Found::Nothing | Found::Itself, Origin::Caller(name, from)) if lasts => Some(format!(
            "node {name} calls from {from}, but its advertised address {address} does not answer: that address is wrong, or a firewall drops UDP to it"
        )),
        _ => None,
    }
}

fn about_seeds(node: &Node) -> Vec<(String, String)> {
    let (known, is_member) = (node.0.fleet.contacts.lock(), node.0.consensus.formation().is_some());
    let contacts = known.contacts.iter().filter_map(|(address, contact)| {
        Some((
            format!("address {address}"),
            about_contact(*address, contact, node.address(), is_member)?,
        ))
    });
    let names = known.unresolved.iter().filter(|(_, (_, since))| since.elapsed() >= LASTS);
    let names = names.map(|(seed, (why, _))| {
        (format!("name {seed}"), format!("seed {seed} cannot be resolved: {why}"))
    });
    let mut all: Vec<_> = contacts.chain(names).collect();
    if !is_member
        && !all.is_empty()
        && node.0.config.cluster.bootstrap_expect == 0
        && !has_seed(&known)
    {
        let own = node.address().ip();
        let text = format!(
            "this node founds no cluster, because no seed answers and none is its own address {own}"
        );
        all.push(("about founding".to_owned(), text));
    }
    all
}

/// Names the members to which no link has been up for long. `down` has since when.
fn about_links(node: &Node, down: &mut BTreeMap<NodeId, Instant>) -> Vec<(String, String)> {
    let sessions = node.0.consensus.sessions().borrow().clone();
    let up = node.0.transport.round_trips();
    // Without a leader the dead keep their sessions.
    let is_led = node.0.consensus.is_led();
    let is_down =
        |id: NodeId| is_led && id != node.0.id && up.iter().all(|(other, ..)| *other != id);
    let peers: Vec<_> = sessions.values().filter(|peer| is_down(peer.node)).collect();
    down.retain(|id, _| peers.iter().any(|peer| peer.node == *id));
    let lasting = peers
        .into_iter()
        .filter(|it| down.entry(it.node).or_insert_with(Instant::now).elapsed() >= LASTS);
    let say = |peer: &crate::consensus::SessionPeer| {
        let (name, address) = (&peer.placement.name, peer.placement.address);
        let text = format!(
            "no link to node {name} at {address}, which reaches the leader: messages between the two are lost. A firewall or a route drops UDP between them, or its advertised address cannot be reached from here"
        );
        (format!("address {address}"), text)
    };
    lasting.map(say).collect()
}

/// Looks for problems, and logs the new ones. Runs until the node leaves.
pub(super) async fn run(node: &Node) {
    let (mut looks, mut down) = (beat::every(LOOK), BTreeMap::new());
    let mut last_wait = None;
    while node.phase() < Phase::Leaving {
        looks.tick().await;
        let splits = node.0.consensus.lasting_splits().into_iter();
        let splits = splits.map(|(other, text)| (format!("{SPLIT} from {other}"), text));
        let wait =
            node.0.consensus.awaited().or_else(|| node.0.fleet.problems.bootstrap.lock().clone());
        // Most waits of a start are over at once. Each other one is logged.
        let has_lasted = std::mem::replace(&mut last_wait, wait.clone()).is_some();
        let wait = wait.filter(|_| has_lasted).map(|text| (format!("a wait: {text}"), text));
        let found = splits.chain(wait).chain(about_links(node, &mut down)).chain(about_seeds(node));
        let is_outside = node.phase() < Phase::Ready;
        let mut present = node.0.fleet.problems.present.lock();
        let before = std::mem::take(&mut *present);
        for (about, text) in found.take(NAMED_MAX) {
            if present.contains_key(&about) {
                continue;
            }
            let is_split = about.starts_with(SPLIT);
            let is_recent = |at: &Instant| !(is_split || is_outside) || at.elapsed() < AGAIN;
            let logged = before.get(&about).map(|(_, at)| *at).filter(is_recent);
            match logged {
                None if is_split => tracing::error!("{text}"),
                None => tracing::warn!("{text}"),
                Some(_) => {}
            }
            present.insert(about, (text, logged.unwrap_or_else(Instant::now)));
        }
    }
}
