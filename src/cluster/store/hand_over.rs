//! Hands the lease in the object store to another process, for deploys in which the old and the new
//! container cannot reach each other.
//!
//! Only the holder of the lease may serve. The new process asks for it through the store. There is
//! no fallback to TCP, because no platform was found that passes TCP between instances but not UDP.
//! The price is that any server of the store's owner can look like a deploy.
//!
//! A process takes part if its URL has no hosts, or only one loopback address. Heroku stops the old
//! dyno first, so no process asks there. Only a cluster of one process can hand over.
//!
//! The asker writes the object `head.asking`, and raises a counter in it at least every 2 s
//! (`request.rs`). The holder reads that object while a successor has announced itself
//! (`successor.rs`). Then:
//!
//! 1. The holder sees the counter move, which shows that the asker is alive, and
//!    `hand_over_policy.rs` decides whether the asker gets the lease.
//! 2. The holder's program gets up to 15 s to save its rooms and close its sockets. A Rust game
//!    gets as long as its rooms are saving, and a server that does not listen gets only 1 s.
//! 3. The holder stops serving, stores its last write, and releases the head, exactly as the last
//!    node of a cluster does (`member.rs`).
//! 4. The asker takes the head. The former holder drops its state, and stands by.
//!
//! If the counter stands still for 5 s, or no acquisition follows within a minute, the holder
//! writes a held head again and resumes. That write and the acquisition have the same condition, so
//! only one of them lands. After a missed deadline, the holder refuses that process for ten
//! minutes, unless players arrive only there.
//!
//! For 16 renewals after a hand-over, neither node serves on outage promises, because the other is
//! waiting for the lease. After a refusal, both processes report that two instances are running.
//!
//! Invariant: after a release, this node serves only once it has renewed or acquired the lease
//! again.

use std::time::Duration;

use quorate_base::ids::NodeId;
use quorate_base::time::{beat, timeouts};
use tokio::time::{Instant, sleep, timeout};

use super::hand_over_policy::{Arrivals, Holder, LeaseDemand, Need};
use super::request::{ASK_INTERVAL, Reader};
use super::shared::FleetStore;

/// How long the program may prepare without a sign of life.
pub(super) const PREPARE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long nobody may serve, from the end of this node's service to the successor's acquisition.
const TAKE_TIMEOUT: Duration = timeouts::TRANSFER_TIMEOUT;
/// How long a process that has missed that deadline is refused, unless players arrive only there.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// A node's part in a hand-over through the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stance {
    /// No hand-over is under way.
    #[default]
    Serving,
    /// The lease is about to go to a successor. The program should save, and close its sockets.
    HandingOver,
    /// The store has every write. The node serves again only if the successor fails.
    Aside,
}

impl FleetStore {
    pub(crate) fn stance(&self) -> Stance {
        *self.stance.borrow()
    }

    fn set_stance(&self, stance: Stance) {
        if self.stance.send_replace(stance) != stance && stance == Stance::Aside {
            self.activity.lock().record_hand_over(Instant::now());
        }
    }

    /// Returns `true` if this node has handed the lease over, or has given way after it lapsed.
    pub(crate) fn has_lost_lease(&self) -> bool {
        self.stance() == Stance::Aside
            || self.asks_for_lease() && self.permit().is_revoked() && !self.replica.is_member()
    }

    /// Returns `true` shortly before this holder would yield to any server, so that one asks in time.
    pub(super) fn is_unused(&self) -> bool {
        let soon = Instant::now() + ASK_INTERVAL * 2;
        self.activity.lock().usage(soon) == Need::None
    }

    fn usage(&self) -> Need {
        self.activity.lock().usage(Instant::now())
    }

    pub(super) fn is_alone(&self) -> bool {
        let replica = &self.replica;
        replica.voters() == [replica.node].into()
            && replica.state.sessions().borrow().values().all(|it| it.node == replica.node)
    }

    pub(super) fn is_one_machine(&self) -> bool {
        let own = self.replica.placement.address.ip();
        self.replica.state.sessions().borrow().values().all(|it| it.placement.address.ip() == own)
    }

    fn is_serving(&self) -> bool {
        self.requests.observers.has_live_leader()
            && self.replica.is_member()
            && self.replica.may_serve()
    }
}

/// Answers the requests for the lease, until the node is dropped.
pub(crate) async fn run(store: &FleetStore) {
    let Some(instance) = store.options().instance else { return std::future::pending().await };
    let host = store.replica.placement.host.clone();
    let mut holder = Holder { instance, host, predecessors: Vec::new() };
    let mut reader = Reader::default();
    let mut late: Vec<(NodeId, Instant)> = Vec::new();
    loop {
        beat::next(timeouts::IDLE_INTERVAL).await;
        let is_serving = store.is_serving();
        store.activity.lock().record_service(Instant::now(), is_serving);
        if is_serving {
            store.set_stance(Stance::Serving);
        } else if store.stance() == Stance::HandingOver && !store.replica.is_member() {
            // The lease has lapsed before this node could release it.
            store.set_stance(Stance::Aside);
        }
        let is_awaited = store.notes.lock().has_successor;
        if !(is_awaited && store.replica.is_leader() && is_serving) {
            reader = Reader::default();
            store.notes.lock().refusal = None;
            continue;
        }
        let request = reader.read(store).await.filter(|_| !store.voters.is_departing());
        let tenure = store.permit().attachment().map(|it| it.tenure);
        if reader.askers().next().is_none() {
            store.notes.lock().refusal = None;
        }
        let Some(request) = request.filter(|it| Some(it.tenure) == tenure) else { continue };
        if request.demand == LeaseDemand::default() {
            // The asker only shows that it is alive.
            store.notes.lock().refusal = None;
            continue;
        }
        holder.predecessors.clone_from(&store.notes.lock().predecessors);
        late.retain(|(_, at)| at.elapsed() < RETRY_DELAY);
        let has_players =
            request.demand.arrivals != Arrivals::None && store.usage() < Need::NewPlayers;
        let answer = if !store.is_alone() {
            Err("only a single process can hand over through the store")
        } else if !has_players && late.iter().any(|(node, _)| *node == request.node) {
            Err("its last hand-over did not end within a minute")
        } else {
            holder.judge(&request, store.usage())
        };
        let last = store.notes.lock().refusal.take();
        if let Err(why) = answer {
            let since = last.map_or_else(Instant::now, |(.., since)| since);
            store.notes.lock().refusal = Some((request.host, why, since));
        } else {
            tracing::info!(successor = request.host, "handing the store's lease over");
            if !hand_over(store, &mut reader, request.node).await {
                late.push((request.node, Instant::now()));
            }
        }
    }
}

/// Returns `false` if the successor was still asking at the deadline.
async fn hand_over(store: &FleetStore, reader: &mut Reader, successor: NodeId) -> bool {
    let formation = store.replica.links.formation();
    let mut is_prepared = store.is_prepared.subscribe();
    store.is_prepared.send_modify(|it| *it = it.and(Some(false)));
    store.set_stance(Stance::HandingOver);
    // A server that does not listen has no players to send away, and may hang.
    let listens = store.activity.lock().listens(Instant::now());
    let limit = if listens { PREPARE_TIMEOUT } else { timeouts::RESPONSE_TIMEOUT };
    while *is_prepared.borrow_and_update() == Some(false) {
        if timeout(limit, is_prepared.changed()).await.is_err() {
            tracing::warn!("the program has not prepared for the hand-over within {limit:?}");
            break;
        }
    }
    store.permit().set_paused(true);
    reader.read(store).await;
    let deadline = Instant::now() + TAKE_TIMEOUT;
    // A node that is leaving releases the head in any case.
    while store.voters.is_departing()
        || reader.askers().any(|it| it == successor)
            && store.is_alone()
            && Instant::now() < deadline
    {
        if store.notes.lock().is_flushed {
            store.set_stance(Stance::Aside);
            // The read revokes the permit after an acquisition, and `store_watch` then gives way.
            if let Some(address) = store.address() {
                let _is_failing = store.look(&address).await.is_err();
            }
        }
        if store.permit().is_revoked() || !store.replica.links.is_formation(formation) {
            break;
        }
        sleep(timeouts::IDLE_INTERVAL).await;
        reader.read(store).await;
    }
    if !store.permit().is_revoked() && store.replica.links.is_formation(formation) {
        tracing::warn!("the successor has not taken the store's lease; this node tries to resume");
    }
    let mut notes = store.notes.lock();
    (notes.is_resume_due, notes.rival_at) = (true, Some(notes.sequence));
    Instant::now() < deadline
}
