//! The task that keeps the view, and chooses with whom this node gossips.
//!
//! The engine has a slow round of its own. This task adds quick rounds while something changes, or
//! while a living node has no link. Invariant: a fleet in which nothing changes sends only the slow
//! round, and each node dials two dead addresses at most.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::view::{Candidates, Roster, SMALL_FLEET};
use super::{Config, Engine, SLOW_ROUNDS, View};
use crate::ids::NodeId;
use crate::time::beat;

/// With how many living nodes a node gossips in a quick round.
const FANOUT: usize = 3;
/// For how many rounds news is passed on.
const QUICK_ROUNDS: u64 = 8;
/// After how many rounds a missing link counts as lasting. Heartbeats then need all partners.
const UNLINKED_ROUNDS: u64 = 50;
/// For how many rounds all nodes dial one that has died.
const RECENT_ROUNDS: u32 = 100;

/// Chooses the partners of each round. Pure.
#[derive(Debug)]
pub(super) struct PartnerSelector {
    config: Config,
    seeds: Vec<SocketAddr>,
    rng: StdRng,
    round: u64,
    /// The round in which the view changed last.
    changed_at: u64,
    /// The last round in which the view changed, or every living node had a link.
    settled_at: u64,
}

impl PartnerSelector {
    pub(super) fn new(config: Config, seeds: Vec<SocketAddr>, rng_seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(rng_seed);
        Self { config, seeds, rng, round: 0, changed_at: 0, settled_at: 0 }
    }

    fn partners(&mut self, peers: &Candidates, has_local_change: bool) -> BTreeSet<SocketAddr> {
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

    /// A dead node may be behind a cut. Or another process starts at its address, and must hear of this cluster before it founds one.
    fn dead_partners(&mut self, peers: &Candidates) -> BTreeSet<SocketAddr> {
        // The living share the latest deaths among them.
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

/// What the task shares with its [`Membership`](super::Membership).
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// The engine's state or the links have changed.
    pub(super) changed: Notify,
    pub(super) linked: parking_lot::Mutex<BTreeSet<NodeId>>,
}

/// Runs until the engine or all who watch are gone.
pub(super) async fn run(
    engine: Engine,
    (mut roster, mut rounds): (Roster, PartnerSelector),
    view_tx: watch::Sender<Arc<View>>,
    signals: Arc<Signals>,
) {
    let (chitchat, interval) = (engine.0.chitchat(), rounds.config.gossip_interval);
    let mut ticks = beat::every(interval);
    let mut local_change = (0, 0);
    loop {
        let is_round = tokio::select! {
            biased;
            _ = ticks.tick() => true,
            () = signals.changed.notified() => false,
            () = view_tx.closed() => return,
        };
        let (peers, has_changed) = {
            let mut state = chitchat.lock().await;
            let version = state.self_node_state().max_version();
            if version != local_change.0 {
                local_change = (version, rounds.round);
            }
            let (linked, now) = (signals.linked.lock(), Instant::now());
            let has_changed = roster.update(state.node_states(), &linked, now);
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
        if let Some(peers) = peers {
            let has_local_change = rounds.round - local_change.1 < QUICK_ROUNDS / 2;
            let partners = rounds.partners(&peers, has_local_change);
            if partners.into_iter().any(|partner| engine.0.gossip(partner).is_err()) {
                return;
            }
        } else if has_changed {
            // Each view is a copy of all facts, so changes go together.
            sleep(interval / 4).await;
        }
    }
}
