//! Lets the status page show the names and events of a large cluster without asking every node.
//!
//! A light node (one without a copy of the state) does not gossip. It sends a description of its
//! process and its recent events to the replica that serves it, so the page needs to ask only
//! replicas. Invariants: a light node sends only after a change, and a repeated update has no
//! effect.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{ColdSort, OrdMap, OrdSet};
use quorate_net::gossip::State;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::history::{Entry, Kind};
use super::moves::Move;
use super::remote::{Call, call_replica};
use super::{Overview, PROFILE_PREFIX, PROFILES_QUERY, process};
use crate::node::Node;
use crate::node::health::{Trouble, own_troubles};

/// The pause after each delivery, which batches a burst of events.
const SEND_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a silent gateway may delay a leave.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);
/// How many more profiles than sessions a replica keeps before it drops the unused ones.
const SPARE_PROFILES_MAX: usize = 200;

/// The facts about a light node that a replica would gossip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    id: String,
    /// Orders the profiles of one node, since its former gateways keep older ones.
    serial: u64,
    pub(in crate::node) name: String,
    pub(in crate::node) pid: Option<u32>,
    version: String,
    address: SocketAddr,
    host: String,
    zone: String,
    is_stalled: bool,
    pub(in crate::node) is_leaving: bool,
    #[serde(default)]
    pub(in crate::node) troubles: Vec<Trouble>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LightUpdate {
    profile: Profile,
    entries: Vec<Entry>,
    moves: Vec<Move>,
}

impl Overview {
    /// Returns the newest profile of each light node by its id, from the replicas that reply.
    pub(crate) async fn profiles(&self) -> OrdMap<String, Profile> {
        let mut all: Vec<Profile> = self.gather(PROFILES_QUERY).await;
        all.cold_sort_by_key(|profile| profile.serial);
        all.into_iter().map(|profile| (profile.id.clone(), profile)).collect()
    }

    pub(super) fn receive_update(
        self: &Arc<Self>,
        LightUpdate { profile, mut entries, moves }: LightUpdate,
    ) {
        // Drop the events about nodes that have left gracefully. A light node sees only that a
        // process on its host has exited, not that it announced a leave.
        let view = self.membership.view();
        let has_left = |id: NodeId| {
            view.get(&id).is_some_and(|it| it.facts.state == State::Leaving)
                || self.recorder.history().profiles.lock().get(&id).is_some_and(|it| it.is_leaving)
        };
        entries.retain(|it| !it.node.as_ref().is_some_and(|id| id.parse().is_ok_and(has_left)));
        self.recorder.history().adopt(entries, moves);
        // Every replica records the end of the session, so all must know that it is a leave.
        if profile.is_leaving
            && let Ok(json) = serde_json::to_vec(&profile)
        {
            let overview = Arc::clone(self);
            let query = Bytes::from([PROFILE_PREFIX, &json].concat());
            self.tasks.task("last profile").spawn(async move {
                let replicas = overview.members.replica_nodes();
                join_all(replicas.iter().map(|id| overview.ask(*id, &query))).await;
            });
        }
        self.store_profile(profile);
    }

    pub(super) fn store_profile(&self, profile: Profile) {
        let (history, Ok(id)) = (self.recorder.history(), profile.id.parse::<NodeId>()) else {
            return;
        };
        {
            let mut profiles = history.profiles.lock();
            if profiles.get(&id).is_some_and(|it| it.serial > profile.serial || *it == profile) {
                return;
            }
            profiles.insert(id, profile.clone());
        }
        history.mark_changed();
        history.revise(|node, kind| {
            let is_leave = profile.is_leaving && node == profile.id && kind == Kind::Gone;
            is_leave.then(|| (Kind::Left, Some(profile.name.clone())))
        });
        self.prune_profiles();
    }

    /// Drops the profiles that neither a session nor an event refers to, once there are many.
    fn prune_profiles(&self) {
        let history = self.recorder.history();
        let sessions = self.consensus.sessions();
        let limit = sessions.borrow().len() + SPARE_PROFILES_MAX;
        if history.profiles.lock().len() <= limit {
            return;
        }
        let mut used: OrdSet<_> = sessions.borrow().values().map(|peer| peer.node).collect();
        used.extend(history.read().into_iter().filter_map(|it| it.node?.parse::<NodeId>().ok()));
        history.profiles.lock().retain(|id, _| used.contains(id));
    }
}

/// Sends the profile and the events from `since_ms` on. Returns `None` if that fails.
async fn send_update(node: &Node, since_ms: u64) -> Option<()> {
    let view = node.0.handles.membership.view();
    let history = node.0.recorder.history();
    let member = view.get(&node.id())?;
    let profile = Profile {
        id: node.id().to_string(),
        serial: history.change_count(),
        name: process::display_name(member),
        pid: process::pid(member),
        version: member.facts.version.clone(),
        address: node.address(),
        host: member.facts.host.clone(),
        zone: member.facts.zone.clone(),
        is_stalled: node.0.stalls.stalled_ms().is_some(),
        is_leaving: node.life().has_handed_over(),
        troubles: own_troubles(node),
    };
    let mut entries = history.read();
    let mut moves = history.moves();
    entries.retain(|it| it.happening.at_ms >= since_ms);
    moves.retain(|it| it.at_ms >= since_ms);
    let update = Box::new(LightUpdate { profile, entries, moves });
    let sent = call_replica(node, &Call::LightUpdate(update)).await;
    sent.inspect_err(|error| tracing::debug!(error, "the gateway got no news")).ok().map(drop)
}

/// Notifies the gateway, if any, that this node is leaving and has not crashed.
pub(in crate::node) async fn announce_leave(node: &Node) {
    if node.consensus().is_light() {
        node.0.recorder.history().mark_changed();
        let now = node.0.recorder.history().now().as_millis();
        let _sent = timeout(LEAVE_TIMEOUT, send_update(node, now)).await;
    }
}

/// Keeps the gateway informed whenever this node has one.
pub(super) async fn run(node: &Node) {
    let history = node.0.recorder.history();
    let mut gateway = node.consensus().gateway();
    let mut since_ms = 0;
    loop {
        if gateway.borrow_and_update().is_none() {
            if gateway.wait_for(Option::is_some).await.is_err() {
                return;
            }
            // Skip the events from this node's time as a replica: the other replicas saw them too.
            since_ms = history.now().as_millis();
        }
        let now = history.now().as_millis();
        if !node.consensus().is_light() || send_update(node, since_ms.min(now)).await.is_none() {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        since_ms = now;
        sleep(SEND_INTERVAL).await;
        tokio::select! {
            biased;
            Ok(()) = gateway.changed() => {}
            () = history.changed.notified() => {}
        }
    }
}
