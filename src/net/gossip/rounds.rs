//! The task that maintains the view and selects gossip partners.
//!
//! chitchat runs slow rounds itself, by default every 5 s. They are all that an idle fleet sends,
//! because its links keep the members alive. This task adds quick rounds, every 200 ms, while facts
//! or the liveness of a member change, or while a live node has no link. A quick round goes to
//! three nodes. Above 16 nodes it usually goes to only one, which is linked already.
//!
//! Dead addresses are dialled too. That heals a partition, and it tells a new process at such an
//! address of the cluster before it bootstraps its own. For 20 s after a death, any node may dial
//! the address in any round. After that, and until `dead_grace` is over, each node keeps dialling
//! one of the latest dead addresses, and that of a dead node which has no seeds. It tries another
//! one at random in each slow round. Gossip messages name a dead node for about 40 s.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use quorate_base::time::beat;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::view::{Candidates, Roster, SMALL_FLEET};
use super::{Config, Engine, SLOW_ROUNDS, View};

/// Number of live partners in a quick round.
const FANOUT: usize = 3;
/// Number of quick rounds after a change.
const QUICK_ROUNDS: u64 = 8;
/// Rounds after which a missing link counts as permanent, so heartbeats need the full fanout.
const UNLINKED_ROUNDS: u64 = 50;
/// Rounds during which a death counts as recent, so that any node may dial the dead address.
const RECENT_ROUNDS: u32 = 100;

/// Selects the partners of each gossip round, without I/O.
#[derive(Debug)]
pub(super) struct PartnerSelector {
    config: Config,
    seeds: Vec<SocketAddr>,
    rng: StdRng,
    round: u64,
    /// The last round in which the view changed.
    changed_at: u64,
    /// The last round in which the view changed, or every living node had a link.
    settled_at: u64,
}

impl PartnerSelector {
    pub(super) fn new(config: Config, seeds: Vec<SocketAddr>, rng_seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(rng_seed);
        Self { config, seeds, rng, round: 0, changed_at: 0, settled_at: 0 }
    }

    fn partners(&mut self, peers: &Candidates, has_local_change: bool) -> OrdSet<SocketAddr> {
        self.round += 1;
        if peers.unlinked == 0 {
            self.settled_at = self.round;
        }
        let is_quick = self.round - self.changed_at <= QUICK_ROUNDS
            || peers.unlinked > 0
            || peers.has_unknown_link
            || peers.alive.is_empty()
            || !peers.uncertain.is_empty();
        let mut partners = self.dead_partners(peers);
        if is_quick {
            let full_fanout = peers.alive.len() + peers.uncertain.len() < SMALL_FLEET
                || self.round - self.settled_at > UNLINKED_ROUNDS;
            if full_fanout {
                partners.extend(peers.alive.sample(&mut self.rng, FANOUT));
                partners.extend(peers.uncertain.sample(&mut self.rng, FANOUT));
            } else {
                let pool = [&peers.linked, &peers.alive, &peers.uncertain];
                let pool =
                    pool.into_iter().find(|group| !group.is_empty()).unwrap_or(&peers.linked);
                let count = if has_local_change { FANOUT } else { 1 };
                partners.extend(pool.sample(&mut self.rng, count));
            }
            let absent: Vec<_> = self.seeds.iter().filter(|it| !peers.alive.contains(it)).collect();
            partners.extend(absent.choose(&mut self.rng).copied());
        }
        partners
    }

    /// Picks dead addresses to contact. The node may be merely partitioned, or a new process there
    /// may need to learn of this cluster before it bootstraps its own.
    fn dead_partners(&mut self, peers: &Candidates) -> OrdSet<SocketAddr> {
        // The live nodes divide the most recent deaths among themselves by rank.
        let assigned = peers.rank.checked_rem(peers.dead.len()).and_then(|at| peers.dead.get(at));
        let recent = self.config.gossip_interval.saturating_mul(RECENT_ROUNDS);
        let is_slow_round = self.round.is_multiple_of(SLOW_ROUNDS.into());
        let count = peers.dead.partition_point(|(age, _)| is_slow_round || *age <= recent);
        let random = peers.dead.get(..count).and_then(|dead| dead.choose(&mut self.rng));
        assigned
            .into_iter()
            .chain(random)
            .map(|(_, address)| *address)
            .chain(peers.seedless)
            .collect()
    }
}

/// State shared between the task and its [`Membership`](super::Membership).
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// Notified when chitchat's state or the set of links changes.
    pub(super) changed: Notify,
    pub(super) linked: parking_lot::Mutex<BTreeSet<NodeId>>,
    /// The factor by which this node gossips less, because it is overloaded or the fleet is large.
    pub(super) slowdown: AtomicU32,
    /// Members to remove from the view. Locked after `linked`.
    pub(super) withdrawn: parking_lot::Mutex<BTreeSet<NodeId>>,
    pub(super) filter: parking_lot::Mutex<ContactFilter>,
}

/// Keeps rounds away from addresses at which a node runs without gossip. chitchat chooses the
/// partners of its own rounds, so this applies when a message is sent.
#[derive(Debug, Default)]
pub(super) struct ContactFilter {
    pub(super) light: OrdSet<SocketAddr>,
    withdrawn: Vec<SocketAddr>,
    /// The seeds, and the nodes that seem to gossip.
    allowed: Vec<SocketAddr>,
    /// Addresses that may be contacted once despite the filter.
    pub(super) requested: OrdSet<SocketAddr>,
}

impl Signals {
    pub(super) fn may_contact(&self, address: SocketAddr) -> bool {
        let mut filter = self.filter.lock();
        filter.requested.remove(&address)
            || !filter.light.contains(&address) && !filter.withdrawn.contains(&address)
            || filter.allowed.contains(&address)
    }

    fn update_filter(&self, peers: &mut Candidates, seeds: &[SocketAddr]) {
        let mut filter = self.filter.lock();
        filter.withdrawn.clone_from(&peers.withdrawn);
        filter.allowed = [seeds, &peers.alive[..], &peers.uncertain[..]].concat();
        peers.dead.retain(|(_, address)| !filter.light.contains(address));
        peers.seedless.take_if(|address| filter.light.contains(address));
    }
}

/// Runs until chitchat stops or all view receivers are dropped.
pub(super) async fn run(
    engine: Engine,
    (mut roster, mut rounds): (Roster, PartnerSelector),
    view_tx: watch::Sender<Arc<View>>,
    signals: Arc<Signals>,
) {
    let chitchat = engine.0.chitchat();
    let interval = rounds.config.gossip_interval;
    let mut ticks = beat::every(interval);
    // The version of this node's facts, and the round in which it last changed.
    let mut local_change = (0, 0);
    let mut skipped = 0;
    loop {
        let is_tick = tokio::select! {
            biased;
            _ = ticks.tick() => true,
            () = signals.changed.notified() => false,
            () = view_tx.closed() => return,
        };
        roster.slowdown = signals.slowdown.load(Ordering::Relaxed).max(1);
        skipped += u32::from(is_tick);
        let is_round = is_tick && skipped >= roster.slowdown;
        if is_round {
            skipped = 0;
        }
        let (peers, has_changed) = {
            let mut state = chitchat.lock().await;
            let version = state.self_node_state().max_version();
            if version != local_change.0 {
                local_change = (version, rounds.round);
                // Gossip a change of this node's own facts, such as its leave, without the
                // slowdown.
                skipped = roster.slowdown;
            }
            let linked = signals.linked.lock();
            let now = Instant::now();
            let withdrawn = std::mem::take(&mut *signals.withdrawn.lock());
            withdrawn.iter().for_each(|id| roster.withdraw(*id, now));
            let has_changed =
                roster.update(state.node_states(), &linked, now) || !withdrawn.is_empty();
            (is_round.then(|| roster.candidates(&linked, now)), has_changed)
        };
        if has_changed {
            (rounds.changed_at, rounds.settled_at) = (rounds.round, rounds.round);
            let view = roster.view();
            view_tx.send_if_modified(|before| {
                let is_new = **before != view;
                if is_new {
                    *before = Arc::new(view);
                }
                is_new
            });
        }
        if let Some(mut peers) = peers {
            signals.update_filter(&mut peers, &rounds.seeds);
            let has_local_change = rounds.round - local_change.1 < QUICK_ROUNDS / 2;
            let partners = rounds.partners(&peers, has_local_change);
            if partners.into_iter().any(|partner| engine.0.gossip(partner).is_err()) {
                return;
            }
        } else if has_changed || roster.slowdown > 1 {
            // Each view copies all facts, so pause to batch further changes.
            sleep(interval / 4 * roster.slowdown.min(4)).await;
        }
    }
}
