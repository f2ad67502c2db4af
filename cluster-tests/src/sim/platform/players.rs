//! Players, who arrive wherever the platform routes them, and must get in.
//!
//! A player is in once a write for the seat is acknowledged. No write is sent twice.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_data::command::Reply;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::containers::Container;
use super::ledger::{Write, tenure};
use super::plan::Routing;
use super::provider::Provider;
use super::world::World;
use crate::harness::failure::{Outcome, ensure};
use crate::sim::clients::level3::request;
use crate::sim::host::Host;

/// How long players may wait once the faults have ended.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// How long they may wait while nothing happens to production but an outage of the bucket.
const DELAY_MAX: Duration = Duration::from_secs(6);
/// How long after any other event that applies again.
const CALM_AFTER: Duration = Duration::from_secs(60);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Answer {
    write: Write,
    seen: Option<BTreeSet<u64>>,
    is_join: bool,
}

#[derive(Debug)]
pub(super) struct Players {
    pub(super) next_arrival: Duration,
    /// The first arrival since a player has got in.
    pub(super) waiting_since: Option<Duration>,
    /// When the last player who got in had arrived.
    pub(super) last_join: Duration,
    /// Since when the traffic goes to the same containers, with nothing wrong in them.
    pub(super) sound_since: Duration,
    /// From when [`DELAY_MAX`] applies.
    pub(super) calm_from: Duration,
    writes: u64,
    sender: mpsc::Sender<Answer>,
    answers: mpsc::Receiver<Answer>,
    /// The numbers of the writes that a node has reported as stored.
    stored_sender: mpsc::Sender<u64>,
    stored: mpsc::Receiver<u64>,
}

fn numbers(reply: &Reply) -> Option<BTreeSet<u64>> {
    let Reply::Bulk(bytes) = reply else { return None };
    Some(String::from_utf8_lossy(bytes).split(' ').filter_map(|it| it.parse().ok()).collect())
}

impl Players {
    pub(super) fn new() -> Self {
        let (sender, answers) = mpsc::channel(256);
        let (stored_sender, stored) = mpsc::channel(256);
        Self {
            next_arrival: Duration::ZERO,
            waiting_since: None,
            last_join: Duration::ZERO,
            sound_since: Duration::ZERO,
            calm_from: CALM_AFTER,
            writes: 0,
            sender,
            answers,
            stored_sender,
            stored,
        }
    }

    pub(super) fn disturb(&mut self, until: Duration) {
        self.calm_from = self.calm_from.max(until + CALM_AFTER);
    }

    /// Sends a write through the node of `host`. That of a join is matchmaking's, which does not wait
    /// for the store. Any other is permanent.
    pub(super) fn write(&mut self, host: &Host, is_join: bool, now: Duration) {
        self.writes += 1;
        let number = self.writes;
        let container = host.number;
        let sender = self.sender.clone();
        let stored_sender = self.stored_sender.clone();
        let requests =
            vec![request(["APPEND", "writes", &format!("{number} ")]), request(["GET", "writes"])];
        host.spawn(|node| async move {
            let needed_upload = node.needs_upload();
            let deadline = tokio::time::Instant::now() + node.config().consensus.request_timeout;
            let replies = match is_join {
                true => timeout(REPLY_TIMEOUT, Box::pin(node.commit_by(requests, deadline))).await,
                false => timeout(REPLY_TIMEOUT, Box::pin(node.execute(requests))).await,
            };
            if let Ok([Ok(Reply::Integer(_)), read]) = replies.as_deref() {
                let tenure = tenure(&node.status());
                let write = Write { number, container, tenure, sent_at: now, answered_at: now };
                let seen = read.as_ref().ok().and_then(numbers);
                let _is_over = sender.send(Answer { write, seen, is_join }).await.is_err();
                // Few joins ask for an upload, so that most still depend on the regular ones.
                if needed_upload
                    && (!is_join || number % 16 == 1 && Box::pin(node.durable()).await.is_ok())
                    && node.needs_upload()
                {
                    let _is_over = stored_sender.send(number).await.is_err();
                }
            }
        });
    }
}

impl World {
    /// Sends a player to production, and one to each preview and laptop, if that is due.
    pub(super) fn send_players(&mut self) {
        let now = self.now;
        if now < self.players.next_arrival {
            return;
        }
        self.players.next_arrival = now + self.habits.arrival_interval;
        self.players.waiting_since.get_or_insert(now);
        let routed = self.of_rollout(self.live).filter(|it| match self.platform.routing {
            Routing::Unchecked => true,
            Routing::CheckedOnce => it.healthy_at.is_some(),
            Routing::Checked(time) => it.healthy_at.is_some_and(|at| now <= at + time),
        });
        let routed: Vec<_> = routed.map(|it| it.host.number).collect();
        let chosen = self.rng.pick(&routed);
        for container in self.containers.values() {
            if (chosen == Some(container.host.number) || !container.is_production())
                && container.game.as_ref().is_some_and(|it| it.receive(&container.host, now))
            {
                self.players.write(&container.host, true, now);
                if self.players.writes.is_multiple_of(7) {
                    self.players.write(&container.host, false, now);
                }
            }
        }
    }

    pub(super) fn check_answers(&mut self) -> Outcome {
        let now = self.now;
        while let Ok(Answer { write, seen, is_join }) = self.players.answers.try_recv() {
            let write = Write { answered_at: now, ..write };
            let number = write.container;
            let Some(container) = self.containers.get_mut(&number) else { continue };
            ensure(container.is_production(), || {
                format!("a stranger serves: n{number} is a {:?}", container.purpose)
            })?;
            if is_join && container.game.as_mut().is_some_and(|it| it.seat(now)) {
                self.players.last_join = write.sent_at;
                let waited = now - self.players.waiting_since.take().unwrap_or(now);
                if waited >= self.habits.arrival_interval {
                    self.log(format_args!("players get in at n{number}, after {waited:?}"));
                }
            }
            if self.ledger.is_of_old_side(&write) {
                self.check_old_side(number, &format!("{write:?} follows a later tenure's"))?;
                self.ledger.lost.push(write);
            } else {
                self.ledger.record(write, seen.as_ref())?;
            }
        }
        while let Ok(number) = self.players.stored.try_recv() {
            self.ledger.stored.insert(number);
        }
        self.ledger.check_stored()
    }

    /// Fails unless the one assumption excuses that a container serves after it has lost the lease.
    pub(super) fn check_old_side(&mut self, number: usize, evidence: &str) -> Outcome {
        let is_excused = self.containers.get(&number).is_some_and(|it| it.access.has_unseen_rival);
        ensure(is_excused, || format!("two sides serve: {evidence}"))?;
        self.ledger.old_sides.insert(number);
        Ok(())
    }

    /// Returns `true` if only its node can keep this container from serving.
    fn is_sound(&self, container: &Container) -> bool {
        container.rollout.flaw.is_none()
            && container.rollout.key == self.key
            && container.signal_at.is_none()
            && container.game.as_ref().is_some_and(|it| self.now >= it.booted_at)
    }

    pub(super) fn check_waiting(&mut self) -> Outcome {
        let now = self.now;
        let sound = self.of_rollout(self.live).filter(|it| self.is_sound(it)).count();
        let has_others =
            self.running().any(|it| it.rollout != self.live && !self.is_only_starting(it));
        // A new dyno counts only once the old one has ended.
        if sound < self.platform.size || has_others && self.platform.provider == Provider::Heroku {
            self.players.sound_since = now;
        }
        if sound < self.platform.size || has_others {
            self.players.disturb(now);
        }
        let Some(since) = self.players.waiting_since else { return Ok(()) };
        let from = since.max(self.players.sound_since).max(self.faults_end);
        ensure(now <= from + RECOVERY_TIME, || {
            format!("players do not get in: they wait since {since:?}, needlessly since {from:?}")
        })?;
        ensure(since < self.players.calm_from || now <= since + DELAY_MAX, || {
            format!("an undisturbed game halts: players wait since {since:?}")
        })
    }
}
