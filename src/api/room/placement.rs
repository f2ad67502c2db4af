//! The names under which a kind of room is stored, and the choice of a host for a room.
//!
//! Each host keeps its number of rooms in a bound hash. Invariant: a room is given only to a host
//! that has read its save.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::save::Notice;
use super::wire::{Answer, Request, Wire};
use crate::api::{Error, ErrorKind, Result};
use crate::base::ids::NodeId;
use crate::base::ordered::{OrdMap, OrdSet};
use crate::node::Node;
use crate::node::overview::ROOM_PREFIX;

const KIND_LEN_MAX: usize = 64;
/// How long the hosts' numbers of rooms are used before they are read again.
const LOADS_MAX_AGE: Duration = Duration::from_millis(250);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// One kind of room, as one node sees it.
#[derive(Debug)]
pub(super) struct Kind {
    pub(super) node: Node,
    pub(super) name: String,
    /// The name of the hash of hosts, and of the service on which each of them listens.
    pub(super) hosts: String,
    loads: Mutex<Loads>,
}

#[derive(Debug, Default)]
struct Loads {
    /// Includes the rooms placed from here since the read, so that a burst is spread too.
    rooms: OrdMap<NodeId, usize>,
    read_at: Option<Instant>,
}

impl Kind {
    pub(super) fn new(node: &Node, name: &str) -> Result<Arc<Self>> {
        if !(1..=KIND_LEN_MAX).contains(&name.len()) || name.contains('/') {
            let text = format!("the kind '{name}' must have 1 to {KIND_LEN_MAX} bytes and no '/'");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        let hosts = format!("quorate:hosts:{name}");
        let loads = Mutex::default();
        Ok(Arc::new(Self { node: node.clone(), name: name.to_owned(), hosts, loads }))
    }

    pub(super) fn path(&self, id: &str) -> String {
        format!("{}/{id}", self.name)
    }

    pub(super) fn claim_name(&self, id: &str) -> Bytes {
        format!("{ROOM_PREFIX}{}", self.path(id)).into()
    }

    /// Returns `true` if the room has a save, without fetching it.
    pub(super) async fn exists(&self, id: &str) -> Result<bool> {
        let found = self.node.survey_claims(vec![self.claim_name(id)], 0).await?;
        Ok(matches!(found[..], [(_, Some(_))]))
    }

    pub(super) async fn connect(&self, host: NodeId) -> Result<Wire> {
        Ok(Wire::new(self.node.connect(host, self.hosts.as_bytes()).await?))
    }

    /// Finds the host with the fewest rooms that accepts `save`. Returns `None` if there is no
    /// host other than `except`, and the last refusal if all refuse.
    pub(super) async fn find_host(
        &self,
        id: &str,
        save: &Bytes,
        except: Option<NodeId>,
    ) -> Result<Option<Successor>> {
        let started = Instant::now();
        let mut tried = OrdSet::from_iter(except);
        let mut outcome = Ok(None);
        while let Some(host) = self.pick(id, &tried, started).await? {
            tried.insert(host);
            let stream = match self.node.connect(host, self.hosts.as_bytes()).await {
                // A host whose start has failed or was cancelled may have left its row behind.
                Err(error) if error.is_no_listener() => continue,
                stream => stream,
            };
            let offer = async {
                let mut successor = Successor(Wire::new(stream?));
                successor.offer(id, save.clone()).await.map(|rooms| (successor, rooms))
            };
            match offer.await {
                Ok((successor, rooms)) => {
                    if let Some(known) = self.loads.lock().await.rooms.get_mut(&host) {
                        *known = rooms.max(*known);
                    }
                    return Ok(Some(successor));
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Picks the next host to ask. Only a read after `since` can show that there is none.
    async fn pick(
        &self,
        id: &str,
        tried: &OrdSet<NodeId>,
        since: Instant,
    ) -> Result<Option<NodeId>> {
        let mut loads = self.loads.lock().await;
        let has_choice = loads.rooms.keys().any(|host| !tried.contains(host));
        let is_usable = |at: Instant| at > since || has_choice && at.elapsed() < LOADS_MAX_AGE;
        if !loads.read_at.is_some_and(is_usable) {
            let read_at = Some(Instant::now());
            let rows: Vec<(String, usize)> = self.node.db().hgetall(&self.hosts).await?;
            let rooms = rows.iter().filter_map(|(host, rooms)| Some((host.parse().ok()?, *rooms)));
            *loads = Loads { rooms: rooms.collect(), read_at };
        }
        // Ties are broken by the room, so that processes do not all pick the same host.
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let untried = loads.rooms.iter_mut().filter(|(host, _)| !tried.contains(*host));
        let best = untried.min_by_key(|(host, rooms)| (**rooms, hasher.hash_one((id, **host))));
        Ok(best.map(|(host, rooms)| {
            *rooms = rooms.saturating_add(1);
            *host
        }))
    }
}

/// A host that keeps a place for a room until this is dropped.
pub(super) struct Successor(Wire);

impl Successor {
    pub(super) fn node(&self) -> NodeId {
        self.0.peer()
    }

    /// Fails unless the host can read `save`. Returns its number of rooms.
    pub(super) async fn offer(&mut self, id: &str, save: Bytes) -> Result<usize> {
        self.ask(Request::Offer { room: id.to_owned(), save }).await
    }

    /// Has the host claim and run the room. If that fails, `recovery.rs` finds it another host.
    pub(super) async fn start(mut self, path: &str, arrival: Notice) {
        if let Err(error) = self.ask(Request::Take(arrival)).await {
            tracing::info!(room = path, %error, "the chosen process has not started a room");
        }
    }

    async fn ask(&mut self, request: Request) -> Result<usize> {
        self.0.push(&request);
        let Ok(Some(answer)) = timeout(ANSWER_TIMEOUT, self.0.receive::<Answer>()).await else {
            let text = format!("node {} does not answer", self.node());
            return Err(Error::new(ErrorKind::Unavailable, text));
        };
        answer.map_err(|reason| Error::new(ErrorKind::Refused, reason))
    }
}
