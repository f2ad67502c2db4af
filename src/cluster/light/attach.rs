//! Keeps a *light node*, which has no copy of the state, connected to a replica that serves it (its
//! *gateway*).
//!
//! The node chooses a gateway, reads the results of its calls from an ordered stream (the *feed*),
//! and moves to another gateway if that one fails or is far away. It keeps reading while it
//! searches. Invariant: it stops reading the old feed before it tells the next gateway how far it
//! has come.
//!
//! # When a node moves
//!
//! A light node looks for another gateway when its own is silent, has had no leader for longer than
//! an election takes, or asks it to move. It never uses two feeds at once.
//!
//! Every 10 s it also looks for a faster gateway. With up to three voters and 64 nodes, it moves
//! from an observer to a follower, unless that takes it out of its machine or zone. Through a
//! follower, a write and a read each take four one-way trips. Through an observer, a write takes
//! five, and a read takes six if the leader's lease has lapsed.
//!
//! # What a move preserves
//!
//! The new gateway must be in the same formation (one unbroken Raft history), and must have applied
//! all that the light node has seen. Its feed begins with the state of the node's session, which
//! settles the pending calls in the same way as a snapshot does on a replica.
//!
//! If the session has ended meanwhile, the node has to restore the values that were bound to it. A
//! gateway that remembers what was removed with the session sends exactly that
//! (`raft/replica/feeds.rs`). Otherwise the node restores the values from its own mirror, as a
//! replica does after a snapshot. Another node may have deleted a value between the cut and the end
//! of the session, so it first asks which values the session still owned
//! (`raft/replica/session_ends.rs`). If no replica remembers, as after a restart of all of them,
//! the node restores all its values and logs a warning. It does not ask after a change of
//! formation, nor about writes that were still unconfirmed. It never replaces another node's value.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::codec;
use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_base::time::{beat, timeouts};
use quorate_net::transport::{Class, Error, FrameSender, Peer, Purpose};
use quorate_raft::replica::feed_wire::{Down, LIGHT_GROUP, MessageReader, Up, closed};
use quorate_raft::replica::peers::REGION_RTT_MAX;
use quorate_raft::replica::uplink::{Attachment, Uplink};
use quorate_raft::replica::wire::{Call, LightCall};
use tokio::time::{Instant, sleep, timeout};

use super::shared::{CROWD, Light};
use crate::recovery::machine::observation::Observation;

/// Delay before the next replica is tried in parallel.
const HEAD_START: Duration = Duration::from_millis(250);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often a node with a far gateway looks for a nearer one.
const NEARER_INTERVAL: Duration = Duration::from_secs(10);

/// A stream on which a replica has agreed to be this node's gateway.
struct Offer {
    gateway: Peer,
    sender: FrameSender,
    reader: MessageReader,
}

/// Ends the attachment on drop.
struct Detach<'a>(&'a Uplink);

impl Drop for Detach<'_> {
    fn drop(&mut self) {
        self.0.set_attachment(None);
    }
}

/// Keeps a feed while this node is light.
pub(crate) async fn run(shared: Arc<Light>) {
    let replica = &shared.replica;
    let mut light = replica.state.role.watch_light();
    while light.wait_for(|is_light| *is_light).await.is_ok() {
        let formation = replica.links.formation();
        // A node that gossips gets into another formation through its copy.
        let is_allowed = formation.is_some()
            && (!replica.state.is_following()
                || replica.state.mirror.lock().history.formation == formation);
        tokio::select! {
            biased;
            _ = light.changed() => drop(replica.uplink.gateway.send_replace(None)),
            () = replica.links.wait_left(formation) => {}
            () = stay_attached(&shared, formation), if is_allowed => {}
        }
    }
}

/// Reads one feed after another, until it is cancelled.
///
/// The `select!` drops the old feed before the next one starts. Otherwise the old feed could
/// advance this node past the position that it has told the new gateway.
async fn stay_attached(shared: &Light, formation: FormationId) {
    let mut offer = search(shared, formation, None).await;
    loop {
        let gateway = offer.gateway;
        let started = Instant::now();
        let ended = tokio::select! {
            biased;
            result = read_feed(shared, formation, offer) => Err(result),
            better = find_better(shared, formation, gateway) => Ok(better),
        };
        offer = match ended {
            Ok(better) => better,
            Err(result) => {
                tracing::debug!(gateway = %gateway.address, ?result, "the feed has ended");
                tokio::time::sleep_until(started + BACKOFF_MIN).await;
                search(shared, formation, None).await
            }
        };
    }
}

/// Starts the offered feed, then applies its messages and sends questions and pings until it fails.
async fn read_feed(shared: &Light, formation: FormationId, offer: Offer) -> Result<(), Error> {
    let Offer { gateway, mut sender, mut reader } = offer;
    let replica = &shared.replica;
    let uplink = &shared.replica.uplink;
    debug_assert!(uplink.attachment().is_none(), "the old feed must end before the next begins");
    let _detach = Detach(uplink);
    let before = replica.state.mirror.lock().history.formation;
    sender.send(codec::encode(&Up::Start(replica.cursor(formation)))).await?;
    let read = async {
        loop {
            let message: Down = reader.next(|| uplink.record_frame()).await?;
            let is_first = matches!(message, Down::Begin(_));
            // A promotion holds this lock to stop the feed while the local copy catches up.
            let _reading = uplink.pause.lock().await;
            replica.apply_feed(message).ok_or_else(|| closed("this node has a copy"))?;
            if is_first {
                tracing::info!(gateway = %gateway.address, "attached to a gateway");
                if before.is_some() && before != formation {
                    shared.recovery.observe(Observation::Left(before));
                }
                uplink.referrals.send_replace(Vec::new());
                uplink.set_attachment(Some(Attachment {
                    gateway,
                    formation,
                    since: Instant::now(),
                }));
            }
        }
    };
    let write = async {
        let mut changes = uplink.changed.subscribe();
        // Questions wait for the feed's beginning, which may be large. Renewals must not.
        while uplink.attachment().is_none() {
            if timeout(replica.timing().session_timeout / 4, changes.changed()).await.is_err() {
                sender.send(codec::encode(&Up::Ping { is_late: true })).await?;
            }
        }
        loop {
            sender.send_all(&mut uplink.take_frames().await).await?;
        }
    };
    let ping = async {
        let mut ticks = replica.ticker(|timing| timing.session_timeout / 4);
        loop {
            ticks.tick().await;
            uplink.ping(replica.links.transport.load().slowdown() > 1);
        }
    };
    tokio::select! {
        biased;
        result = read => result,
        result = ping => result,
        result = write => result,
    }
}

/// Returns `true` if the fleet is large, or its size is not known yet.
fn may_be_crowded(shared: &Light) -> bool {
    !(1..=CROWD).contains(&shared.replica.state.roster.len())
}

/// Returns `true` if the gateway is dead, or does not answer.
fn is_silent(shared: &Light, gateway: Peer) -> bool {
    let replica = &shared.replica;
    // Just under one interval of pings, or two in a large fleet, where a false alarm costs more.
    let intervals = if may_be_crowded(shared) { 2 } else { 1 };
    let round_trip = replica.links.transport.min_rtt(&gateway).unwrap_or_default();
    // The leader may wait only three timeouts, however slow this node is. The move needs two.
    let session_timeout = replica.timing().session_timeout;
    let limit = replica.stretched(session_timeout / 5 * intervals).min(session_timeout);
    replica.uplink.silence() > limit.max(round_trip * 3)
        || gateway.id.is_some_and(|id| shared.recovery.dead.borrow().contains(&id))
}

/// Returns `true` if the gateway is silent, asks this node to move, or has long had no leader.
fn is_unfit(shared: &Light, gateway: Peer) -> bool {
    let replica = &shared.replica;
    let status = shared.replica.uplink.status();
    // Leave time for an ordinary election, in which no replica has a leader.
    let election = replica.stretched(replica.timing().election_max * 3);
    let is_cut_off = status.leader.is_none() && replica.uplink.leaderless_for() > election;
    is_silent(shared, gateway)
        || replica.uplink.attachment().is_some() && (status.is_closing || is_cut_off)
}

/// Waits until [`is_unfit`] equals `wanted`. With `false`, it waits for the gateway to recover.
async fn wait_until_unfit(shared: &Light, gateway: Peer, wanted: bool) {
    let replica = &shared.replica;
    let mut changes = replica.uplink.changed.subscribe();
    let mut dead = shared.recovery.dead.subscribe();
    while is_unfit(shared, gateway) != wanted {
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            _ = dead.changed() => {}
            () = beat::next(replica.timing().session_timeout / 4) => {}
        }
    }
}

/// Waits until the gateway is unfit or far, and another replica is ready to take its place.
async fn find_better(shared: &Light, formation: FormationId, gateway: Peer) -> Offer {
    loop {
        tokio::select! {
            biased;
            () = wait_until_unfit(shared, gateway, true) => {}
            offer = find_nearer(shared, formation, gateway) => return offer,
        }
        tokio::select! {
            biased;
            () = wait_until_unfit(shared, gateway, false) => {}
            offer = search(shared, formation, Some(gateway)) => if is_unfit(shared, gateway) {
                return offer;
            },
        }
    }
}

/// While the gateway is far, looks for a replica in this node's region or offers to become one.
/// While it is near but does not vote, looks for one of the [`faster_gateways`].
async fn find_nearer(shared: &Light, formation: FormationId, gateway: Peer) -> Offer {
    let transport = &shared.replica.links.transport;
    let is_far = |peer: &Peer| transport.min_rtt(peer).is_some_and(|it| it > REGION_RTT_MAX);
    loop {
        sleep(NEARER_INTERVAL).await;
        if transport.load().pressure() > 0 {
            continue;
        }
        let peers = if is_far(&gateway) {
            candidates(shared)
        } else {
            faster_gateways(shared, gateway).into_iter().filter(|it| !is_far(it)).collect()
        };
        for peer in peers.into_iter().filter(|it| *it != gateway) {
            if let Some(offer) =
                greet(shared, formation, peer, false).await.filter(|_| !is_far(&peer))
            {
                return offer;
            }
        }
        if let Some((session, from)) =
            shared.replica.recorded_role().filter(|(_, it)| !it.has_copy())
            && is_far(&gateway)
            && shared.copy_obstacle().is_none()
        {
            shared
                .requests
                .call_leader(
                    &Call::Light(LightCall::Volunteer { session, from }),
                    timeouts::CALL_TIMEOUT,
                )
                .await;
        }
    }
}

/// Returns the followers that are placed as well as `gateway`, if that is an observer.
///
/// One of three voters is a majority with the leader. It gets its entries first hand, and its reads
/// need no lease, which saves a write one trip and a sparse read two. A large fleet stays spread
/// over all replicas, because there their load matters more.
fn faster_gateways(shared: &Light, gateway: Peer) -> Vec<Peer> {
    let replica = &shared.replica;
    let configs = replica.state.mirror.lock().position.voters.clone();
    let [voters] = &configs[..] else { return Vec::new() };
    let votes = |peer: &Peer| peer.id.is_some_and(|id| voters.contains(&id));
    if voters.len() > 3 || votes(&gateway) || may_be_crowded(shared) {
        return Vec::new();
    }
    let distance = |peer: &Peer| {
        let replicas = replica.state.roster.replicas.borrow();
        let other = &replicas.values().find(|it| Some(it.node) == peer.id)?.placement;
        Some((other.zone != replica.placement.zone, other.host != replica.placement.host))
    };
    let leader = replica.uplink.status().leader;
    let mut peers = candidates(shared);
    peers.retain(|it| votes(it) && it.id != leader && distance(it) <= distance(&gateway));
    peers
}

/// Returns the replicas in the order in which this node tries them.
fn candidates(shared: &Light) -> Vec<Peer> {
    let replica = &shared.replica;
    let roster = &shared.replica.state.roster;
    let mut all: OrdMap<NodeId, Placement> =
        replica.uplink.referrals.borrow().iter().cloned().collect();
    if replica.links.is_formation(replica.state.mirror.lock().history.formation) {
        all.extend(roster.replicas.borrow().values().map(|it| (it.node, it.placement.clone())));
    }
    all.retain(|node, _| *node != replica.node && !shared.recovery.dead.borrow().contains(node));
    let own = &replica.placement;
    let previous = *replica.uplink.gateway.borrow();
    let mut peers: Vec<_> = all
        .iter()
        .map(|(node, it)| (Peer { id: Some(*node), address: it.address }, *node, it))
        .collect();
    peers.sort_by_cached_key(|(peer, node, placement)| {
        let round_trip = replica.links.transport.min_rtt(peer);
        // Staying spares the node's messages a move. The product spreads the nodes evenly.
        let stays = previous == Some(*peer) && round_trip.is_some();
        let spread = (node.as_u64() ^ replica.node.as_u64()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (
            !stays,
            round_trip > Some(REGION_RTT_MAX),
            placement.zone != own.zone,
            placement.host != own.host,
            spread,
        )
    });
    peers.into_iter().map(|(peer, ..)| peer).collect()
}

/// Tries the replicas other than `current` until one accepts this node.
///
/// Attempts overlap after a short delay, so that a dead replica does not cost a whole timeout. If a
/// round fails and no gateway answers this node, the next round is urgent: replicas then accept
/// even without a leader.
async fn search(shared: &Light, formation: FormationId, current: Option<Peer>) -> Offer {
    let replica = &shared.replica;
    let mut referrals = replica.uplink.referrals.subscribe();
    let mut replicas = replica.state.roster.replicas.subscribe();
    let mut backoff = BACKOFF_MIN;
    let mut is_urgent = false;
    loop {
        let mut peers = candidates(shared).into_iter().filter(|it| Some(*it) != current);
        let mut attempts = FuturesUnordered::new();
        let head_start = replica.stretched(HEAD_START) * if may_be_crowded(shared) { 4 } else { 1 };
        let head_start = head_start.min(timeouts::CALL_TIMEOUT);
        loop {
            attempts.extend(peers.next().map(|peer| greet(shared, formation, peer, is_urgent)));
            match timeout(head_start, attempts.next()).await {
                Ok(Some(Some(offer))) => return offer,
                Ok(None) => break,
                Ok(Some(None)) | Err(_) => {}
            }
        }
        // Messages need no leader, so any gateway is better than none.
        is_urgent = current.is_none_or(|gateway| is_silent(shared, gateway));
        backoff = tokio::select! {
            biased;
            _ = referrals.changed() => backoff,
            _ = replicas.changed() => BACKOFF_MIN,
            () = sleep(replica.stretched(backoff)) => BACKOFF_MAX.min(backoff * 2),
        };
    }
}

/// Asks a replica to be this node's gateway. The feed does not start yet, so the caller can keep
/// reading its current one and may drop the offer.
async fn greet(
    shared: &Light,
    formation: FormationId,
    gateway: Peer,
    is_urgent: bool,
) -> Option<Offer> {
    let purpose = Purpose { class: Class::Follow, group: LIGHT_GROUP, formation };
    let exchange = async {
        let (mut sender, receiver, _) =
            shared.replica.links.transport.open(&gateway, purpose).await.ok()?;
        sender.send(codec::encode(&Up::Hello { is_urgent })).await.ok()?;
        let mut reader = MessageReader::new(receiver);
        matches!(reader.next(|| ()).await, Ok(Down::Ready)).then_some(Offer {
            gateway,
            sender,
            reader,
        })
    };
    timeout(shared.replica.stretched(timeouts::CALL_TIMEOUT), exchange).await.ok()?
}
