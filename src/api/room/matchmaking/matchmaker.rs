//! The task that assigns waiting players to game rooms. The cluster runs one for each matchmaking
//! filter, so that concurrent searches fill rooms instead of each creating one.
//!
//! The first process that needs it takes its *claim* (a cluster-wide lock), and runs it until it is
//! idle. It stores nothing: if it ends, its players ask the next one.

use std::time::Duration;

use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_net::tunnel::Listener;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::protocol::{Assignment, Conversation, MatchRequest, Report};
use super::queue::{Queue, Ticket};
use crate::api::Result;
use crate::api::room::kind::Kind;
use crate::node::{self, Claim, Node};

const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the open rooms are read while players wait and nothing happens.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A place is given out again if its player reports nothing for this long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const EVENTS_MAX: usize = 4096;

enum Event {
    MatchRequest(Ticket, OrdSet<String>, oneshot::Sender<Assignment>),
    Report(Ticket, Report),
}

struct Matchmaker {
    node: Node,
    /// The name of the hash of open rooms.
    key: String,
    queue: Queue,
    replies: OrdMap<Ticket, oneshot::Sender<Assignment>>,
    /// The first part of the last id. It grows, so that ids sort by age.
    serial: u64,
    rng: StdRng,
}

/// Connects to the matchmaker of `filter`, and starts it if there is none. Returns `None` while it
/// is starting, ending or unreachable.
pub(super) async fn connect(kind: &Kind, filter: &str) -> Result<Option<Conversation>> {
    let node = &kind.node;
    let name = format!("quorate:matchmaker:{}:{filter}", kind.name).into_bytes();
    let owner = node.owner(&name).await?.map(|owner| owner.node);
    if owner.is_none() {
        // A service has one listener, so only one call of this process tries the claim.
        let Ok(listener) = node.listen(&name) else { return Ok(None) };
        let Some(claim) = node.take_claim(&name, Claim::KEEP, false).await? else {
            return Ok(None);
        };
        let matchmaker = Matchmaker {
            node: node.clone(),
            key: super::key(kind, filter),
            queue: Queue::new(kind.rules.max_clients),
            replies: OrdMap::new(),
            serial: claim.epoch(),
            rng: StdRng::from_seed(node::random()?),
        };
        node.spawn_until_end("matchmaker", matchmaker.run(claim, listener));
    }
    Ok(node.connect(owner.unwrap_or(node.id()), &name).await.ok().map(Conversation::new))
}

impl Matchmaker {
    async fn run(mut self, claim: Claim, mut listener: Listener) {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let node = self.node.clone();
        let accept = async {
            for number in 0..u64::MAX {
                let Some(stream) = listener.accept().await else { return };
                let player = attend(Conversation::new(stream), number, sender.clone());
                node.spawn_until_end("waiting player", player);
            }
        };
        let outcome = tokio::select! {
            biased;
            () = claim.lost() => return,
            () = accept => return,
            outcome = self.serve(events) => outcome,
        };
        if let Err(error) = outcome {
            for reply in self.replies.into_values() {
                let _nobody_waits = reply.send(Assignment::Fail(error.to_string()));
            }
        }
    }

    async fn serve(&mut self, mut events: mpsc::Receiver<Event>) -> Result<()> {
        loop {
            let mut batch = Vec::new();
            let wait = if self.queue.has_waiting() { POLL_INTERVAL } else { IDLE_TIMEOUT };
            let is_quiet = timeout(wait, events.recv_many(&mut batch, EVENTS_MAX)).await.is_err();
            if is_quiet && self.queue.is_idle() {
                return Ok(());
            }
            for event in batch {
                match event {
                    Event::MatchRequest(ticket, tried, reply) => {
                        self.queue.add(ticket, tried);
                        self.replies.insert(ticket, reply);
                    }
                    Event::Report(ticket, report) => {
                        self.queue.report(ticket, report);
                        self.replies.remove(&ticket);
                    }
                }
            }
            if self.queue.has_waiting() {
                self.give_out_places().await?;
            }
        }
    }

    async fn give_out_places(&mut self) -> Result<()> {
        let open: Vec<(String, String)> = self.node.db().hgetall(&self.key).await?;
        // The stored rows of release 0.6.0 have no number.
        let open = open.into_iter().map(|(id, taken)| (id, taken.parse().unwrap_or(0))).collect();
        let mut new_id = || {
            self.serial += 1;
            format!("{:x}{:08x}", self.serial, self.rng.random::<u32>())
        };
        for (ticket, assignment) in self.queue.plan(Instant::now(), &open, &mut new_id) {
            if let Some(reply) = self.replies.remove(&ticket) {
                // A player who has gone reports that next.
                let _nobody_waits = reply.send(assignment);
            }
        }
        Ok(())
    }
}

/// Passes on what one player says. Each request is followed by a report that ends it.
async fn attend(mut player: Conversation, number: u64, events: mpsc::Sender<Event>) {
    let Ok(Some(MatchRequest { waited, tried })) = timeout(REPORT_TIMEOUT, player.receive()).await
    else {
        return;
    };
    let now = Instant::now();
    let ticket = (now.checked_sub(waited).unwrap_or(now), number);
    let attempt = async {
        let (reply, assignment) = oneshot::channel();
        events.send(Event::MatchRequest(ticket, tried, reply)).await.ok()?;
        let assignment = tokio::select! {
            biased;
            _end = player.receive::<Report>() => return None,
            assignment = assignment => assignment.ok()?,
        };
        player.send(assignment).await;
        loop {
            let report: Report = timeout(REPORT_TIMEOUT, player.receive()).await.ok()??;
            if report != Report::Created {
                return Some(report);
            }
            events.send(Event::Report(ticket, report)).await.ok()?;
        }
    };
    let report = attempt.await.unwrap_or(Report::Gone);
    let _has_ended = events.send(Event::Report(ticket, report)).await.is_err();
}
