//! Gossip membership: the known nodes, their liveness, and a few facts about each.
//!
//! A *member* is a node that gossip knows. Replicas use gossip to exchange their addresses and to
//! learn which of them are alive. It is built on `chitchat`, and meant for data that rarely
//! changes. A view may be wrong, so on its own it never removes a voter or ends a session.
//! `view.rs` decides which members count as alive, and `rounds.rs` decides when to gossip and with
//! whom.
//!
//! `chitchat` stays at version 0.11. Later versions hide the encoding of their messages, so gossip
//! could not use the authenticated links of the transport.
//!
//! Gossip can be switched off and on. Each activation starts a new engine with a higher generation,
//! so the others see it as a restart.
//!
//! A node that becomes light switches its gossip off. Its links report that (`transport/mesh.rs`),
//! and the other nodes drop it from their views. A node that has no link to it lists it as dead
//! until a dial succeeds. Rounds skip the addresses of light nodes, except for seeds.

mod config;
mod digest;
mod error;
mod facts;
mod link;
mod recent;
mod rounds;
mod seeds;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig};
use parking_lot::Mutex;
use quorate_base::ids::{FormationId, Label, NodeId};
use quorate_base::ordered::OrdSet;
use quorate_base::task;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::config::Config;
pub use self::error::Error;
pub use self::facts::SEEDLESS;
pub use self::facts::{Facts, Member, State, UnknownState, View};
pub use self::link::Wire;
use self::link::{GossipTransport, Inbox};
use self::recent::Recent;
use self::rounds::{PartnerSelector, Signals};
pub use self::seeds::Resolver;
use self::seeds::Seeds;
pub use self::seeds::{LookupError, resolve, resolve_all};
use self::view::Roster;

/// Maximum length of a fact's key in bytes.
const KEY_MAX: usize = 64;
/// Maximum length of a fact's value in bytes.
const VALUE_MAX: usize = 1_024;
const FACTS_MAX: usize = 64;
const SHUT_DOWN: &str = "it was shut down";
/// Interval between resolutions of seed host names while this node is alone.
const RESOLVE_INTERVAL_ALONE: Duration = Duration::from_secs(2);
/// Number of gossip rounds that a leaving node waits for its state to spread.
const LEAVE_ROUNDS: u32 = 3;
/// Interval of chitchat's own rounds, as a multiple of `gossip_interval`.
const SLOW_ROUNDS: u32 = 25;
/// Number of rounds for which a sender counts as recent.
const RECENT_ROUNDS: u32 = SLOW_ROUNDS + 5;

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
    config: Config,
    wire: Wire,
    seeds: Seeds,
    /// Locked throughout a change of a fact, an activation or a deactivation.
    local: tokio::sync::Mutex<Local>,
    /// `None` while inactive.
    running: Mutex<Option<Running>>,
    /// `None` once stopped. Locked after `running`.
    view_tx: Mutex<Option<watch::Sender<Arc<View>>>>,
    view: watch::Receiver<Arc<View>>,
    signals: Arc<Signals>,
    stop_reason: watch::Sender<Option<String>>,
    senders: Mutex<Recent>,
    /// The addresses passed to `contact` while gossip was off.
    deferred: Mutex<Recent>,
    owner: task::Owner,
}

/// What chitchat starts with when gossip is next switched on.
#[derive(Debug)]
struct Local {
    own: Own,
    /// This node's facts, with the state last.
    pairs: Vec<(String, String)>,
}

/// An engine and its tasks, which stop on drop.
#[derive(Debug)]
struct Running {
    inbox: Arc<Inbox>,
    engine: Engine,
    tasks: JoinSet<()>,
}

/// Wraps the chitchat handle to implement `Debug`.
#[derive(Clone)]
struct Engine(Arc<ChitchatHandle>);

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Engine")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.engine.0.abort();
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
        let membership = Self::start_inactive(config, local, wire, seeds, facts).await?;
        membership.activate().await?;
        Ok(membership)
    }

    /// Like [`Membership::start`], but does not gossip until [`Membership::set_active`].
    #[expect(clippy::unused_async, reason = "it stands in for `start`")]
    pub async fn start_inactive(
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
        let (view_tx, view) = watch::channel(view_alone(id, facts));
        let recent =
            || Mutex::new(Recent::new(config.gossip_interval.saturating_mul(RECENT_ROUNDS)));
        Ok(Self {
            senders: recent(),
            deferred: recent(),
            id,
            config,
            wire,
            seeds,
            local: tokio::sync::Mutex::new(Local { own: local, pairs }),
            running: Mutex::default(),
            view_tx: Mutex::new(Some(view_tx)),
            view,
            signals: Arc::default(),
            stop_reason: watch::Sender::new(None),
            owner: task::Owner::default(),
        })
    }

    /// Reports the panics of tasks that start from now on to `owner`.
    pub fn owned_by(mut self, owner: &task::Owner) -> Self {
        self.owner = owner.clone();
        self
    }

    /// Switches gossip on or off. An inactive node has no timers, neither sends nor reads messages,
    /// and sees only itself.
    pub async fn set_active(&self, is_active: bool) {
        if !is_active {
            self.deactivate().await;
        } else if let Err(error) = self.activate().await {
            self.stop_reason.send_replace(Some(error.to_string()));
        }
    }

    async fn activate(&self) -> Result<(), Error> {
        let mut local = self.local.lock().await;
        if self.engine().is_some() {
            return Ok(());
        }
        let own = local.own.clone();
        local.own.generation = own.generation.saturating_add(1);
        let config = &self.config;
        let seeds = &self.seeds;
        let engine_config = engine_config(config, &own, seeds);
        let roster = Roster::new(config, engine_config.chitchat_id.clone(), self.id);
        let addresses = seeds.addresses.iter().copied().collect();
        let rounds =
            PartnerSelector::new(config.clone(), addresses, self.id.as_u64() ^ own.generation);
        let (gossip, inbox) = GossipTransport::new(
            self.wire.clone(),
            own.cluster.as_str(),
            Arc::clone(&self.signals),
        );
        let engine = chitchat::spawn_chitchat(engine_config, local.pairs.clone(), &gossip)
            .await
            .map_err(|e| Error::Stopped { reason: e.to_string() })?;
        let engine = Engine(Arc::new(engine));
        let started =
            Running { inbox: Arc::new(inbox), engine: engine.clone(), tasks: JoinSet::new() };
        {
            let mut running = self.running.lock();
            let Some(view_tx) = self.view_tx.lock().clone() else { return Ok(()) };
            let tasks = &mut running.insert(started).tasks;
            tasks.spawn(self.owner.task("gossip rounds").watch(rounds::run(
                engine.clone(),
                (roster, rounds),
                view_tx,
                Arc::clone(&self.signals),
            )));
            let termination = report_termination(engine.clone(), self.stop_reason.clone());
            tasks.spawn(self.owner.task("gossip engine").watch(termination));
            if !seeds.names.is_empty() {
                let view = self.view.clone();
                let interval = config.resolve_interval;
                let contacts = contact_seeds(engine, seeds.clone(), own.address, view, interval);
                tasks.spawn(self.owner.task("gossip seeds").watch(contacts));
            }
        }
        // Contact the addresses that were requested, or that sent gossip, just before activation.
        let mut early = self.deferred.lock().addresses();
        early.extend(self.recent_senders());
        early.iter().take(view::SMALL_FLEET).for_each(|address| self.contact(*address));
        Ok(())
    }

    async fn deactivate(&self) {
        let local = self.local.lock().await;
        let Some(mut running) = self.running.lock().take() else { return };
        // Afterwards no task can publish a view, or report the engine's end as a failure.
        running.tasks.shutdown().await;
        self.signals.linked.lock().clear();
        *self.signals.filter.lock() = rounds::ContactFilter::default();
        self.senders.lock().clear();
        self.publish_alone(&local);
    }

    fn publish_alone(&self, local: &Local) {
        let pairs = local.pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        if let Some(facts) = Facts::read(pairs, local.own.address)
            && let Some(view_tx) = &*self.view_tx.lock()
        {
            view_tx.send_replace(view_alone(self.id, facts));
        }
    }

    fn engine(&self) -> Option<Engine> {
        self.running.lock().as_ref().map(|running| running.engine.clone())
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
        let local = self.local.lock().await;
        if local.pairs.iter().all(|(other, _)| other != key) {
            check_count(local.pairs.len() + 1)?;
        }
        drop(local);
        self.put(key, value).await;
        Ok(())
    }

    /// Sets the peers with links in both directions. They count as alive without heartbeats.
    pub fn set_linked(&self, linked: &BTreeSet<NodeId>) {
        self.signals.linked.lock().clone_from(linked);
        self.signals.changed.notify_one();
    }

    /// Removes a member that has switched its gossip off from the view. It may come back.
    pub fn withdraw(&self, member: &Member) {
        self.senders.lock().remove(member.facts.address);
        let mut linked = self.signals.linked.lock();
        linked.remove(&member.id);
        self.signals.withdrawn.lock().insert(member.id);
        self.signals.changed.notify_one();
    }

    /// Sets the addresses of the light nodes. A dead member at one of them is not dialled.
    pub fn set_light(&self, addresses: OrdSet<SocketAddr>) {
        self.signals.filter.lock().light = addresses;
    }

    /// Returns the advertised addresses that gossip has come from lately, even while inactive.
    pub fn recent_senders(&self) -> OrdSet<SocketAddr> {
        self.senders.lock().addresses()
    }

    /// Multiplies the interval of the extra gossip rounds during changes (`rounds.rs`) and the
    /// heartbeat timeout by `factor`.
    pub fn set_slowdown(&self, factor: u32) {
        self.signals.slowdown.store(factor, std::sync::atomic::Ordering::Relaxed);
    }

    /// Gossips once with whichever node is at `address`.
    pub fn contact(&self, address: SocketAddr) {
        let running = self.running.lock();
        let Some(running) = &*running else { return self.deferred.lock().insert(address) };
        self.signals.filter.lock().requested.insert(address);
        // `Membership::stopped` reports a stopped engine.
        let _stopped = running.engine.0.gossip(address);
    }

    /// Sets a built-in fact, skipping the size checks.
    pub async fn put(&self, key: &str, value: &str) {
        let mut local = self.local.lock().await;
        let engine = self.engine();
        if let Some(engine) = &engine {
            engine.0.chitchat().lock().await.self_node_state().set(key, value);
            self.signals.changed.notify_one();
        }
        match local.pairs.iter_mut().rfind(|(other, _)| other.as_str() == key) {
            Some((_, old)) if old.as_str() == value => return,
            Some((_, old)) => value.clone_into(old),
            None => local.pairs.insert(0, (key.to_owned(), value.to_owned())),
        }
        if engine.is_none() {
            self.publish_alone(&local);
        }
    }

    /// Removes a fact that [`Self::put`] has set.
    pub async fn remove(&self, key: &str) {
        let mut local = self.local.lock().await;
        let Some(index) = local.pairs.iter().position(|(other, _)| other == key) else { return };
        local.pairs.remove(index);
        if let Some(engine) = self.engine() {
            engine.0.chitchat().lock().await.self_node_state().delete(key);
            self.signals.changed.notify_one();
        } else {
            self.publish_alone(&local);
        }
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
    pub async fn set_role(&self, role: &str) -> Result<(), Error> {
        self.set_fact(facts::ROLE, role).await
    }

    /// Queues a gossip message from the node that advertises `from`. Never blocks.
    ///
    /// # Errors
    /// [`Error::Malformed`] if the message cannot be decoded.
    pub fn receive(&self, from: SocketAddr, message: &[u8]) -> Result<(), Error> {
        self.senders.lock().insert(from);
        let inbox = self.running.lock().as_ref().map(|running| Arc::clone(&running.inbox));
        inbox.map_or(Ok(()), |inbox| inbox.put(from, message))
    }

    /// Announces that this node is leaving and waits a few rounds for that to spread.
    pub async fn leave(&self) {
        self.set_state(State::Leaving).await;
        if self.engine().is_some() {
            tokio::time::sleep(self.config.gossip_interval.saturating_mul(LEAVE_ROUNDS)).await;
        }
    }

    /// Stops gossiping. Call this after the node has left.
    pub fn stop(&self) {
        let mut running = self.running.lock();
        *self.view_tx.lock() = None;
        if running.take().is_some() {
            self.stop_reason.send_replace(Some(SHUT_DOWN.to_owned()));
        }
    }

    /// Waits until gossip terminates unexpectedly and returns the reason.
    pub async fn stopped(&self) -> Error {
        let mut reasons = self.stop_reason.subscribe();
        // Cannot fail, because `self` owns the sender.
        let reason = reasons.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        let reason = reason.unwrap_or_default();
        Error::Stopped { reason }
    }

    /// Returns this node's id.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.id
    }
}

fn view_alone(id: NodeId, facts: Facts) -> Arc<View> {
    Arc::new(View::from([(id, Member { id, facts, alive: true })]))
}

async fn report_termination(engine: Engine, stop_reason: watch::Sender<Option<String>>) {
    let reason = match engine.0.termination_watcher().await {
        Ok(()) => SHUT_DOWN.to_owned(),
        Err(error) => error.to_string(),
    };
    stop_reason.send_replace(Some(reason));
}

/// How long chitchat remembers that a fact was removed: longer than a node runs. Once it has
/// forgotten one, it warns of each node that joins. A node removes only a few fixed names.
const REMOVALS_KEPT: Duration = Duration::from_hours(24 * 365 * 30);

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
        marked_for_deletion_grace_period: REMOVALS_KEPT,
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
        let alive: OrdSet<_> = {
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
