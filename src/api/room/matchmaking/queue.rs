//! Decides which waiting player goes to which room. It has no I/O and no clock.
//!
//! Free places are given out at once, the oldest room first. But a join may be refused, and leave a
//! gap. Invariant: an empty room is begun only if enough players stay behind to replace all who
//! are joining, or a player has waited for [`HOLD_BACK_MAX`].

use std::time::Duration;

use quorate_base::ordered::{OrdMap, OrdSet};
use tokio::time::Instant;

use super::protocol::{Assignment, Report};

/// How long a player is held back for a gap that the join of another may leave.
const HOLD_BACK_MAX: Duration = Duration::from_secs(2);
/// How long players wait for a room that is being created for them. A second room would split them.
const CREATION_WAIT_MAX: Duration = Duration::from_secs(8);
/// How many rooms are created at a time.
const CREATIONS_MAX: usize = 128;

/// Names a player in the queue: the time of the call, and a serial number.
pub(super) type Ticket = (Instant, u64);
/// The rooms that take players, with their taken places.
pub(super) type OpenRooms = OrdMap<String, usize>;
/// What each of some waiting players is to do.
pub(super) type Plan = Vec<(Ticket, Assignment)>;

/// A room to which players have been sent.
struct Filling {
    taken: usize,
    joining: usize,
    ordered_at: Instant,
    /// The player who is creating it.
    creator: Option<Ticket>,
    refusal: Option<Report>,
}

impl Filling {
    const fn new(taken: usize, now: Instant) -> Self {
        Self { taken, joining: 0, ordered_at: now, creator: None, refusal: None }
    }

    /// Returns `false` once the room or its creator seems to hang, and must not hold up the others.
    fn is_busy(&self, now: Instant) -> bool {
        now < self.ordered_at
            + if self.creator.is_some() { CREATION_WAIT_MAX } else { HOLD_BACK_MAX }
    }
}

/// What is known of a game that locks its rooms before they are full.
#[derive(Clone, Copy)]
struct Locking {
    /// How many players a room is expected to take.
    size: usize,
    /// How many rooms have borne that out. Only so many are filled at a time.
    rooms: usize,
}

#[derive(Default)]
pub(super) struct Queue {
    max_clients: usize,
    /// Each player has the rooms that it has tried.
    waiting: OrdMap<Ticket, OrdSet<String>>,
    joining: OrdMap<Ticket, String>,
    rooms: OrdMap<String, Filling>,
    locking: Option<Locking>,
}

impl Queue {
    pub(super) fn new(max_clients: usize) -> Self {
        Self { max_clients, ..Self::default() }
    }

    pub(super) const fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.joining.is_empty()
    }

    pub(super) fn add(&mut self, ticket: Ticket, tried: OrdSet<String>) {
        self.waiting.insert(ticket, tried);
    }

    pub(super) fn report(&mut self, ticket: Ticket, report: Report) {
        self.waiting.remove(&ticket);
        let Some(room) = self.joining.get(&ticket).and_then(|id| self.rooms.get_mut(id)) else {
            return;
        };
        room.creator.take_if(|creator| *creator == ticket);
        match report {
            Report::Created => return,
            Report::Joined => room.taken += 1,
            Report::Full | Report::Locked => room.refusal = Some(report),
            Report::Gone => {}
        }
        room.joining -= 1;
        self.joining.remove(&ticket);
    }

    /// Gives out places. `open` must have been read after the last report.
    pub(super) fn plan(
        &mut self,
        now: Instant,
        open: &OpenRooms,
        new_id: &mut dyn FnMut() -> String,
    ) -> Plan {
        self.settle(open);
        let mut plan = Plan::default();
        // Rooms with players come first, so that nobody waits alone beside an older, empty room.
        for wants_empty in [false, true] {
            for (id, taken) in open {
                let is_empty = *taken == 0 && !self.rooms.contains_key(id);
                if is_empty != wants_empty {
                    continue;
                }
                if !self.has_waiting() || is_empty && self.next_founder(now).is_none() {
                    break;
                }
                self.fill(id, *taken, now, &mut plan);
            }
        }
        while self.creations() < CREATIONS_MAX
            && let Some(ticket) = self.next_founder(now)
        {
            let id = new_id();
            let room = Filling { creator: Some(ticket), ..Filling::new(0, now) };
            self.rooms.insert(id.clone(), room);
            self.send(ticket, &id, 0, now);
            plan.push((ticket, Assignment::Create(id)));
        }
        plan
    }

    fn size(&self) -> usize {
        self.locking.map_or(self.max_clients, |it| it.size.min(self.max_clients)).max(1)
    }

    fn creations(&self) -> usize {
        self.rooms.values().filter(|room| room.creator.is_some()).count()
    }

    /// Forgets the rooms that nobody is joining, and learns from them how many players a room takes.
    fn settle(&mut self, open: &OpenRooms) {
        self.rooms.retain(|id, room| {
            let listed = open.get(id);
            if let Some(taken) = listed {
                // A lower number means that players have left. A higher one includes some who are joining.
                room.taken = room.taken.min(*taken);
            }
            if room.joining > 0 {
                return true;
            }
            self.locking = match self.locking {
                None if room.refusal == Some(Report::Locked) => {
                    Some(Locking { size: room.taken, rooms: 1 })
                }
                Some(Locking { size, rooms }) if listed.is_none() => {
                    Some(Locking { size: size.max(room.taken), rooms: rooms + 1 })
                }
                Some(Locking { size, .. }) if room.taken >= size => {
                    Some(Locking { size: room.taken * 2, rooms: 1 })
                }
                unchanged => unchanged,
            };
            false
        });
    }

    fn fill(&mut self, id: &str, taken: usize, now: Instant, plan: &mut Plan) {
        let free = match self.rooms.get(id) {
            Some(room) if room.creator.is_some() || room.refusal.is_some() => 0,
            Some(room) => self.size().saturating_sub(room.taken + room.joining),
            // The room says that it is open, and its host may run a release with larger rooms.
            None => self.size().saturating_sub(taken).max(1),
        };
        let players = self.waiting.iter().filter(|(_, tried)| !tried.contains(id));
        let tickets: Vec<_> = players.map(|(ticket, _)| *ticket).take(free).collect();
        for ticket in tickets {
            self.send(ticket, id, taken, now);
            plan.push((ticket, Assignment::Join(id.to_owned())));
        }
    }

    fn send(&mut self, ticket: Ticket, id: &str, taken: usize, now: Instant) {
        let room = self.rooms.entry(id.to_owned()).or_insert(Filling::new(taken, now));
        room.joining += 1;
        room.ordered_at = now;
        self.waiting.remove(&ticket);
        self.joining.insert(ticket, id.to_owned());
    }

    /// Returns the player who may begin an empty room.
    fn next_founder(&self, now: Instant) -> Option<Ticket> {
        let busy = || self.rooms.values().filter(|room| room.is_busy(now));
        let provided_for = busy().filter(|room| room.creator.is_some()).count() * (self.size() - 1);
        let ticket = *self.waiting.keys().nth(provided_for)?;
        let players = self.waiting.len() - provided_for;
        if self.locking.is_some_and(|it| busy().count() >= it.rooms) {
            return None;
        }
        let uncertain = provided_for + busy().map(|room| room.joining).sum::<usize>();
        let has_reserve = uncertain == 0 || players >= uncertain + 2 * self.size();
        (has_reserve || now >= ticket.0 + HOLD_BACK_MAX).then_some(ticket)
    }
}
