//! A member's files in the meeting folder, from when it is listed until its process has left. Also
//! decides which member leaves last.
//!
//! Invariants: a member relies on others only while it holds the entry lock and sees one that
//! stays, so one of several leaving members stays to the end; it is listed until they have taken
//! over, or until none is left that could; the last member holds the entry lock until the state is
//! saved, so no other cluster starts meanwhile.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::Error;
use super::copies::Copies;
use super::journal::Journal;
use super::place::MeetingPlace;
use crate::host::{Place, Share, Turn};
use crate::ids::NodeId;
use crate::keyspace::Keyspace;
use crate::node::{Node, Succession};
use crate::transport::Secret;

/// How often the last one looks whether others still join.
const LOOK: Duration = Duration::from_millis(10);
/// How long it waits for them. One that takes longer finds the saved state. PM2 kills a process 1.6 s after its signal, and a game
/// may need half a second of that for its rooms.
const JOINERS_MAX: Duration = Duration::from_millis(300);
/// How long it waits for those that began to leave before it.
const LEAVERS_MAX: Duration = Duration::from_millis(2_500);
/// How long a leaving member without a successor waits for the entry lock.
const ENTRY_LOCK_WAIT_MAX: Duration = Duration::from_millis(300);
/// How often a member looks whether its files are there.
const LOOK_AT_FILES: Duration = Duration::from_secs(2);
/// After how long it writes them again all the same: sweepers of temporary files take what is days old, all of it at once.
const RENEW: Duration = Duration::from_secs(3600);

/// One member's place. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Seat(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    place: MeetingPlace,
    locks: Place,
    node: NodeId,
    address: SocketAddr,
    /// The secret of the place, if it is the cluster's.
    secret: Option<Secret>,
    /// None if no state is kept.
    journal: Option<Arc<Journal>>,
    part: Mutex<Part>,
}

/// What a member is to the others.
#[derive(Debug)]
enum Part {
    /// It is shown to them.
    Member,
    /// It leaves, and counts on others to stay.
    Leaving,
    /// It has left.
    Gone,
    /// It leaves and no member stays. No process forms a cluster or becomes a member meanwhile.
    Last {
        #[expect(dead_code, reason = "it is held, not used")]
        entry_lock: Turn,
        /// None when another process was joining for too long.
        turn: Option<Turn>,
    },
}

impl Seat {
    /// Shows a node that is in the cluster to those who come later, for as long as it serves.
    pub(super) fn take(
        copies: &Copies,
        node: &Node,
        secret: Option<Secret>,
        journal: Option<Arc<Journal>>,
    ) -> Result<(), Error> {
        let (place, locks) = (copies.place.clone(), copies.locks.clone());
        let (id, address) = (node.id(), node.address());
        place.show(id, address, secret.as_ref())?;
        let part = Mutex::new(Part::Member);
        let inner = Inner { place, locks, node: id, address, secret, journal, part };
        let seat = Self(Arc::new(inner));
        node.succeed_by(seat.clone());
        tokio::spawn(seat.keep_up(node.clone()));
        Ok(())
    }

    /// Sees to it that the files stay there, until the node ends.
    async fn keep_up(self, node: Node) {
        let mut looks = interval(LOOK_AT_FILES);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut shown = Instant::now();
        loop {
            tokio::select! {
                _ = looks.tick() => {}
                () = node.ends() => break,
            }
            let part = self.0.part.lock().await;
            if !matches!(*part, Part::Member) {
                continue;
            }
            if self.is_due(shown) {
                match self.repair(&node).await {
                    Ok(()) => shown = Instant::now(),
                    Err(error) => tracing::warn!(%error, "others may not find this process"),
                }
            }
        }
        let mut part = self.0.part.lock().await;
        if matches!(*part, Part::Member) {
            // It has stopped by itself, and what it has may be wrong.
            *part = Part::Gone;
            self.withdraw();
        }
    }

    /// Writes this member's files again.
    async fn repair(&self, node: &Node) -> Result<(), Error> {
        let Inner { place, address, secret, journal, .. } = &*self.0;
        place.repair()?;
        place.show(node.id(), *address, secret.as_ref())?;
        if is_in_fleet(node) {
            place.show_address(node.id(), *address)?;
        }
        if let Some(journal) = journal {
            journal.refresh(node).await;
        }
        Ok(())
    }

    fn is_due(&self, shown: Instant) -> bool {
        let is_there = self.0.place.is_shown(self.0.node, self.0.secret.is_some());
        shown.elapsed() > RENEW || matches!(is_there, Ok(false))
    }

    fn withdraw(&self) {
        if let Err(error) = self.0.place.withdraw(self.0.node) {
            tracing::warn!(%error, "this node is leaving, but other processes can still find it");
        }
    }

    /// Finds out whether others stay. If not, waits for those who are joining, one of whom may be the next to stay.
    async fn look_who_stays(&self) -> Result<Part, Error> {
        let Inner { place, node, address, .. } = &*self.0;
        place.repair()?;
        let began = Instant::now();
        loop {
            if let Some(entry_lock) = place.entry_lock()? {
                if self.does_another_stay()? {
                    place.show_leaving(*node, *address)?;
                    return Ok(Part::Leaving);
                }
                let turn = place.turn(Share::Alone)?;
                if turn.is_some() || began.elapsed() > JOINERS_MAX {
                    self.withdraw();
                    return Ok(Part::Last { entry_lock, turn });
                }
            } else if began.elapsed() > JOINERS_MAX + LEAVERS_MAX {
                // Another one is the last for too long; it has what this one has.
                place.show_leaving(*node, *address)?;
                return Ok(Part::Leaving);
            }
            sleep(LOOK).await;
        }
    }

    /// Tells whether a member lives that does not leave. The caller holds the entry lock.
    fn does_another_stay(&self) -> Result<bool, Error> {
        let Inner { place, locks, node, .. } = &*self.0;
        let members = place.members(locks)?;
        Ok(members.iter().any(|(id, member)| id != node && !member.leaves))
    }

    /// Looks once more who stays, for a node that counted on others and from which none has taken over: they may have died.
    async fn look_again(&self) -> Result<Part, Error> {
        let began = Instant::now();
        loop {
            if let Some(entry_lock) = self.0.place.entry_lock()? {
                if self.does_another_stay()? {
                    break;
                }
                tracing::info!(node = %self.0.node, "the processes that were expected to stay are gone; this node is the last one");
                self.withdraw();
                return Ok(Part::Last { entry_lock, turn: self.0.place.turn(Share::Alone)? });
            }
            if began.elapsed() > ENTRY_LOCK_WAIT_MAX {
                // Who has it is the last one, or begins a cluster.
                break;
            }
            sleep(LOOK).await;
        }
        self.withdraw();
        Ok(Part::Gone)
    }

    /// Leaves a copy of the state on this machine.
    async fn save(&self, node: &Node) -> std::io::Result<()> {
        let (Some(journal), place) = (&self.0.journal, &self.0.place) else { return Ok(()) };
        if is_in_fleet(node) {
            // Unlike a saved state, a journal names its history and who may have more.
            journal.close(node).await?;
            tracing::info!("saved the state for the next process");
        } else if node.consensus().newer_copy().await.is_some() {
            tracing::warn!(
                "the journal of another process has more than this one; the next process begins with it"
            );
        } else {
            let pieces = node.consensus().state_at_stop().await.map_err(std::io::Error::other)?;
            let size = place.save(node.consensus().with_state(Keyspace::level), pieces).await?;
            place.remove_journals(|_| true).await;
            tracing::info!(%size, "saved the state for the next process");
        }
        Ok(())
    }
}

fn is_in_fleet(node: &Node) -> bool {
    node.config().cluster.bootstrap_expect != 1
}

/// Tells whether a node of a fleet has members on other machines.
fn has_other_machines(node: &Node) -> bool {
    is_in_fleet(node) && node.consensus().has_other_machines()
}

#[async_trait]
impl Succession for Seat {
    async fn settle(&self, node: &Node) -> bool {
        let mut part = self.0.part.lock().await;
        if !matches!(*part, Part::Member) {
            return matches!(*part, Part::Last { turn: Some(_), .. }) && !has_other_machines(node);
        }
        *part = self.look_who_stays().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "leaving without checking which processes stay");
            Part::Leaving
        });
        let is_last =
            matches!(*part, Part::Last { turn: Some(_), .. }) && !has_other_machines(node);
        if is_last {
            node.outlast(LEAVERS_MAX).await;
        }
        is_last
    }

    async fn part(&self, is_relieved: bool) {
        let mut part = self.0.part.lock().await;
        if !matches!(*part, Part::Leaving) {
            return;
        }
        *part = if is_relieved {
            self.withdraw();
            Part::Gone
        } else {
            self.look_again().await.unwrap_or_else(|error| {
                tracing::warn!(%error, "leaving without checking again which processes stay");
                Part::Gone
            })
        };
    }

    async fn conclude(&self, node: &Node) {
        let mut part = self.0.part.lock().await;
        let is_relieved = node.consensus().is_relieved();
        if !matches!(*part, Part::Last { .. }) {
            return node.set_unsaved(node.unsaved().filter(|_| !is_relieved));
        }
        let folder = self.0.place.path().display();
        let failure = self.save(node).await.err();
        let failure = failure.map(|error| format!("the state is not saved in {folder}: {error}"));
        failure.iter().for_each(|text| tracing::error!("{text}"));
        node.set_unsaved(failure.filter(|_| !(is_relieved && has_other_machines(node))));
        *part = Part::Gone;
    }
}
