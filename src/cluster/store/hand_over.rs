//! Hands the lease to a successor that asks for it through the store, and resumes if that fails.
//!
//! docs/internals/hosts.md has the steps. The release is that of a last node; see `renewal.rs`.
//! Invariant: after a release, this node serves only on the permit of a new renewal or take.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::options::Instance;
use super::request::{RETURN_AFTER, Reader, Request};
use super::shared::FleetStore;
use crate::base::ids::NodeId;
use crate::base::time::{beat, timeouts};

/// How long the program may take to prepare.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the successor may take from the end of service to its take.
const TAKE_TIMEOUT: Duration = timeouts::TRANSFER_TIMEOUT;
/// How often a process begins to hand over to one successor.
const ATTEMPTS_MAX: usize = 2;
const RELEASES_MAX: usize = 64;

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

/// When a player has last arrived at this process, since its stance last changed.
#[derive(Debug, Default)]
pub(crate) struct Visits {
    changed_at: Option<Instant>,
    last: Option<Instant>,
}

impl Visits {
    pub(crate) fn record(&mut self) {
        self.last = Some(Instant::now());
    }

    fn is_recent(&self) -> bool {
        self.last.is_some_and(|it| it.elapsed() < RETURN_AFTER)
    }

    /// Returns `true` if the platform still sends players here, `time` after the change. One player
    /// is enough, or a quiet game would never get its lease back.
    pub(super) fn have_outlasted(&self, time: Duration) -> bool {
        let is_late = |(changed_at, last): (Instant, Instant)| last >= changed_at + time;
        self.is_recent() && self.changed_at.zip(self.last).is_some_and(is_late)
    }
}

/// What tells one successor from another. The first two also outlast a restart of its process.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Successor {
    Deployment(u64),
    Host(String),
    Node(NodeId),
}

/// What the holder knows when it judges a request.
#[derive(Debug, Default)]
struct Holder {
    instance: Instance,
    host: String,
    /// The hosts from which this node has got the lease.
    predecessors: Vec<String>,
    /// The successor of each hand-over that this process has begun.
    releases: Vec<Successor>,
    has_players: bool,
    is_alone: bool,
}

impl Holder {
    fn successor(&self, request: &Request) -> Successor {
        match request.instance.deployment {
            Some(deployment) => Successor::Deployment(deployment),
            // Some platforms give all containers the same host name.
            None if request.host == self.host => Successor::Node(request.node),
            None => Successor::Host(request.host.clone()),
        }
    }

    /// Returns why the lease stays here, if it does.
    fn refusal(&self, request: &Request) -> Option<&'static str> {
        let successor = self.successor(request);
        let releases = self.releases.iter().filter(|it| **it == successor).count();
        let is_predecessor =
            matches!(&successor, Successor::Host(host) if self.predecessors.contains(host));
        if request.instance.service != self.instance.service {
            Some("it belongs to another service, or runs on a developer's machine")
        } else if self.instance.deployment.map(Successor::Deployment) == Some(successor) {
            Some("it belongs to the same deployment")
        } else if !self.is_alone {
            Some("only a single process can hand over through the store")
        } else if request.is_return && self.has_players {
            Some("players arrive at both")
        } else if releases >= ATTEMPTS_MAX {
            Some("it has been offered the lease twice before")
        } else if is_predecessor && !request.is_return {
            Some("it has had the lease before")
        } else {
            None
        }
    }
}

impl FleetStore {
    pub(crate) fn stance(&self) -> Stance {
        *self.stance.borrow()
    }

    fn set_stance(&self, stance: Stance) {
        if self.stance.send_replace(stance) != stance {
            *self.visits.lock() = Visits { changed_at: Some(Instant::now()), last: None };
        }
    }

    fn is_alone(&self) -> bool {
        let replica = &self.replica;
        replica.voters() == [replica.node].into()
            && replica.state.sessions().borrow().values().all(|it| it.node == replica.node)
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
    let mut holder = Holder { instance, host, ..Holder::default() };
    let mut reader = Reader::default();
    loop {
        beat::next(timeouts::IDLE_INTERVAL).await;
        if store.is_serving() {
            store.set_stance(Stance::Serving);
        } else if store.stance() == Stance::HandingOver && !store.replica.is_member() {
            // The lease has lapsed before this node could release it.
            store.set_stance(Stance::Aside);
        }
        let is_awaited = store.notes.lock().has_successor;
        if !(is_awaited && store.replica.is_leader() && store.is_serving()) {
            reader = Reader::default();
            store.notes.lock().refusal = None;
            continue;
        }
        let request = reader.read(store).await.filter(|_| !store.voters.is_departing());
        let tenure = store.permit().attachment().map(|it| it.tenure);
        let Some(request) = request.filter(|it| Some(it.tenure) == tenure) else { continue };
        holder.predecessors.clone_from(&store.notes.lock().predecessors);
        holder.has_players = store.visits.lock().is_recent();
        holder.is_alone = store.is_alone();
        let refusal = holder.refusal(&request);
        store.notes.lock().refusal = refusal.map(|why| (request.host.clone(), why));
        if refusal.is_none() {
            holder.releases.insert(0, holder.successor(&request));
            holder.releases.truncate(RELEASES_MAX);
            tracing::info!(successor = request.host, "handing the store's lease over");
            hand_over(store, &mut reader, request.node).await;
        }
    }
}

async fn hand_over(store: &FleetStore, reader: &mut Reader, successor: NodeId) {
    let formation = store.replica.links.formation();
    let mut is_prepared = store.is_prepared.subscribe();
    store.is_prepared.send_modify(|it| *it = it.and(Some(false)));
    store.set_stance(Stance::HandingOver);
    let prepared = async { is_prepared.wait_for(|it| *it != Some(false)).await.is_ok() };
    if timeout(PREPARE_TIMEOUT, prepared).await.is_err() {
        tracing::warn!("the program has not prepared for the hand-over within {PREPARE_TIMEOUT:?}");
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
            // The read revokes the permit after a take, and `store_watch` then gives way.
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::FormationId;

    fn request(host: &str, deployment: Option<u64>, is_return: bool) -> Request {
        let instance = Instance { service: None, deployment };
        let host = host.to_owned();
        Request {
            node: NodeId::from_random(1),
            counter: 1,
            tenure: FormationId::NONE,
            host,
            instance,
            is_return,
        }
    }

    fn holder(deployment: Option<u64>) -> Holder {
        let instance = Instance { service: None, deployment };
        let predecessors = vec!["old".to_owned()];
        Holder {
            instance,
            host: "own".to_owned(),
            predecessors,
            is_alone: true,
            ..Holder::default()
        }
    }

    #[test]
    fn only_a_new_deploy_of_the_same_service_gets_the_lease() {
        let grants = |holder: &Holder, request| holder.refusal(&request).is_none();
        assert!(grants(&holder(None), request("new", None, false)));
        assert!(!grants(&holder(None), request("old", None, false)));
        assert!(grants(&holder(Some(1)), request("old", Some(2), false)));
        assert!(!grants(&holder(Some(1)), request("new", Some(1), false)));
        assert!(!grants(&Holder { is_alone: false, ..holder(None) }, request("new", None, false)));
        let mut hosted = holder(None);
        hosted.instance.service = Some(7);
        assert!(!grants(&hosted, request("laptop", None, false)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_late_player_shows_that_the_platform_has_not_switched() {
        let mut visits = Visits { changed_at: Some(Instant::now()), last: None };
        visits.record();
        assert!(!visits.have_outlasted(RETURN_AFTER));
        sleep(RETURN_AFTER * 10).await;
        assert!(!visits.have_outlasted(RETURN_AFTER));
        visits.record();
        assert!(visits.have_outlasted(RETURN_AFTER));
        sleep(RETURN_AFTER).await;
        assert!(!visits.have_outlasted(RETURN_AFTER));
    }

    #[test]
    fn two_instances_do_not_take_turns() {
        let mut holder = holder(None);
        let back = request("old", None, true);
        assert!(Holder { has_players: true, ..self::holder(None) }.refusal(&back).is_some());
        for is_granted in [true, true, false] {
            assert_eq!(holder.refusal(&back).is_none(), is_granted);
            holder.releases.push(holder.successor(&back));
        }
        let broken = request("broken", None, false);
        holder.releases.extend([holder.successor(&broken), holder.successor(&broken)]);
        assert!(holder.refusal(&broken).is_some());
        assert_eq!(holder.refusal(&request("fixed", None, false)), None);
    }
}
