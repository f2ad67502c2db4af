//! Chooses the process that is to run a game room, and offers the room to it.
//!
//! Each host publishes its number of rooms and its release of the game in two hashes, whose fields
//! end with its session. Invariant: a room is given only to a host that has read its save, or runs
//! the release that has.

use std::cmp::Reverse;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::kind::Kind;
use super::rules::from_json;
use super::save::Notice;
use super::wire::{Answer, Request, Wire};
use crate::api::{Error, ErrorKind, Result};

/// How long what is known of the hosts is used before it is read again.
const HOSTS_MAX_AGE: Duration = Duration::from_millis(250);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A host has a second more to answer for each of this many bytes in the save.
const BYTES_PER_SECOND: usize = 100_000;
/// A larger save would take several round trips, so the host reads it from the cluster.
const INLINE_MAX: usize = 48 * 1024;

/// A host's row in the hash of releases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Release {
    pub(super) id: u64,
    pub(super) version: u32,
    /// Whether the game has lately panicked there.
    pub(super) is_failing: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct KnownHost {
    /// Includes the rooms placed from here since the read, so that a burst is spread too.
    pub(super) rooms: usize,
    /// Is `None` if the host has come or gone between the reads of its two rows.
    pub(super) release: Option<Release>,
}

#[derive(Debug, Default)]
pub(super) struct Hosts {
    rows: OrdMap<NodeId, KnownHost>,
    read_at: Option<Instant>,
}

/// A room that needs a host.
pub(super) struct Offer<'a> {
    pub(super) id: &'a str,
    pub(super) save: Bytes,
    /// Whether the cluster has `save`, or a later one.
    pub(super) is_stored: bool,
}

impl Offer<'_> {
    pub(super) const fn is_large(&self) -> bool {
        self.save.len() > INLINE_MAX
    }
}

impl Kind {
    pub(super) async fn read_hosts(&self) -> Result<OrdMap<NodeId, KnownHost>> {
        let db = self.node.db();
        let (loads, releases) = tokio::try_join!(
            db.hgetall::<Vec<(String, usize)>>(&self.hosts).into_future(),
            db.hgetall::<Vec<(String, Bytes)>>(&self.releases).into_future(),
        )?;
        let releases = OrdMap::from_iter(releases);
        let known = loads.into_iter().filter_map(|(host, rooms)| {
            let release = releases.get(&host).and_then(|json| from_json(json).ok());
            Some((host.parse().ok()?, KnownHost { rooms, release }))
        });
        Ok(known.collect())
    }

    /// Finds the best host that accepts `offer`. Returns `None` if there is no host outside of
    /// `except`, and the last refusal if all refuse.
    ///
    /// A host that does not know all fields of the state comes only after all others have refused.
    pub(super) async fn find_host(
        &self,
        offer: &Offer<'_>,
        except: &OrdSet<NodeId>,
    ) -> Result<Option<Successor>> {
        let started = Instant::now();
        let mut silent = except.clone();
        let mut outcome = Ok(None);
        for needs_all_fields in [true, false] {
            let mut tried = silent.clone();
            while let Some((host, known)) = self.pick(offer.id, &tried, started).await? {
                tried.insert(host);
                match self.propose(host, known.release, offer, needs_all_fields).await {
                    Ok(None) => {}
                    Err(error) => {
                        if error.kind() == ErrorKind::Unavailable {
                            silent.insert(host);
                        }
                        outcome = Err(error);
                    }
                    found => return found,
                }
            }
        }
        outcome
    }

    /// Offers a room to one host. Returns `None` if that is no host.
    pub(super) async fn propose(
        &self,
        host: NodeId,
        release: Option<Release>,
        offer: &Offer<'_>,
        needs_all_fields: bool,
    ) -> Result<Option<Successor>> {
        let wire = match self.connect(host).await {
            // A host whose start has failed or was cancelled may have left its row behind.
            Err(quorate_net::tunnel::Error::NoListener(_)) => return Ok(None),
            wire => wire?,
        };
        let mut successor = Successor { wire, release, needs_all_fields, size: 0 };
        let rooms = successor.offer(offer).await?;
        if let Some(known) = self.known_hosts.lock().await.rows.get_mut(&host) {
            known.rooms = rooms.max(known.rooms);
        }
        Ok(Some(successor))
    }

    /// Picks the next host to ask. Only a read after `since` can show that there is none.
    async fn pick(
        &self,
        id: &str,
        tried: &OrdSet<NodeId>,
        since: Instant,
    ) -> Result<Option<(NodeId, KnownHost)>> {
        let mut hosts = self.known_hosts.lock().await;
        let has_choice = hosts.rows.keys().any(|host| !tried.contains(host));
        let is_usable = |at: Instant| at > since || has_choice && at.elapsed() < HOSTS_MAX_AGE;
        if !hosts.read_at.is_some_and(is_usable) {
            let read_at = Some(Instant::now());
            *hosts = Hosts { rows: self.read_hosts().await?, read_at };
        }
        // Ties are broken by the room, so that processes do not all pick the same host.
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let untried = hosts.rows.iter_mut().filter(|(host, _)| !tried.contains(*host));
        let best = untried.min_by_key(|(host, known)| {
            let is_failing = known.release.is_some_and(|it| it.is_failing);
            let version = known.release.map(|it| it.version);
            (is_failing, Reverse(version), known.rooms, hasher.hash_one((id, **host)))
        });
        Ok(best.map(|(host, known)| {
            known.rooms = known.rooms.saturating_add(1);
            (*host, *known)
        }))
    }
}

/// A host that keeps a place for a room until this is dropped.
pub(super) struct Successor {
    wire: Wire,
    release: Option<Release>,
    needs_all_fields: bool,
    /// The size of the offered save.
    size: usize,
}

impl Successor {
    pub(super) fn node(&self) -> NodeId {
        self.wire.peer()
    }

    pub(super) fn runs(&self, release: u64) -> bool {
        self.release.is_some_and(|it| it.id == release)
    }

    /// Fails unless the host can read the save. Returns its number of rooms.
    pub(super) async fn offer(&mut self, offer: &Offer<'_>) -> Result<usize> {
        let room = offer.id.to_owned();
        let needs_all_fields = self.needs_all_fields;
        self.size = offer.save.len();
        let save = (!offer.is_stored || !offer.is_large()).then(|| offer.save.clone());
        self.ask(Request::Propose { room, save, needs_all_fields }).await
    }

    /// Has the host claim and run the room. If that fails, `recovery.rs` finds it another host.
    pub(super) async fn start(mut self, path: &str, arrival: Notice) -> Result<()> {
        let answer = self.ask(Request::Take(arrival)).await;
        answer.map(drop).inspect_err(|error| {
            tracing::info!(room = path, %error, "the chosen process has not started a room");
        })
    }

    async fn ask(&mut self, request: Request) -> Result<usize> {
        let time = ANSWER_TIMEOUT + Duration::from_secs((self.size / BYTES_PER_SECOND) as u64);
        ask(&mut self.wire, request, time).await
    }
}

/// Sends `request` to a host, and waits `time` for its answer.
pub(super) async fn ask(wire: &mut Wire, request: Request, time: Duration) -> Result<usize> {
    wire.push(&request);
    let Ok(Some(answer)) = timeout(time, wire.receive::<Answer>()).await else {
        let text = format!("node {} does not answer", wire.peer());
        return Err(Error::new(ErrorKind::Unavailable, text));
    };
    answer.map_err(|reason| Error::new(ErrorKind::Refused, reason))
}
