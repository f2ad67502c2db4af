//! Gossip membership: the known nodes, their liveness, and a few facts about each.
//!
//! Built on `chitchat`, and meant for data that rarely changes. A view may be wrong, so on its own
//! it never removes a voter or ends a session.

mod config;
mod digest;
mod error;
mod facts;
mod gossip;
mod rounds;
mod seeds;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig};
use tokio::sync::watch;
use tokio::task::AbortHandle;

pub use self::config::Config;
pub use self::error::Error;
pub(crate) use self::facts::SEEDLESS;
pub use self::facts::{Facts, Member, State, UnknownState, View};
pub use self::gossip::Wire;
use self::gossip::{GossipTransport, Inbox};
use self::rounds::{PartnerSelector, Signals};
#[doc(hidden)]
pub use self::seeds::Resolver;
use self::seeds::Seeds;
pub(crate) use self::seeds::resolve;
use self::view::Roster;
use crate::ids::{FormationId, Label, NodeId};

/// Maximum length of a fact's key in bytes.
const KEY_MAX: usize = 64;
/// Maximum length of a fact's value in bytes.
const VALUE_MAX: usize = 1_024;
const FACTS_MAX: usize = 64;
/// Interval between resolutions of seed host names while this node is alone.
const RESOLVE_INTERVAL_ALONE: Duration = Duration::from_secs(2);
/// Number of gossip rounds that a leaving node waits for its state to spread.
const LEAVE_ROUNDS: u32 = 3;
/// Interval of chitchat's own rounds, as a multiple of `gossip_interval`.
const SLOW_ROUNDS: u32 = 25;

/// This node's identity in gossip.
#[derive(Clone, Debug)]
pub struct Own {
    /// The cluster's name. Messages from other clusters are refused.
    pub cluster: Label,
    /// The id of this node.
    pub node: NodeId,
    /// A number that increases with each restart under the same node id.
    pub generation: u64,
    /// The address that this node advertises.
    pub address: SocketAddr,
}

/// Handle to this node's gossip, which stops when the handle is dropped.
#[derive(Debug)]
pub struct Membership {
    id: NodeId,
    gossip_interval: Duration,
    inbox: Inbox,
    engine: Engine,
    view: watch::Receiver<Arc<View>>,
    signals: Arc<Signals>,
    tasks: Vec<AbortHandle>,
}

/// Wraps the chitchat handle to implement `Debug`.
#[derive(Clone)]
struct Engine(Arc<ChitchatHandle>);

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Engine")
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Membership {
    /// Starts gossiping. `seeds` are `host:port` or `ip:port`. Pass incoming messages to
    /// [`Membership::receive`].
    ///
    /// # Errors
    /// Fails if a setting, seed or fact is invalid.
    pub async fn start(
        config: Config,
        local: Own,
        wire: Wire,
        seeds: Vec<String>,
        facts: Facts,
    ) -> Result<Self, Error> {
        config.check()?;
        let pairs = facts.pairs();
        check_count(pairs.len())?;
        pairs.iter().try_for_each(|(key, value)| check_fact(key, value))?;
        let seeds = Seeds::parse(&seeds, local.address)?;
        let id = local.node;
        let engine_config = engine_config(&config, &local, &seeds);
        let roster = Roster::new(&config, engine_config.chitchat_id.clone(), id);
        let addresses = seeds.addresses.iter().copied().collect();
        let rounds =
            PartnerSelector::new(config.clone(), addresses, id.as_u64() ^ local.generation);
        let signals = Arc::new(Signals::default());
        let (gossip, inbox) =
            GossipTransport::new(wire, local.cluster.as_str(), Arc::clone(&signals));
        let engine = chitchat::spawn_chitchat(engine_config, pairs, &gossip)
            .await
            .map_err(|e| Error::Stopped { reason: e.to_string() })?;
        let engine = Engine(Arc::new(engine));
        let initial = BTreeMap::from([(id, Member { id, facts, alive: true })]);
        let (view_tx, view) = watch::channel(Arc::new(initial));
        let rounds_task =
            rounds::run(engine.clone(), (roster, rounds), view_tx, Arc::clone(&signals));
        let mut tasks = vec![tokio::spawn(rounds_task).abort_handle()];
        if !seeds.names.is_empty() {
            let seeds_task = contact_seeds(
                engine.clone(),
                seeds,
                local.address,
                view.clone(),
                config.resolve_interval,
            );
            tasks.push(tokio::spawn(seeds_task).abort_handle());
        }
        let gossip_interval = config.gossip_interval;
        Ok(Self { id, gossip_interval, inbox, engine, view, signals, tasks })
    }

    /// Returns this node's current view of the members.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// Returns a receiver that observes every change of the view.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// Gossips a fact about this node. Facts should be few, small and rarely changed.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the fact is too large or there are too many facts.
    pub async fn set_fact(&self, key: &str, value: &str) -> Result<(), Error> {
        check_fact(key, value)?;
        let engine = self.engine.0.chitchat();
        let mut engine = engine.lock().await;
        let local = engine.self_node_state();
        if !local.contains_key(key) {
            check_count(local.num_key_values() + 1)?;
        }
        drop(engine);
        self.put(key, value).await;
        Ok(())
    }

    /// Sets the nodes that are linked in both directions, which stay alive without heartbeats.
    pub(crate) fn set_linked(&self, linked: &BTreeSet<NodeId>) {
        self.signals.linked.lock().clone_from(linked);
        self.signals.changed.notify_one();
    }

    /// Multiplies the quick-round interval and the heartbeat timeout by `factor`.
    pub(crate) fn set_slowdown(&self, factor: u32) {
        self.signals.slowdown.store(factor, std::sync::atomic::Ordering::Relaxed);
    }

    /// Gossips once with whichever node is at `address`.
    pub(crate) fn contact(&self, address: SocketAddr) {
        // `Membership::stopped` reports a stopped engine.
        let _stopped = self.engine.0.gossip(address);
    }

    /// Sets a built-in fact, skipping the size checks.
    pub(crate) async fn put(&self, key: &str, value: &str) {
        let engine = self.engine.0.chitchat();
        engine.lock().await.self_node_state().set(key, value);
        self.signals.changed.notify_one();
    }

    /// Gossips this node's lifecycle state.
    pub async fn set_state(&self, state: State) {
        self.put(facts::STATE, &state.to_string()).await;
    }

    /// Gossips the formation that this node belongs to.
    pub async fn set_formation(&self, formation: FormationId) {
        self.put(facts::FORMATION, &formation.to_string()).await;
    }

    /// Gossips an opaque role label. See [`Membership::set_fact`].
    ///
    /// # Errors
    /// See [`Membership::set_fact`].
    #[doc(hidden)]
    pub async fn set_role(&self, role: &str) -> Result<(), Error> {
        self.set_fact(facts::ROLE, role).await
    }

    /// Queues a gossip message from the node that advertises `from`. Never blocks.
    ///
    /// # Errors
    /// [`Error::Malformed`] if the message cannot be decoded.
    pub fn receive(&self, from: SocketAddr, message: &[u8]) -> Result<(), Error> {
        self.inbox.put(from, message)
    }

    /// Announces that this node is leaving and waits a few rounds for that to spread.
    pub async fn leave(&self) {
        self.set_state(State::Leaving).await;
        tokio::time::sleep(self.gossip_interval.saturating_mul(LEAVE_ROUNDS)).await;
    }

    /// Stops gossiping. Call this after the node has left.
    pub fn stop(&self) {
        self.engine.0.abort();
        self.tasks.iter().for_each(AbortHandle::abort);
    }

    /// Waits until gossip terminates unexpectedly and returns the reason.
    pub async fn stopped(&self) -> Error {
        let reason = match self.engine.0.termination_watcher().await {
            Ok(()) => "it was shut down".to_owned(),
            Err(error) => error.to_string(),
        };
        Error::Stopped { reason }
    }

    /// Returns this node's id.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.id
    }
}

/// Builds chitchat's configuration. Its failure detector only decides when a node is no longer
/// gossiped about: roughly eight slow rounds after the node's last heartbeat.
fn engine_config(config: &Config, local: &Own, seeds: &Seeds) -> ChitchatConfig {
    let slow = config.gossip_interval.saturating_mul(SLOW_ROUNDS);
    ChitchatConfig {
        chitchat_id: ChitchatId::new(local.node.to_string(), local.generation, local.address),
        cluster_id: local.cluster.to_string(),
        gossip_interval: slow,
        listen_addr: local.address,
        seed_nodes: seeds.addresses.iter().map(ToString::to_string).collect(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: 4.0,
            // Keeps quick rounds from lowering the expected heartbeat interval.
            sampling_window_size: 1,
            max_interval: slow.saturating_mul(4),
            initial_interval: slow,
            dead_node_grace_period: slow.saturating_mul(8),
        },
        marked_for_deletion_grace_period: config.dead_grace,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

/// Periodically resolves the seed host names and gossips with addresses not known to be alive.
async fn contact_seeds(
    engine: Engine,
    seeds: Seeds,
    local: SocketAddr,
    view: watch::Receiver<Arc<View>>,
    interval: Duration,
) {
    loop {
        let mut resolved = seeds.resolve().await;
        resolved.remove(&local);
        let alive: BTreeSet<_> = {
            let view = view.borrow();
            view.values().filter(|member| member.alive).map(|member| member.facts.address).collect()
        };
        for address in resolved.difference(&alive) {
            if engine.0.gossip(*address).is_err() {
                return;
            }
        }
        let is_alone = alive.len() < 2;
        tokio::time::sleep(if is_alone { RESOLVE_INTERVAL_ALONE.min(interval) } else { interval })
            .await;
    }
}

fn check_count(count: usize) -> Result<(), Error> {
    if count > FACTS_MAX {
        return Err(Error::TooLarge { what: "number of facts", size: count, limit: FACTS_MAX });
    }
    Ok(())
}

fn check_fact(key: &str, value: &str) -> Result<(), Error> {
    let check = |what, size, limit| {
        if size > limit { Err(Error::TooLarge { what, size, limit }) } else { Ok(()) }
    };
    check("name of a fact", key.len(), KEY_MAX)?;
    check("text of a fact", value.len(), VALUE_MAX)
}
