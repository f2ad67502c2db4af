//! Changes the *path* by which this node sends and receives messages: a gateway, or the *mesh* of
//! peer streams between replicas. It uses a *barrier*, a wait until all messages in flight between
//! replicas have arrived, and *stamps*, the ids that reveal duplicates.
//!
//! 1. Put all subscriptions into effect on the next path, and hold what arrives on it. This node's
//!    own messages wait, and no new subscription is confirmed.
//! 2. Drain the current path: its replica runs a barrier with all others, and delivers the log up
//!    to the position at which the next path began.
//! 3. Deliver the held messages whose stamps are new, and send on the next path.
//!
//! A message that the next path lacks was sent before step 2, so the barrier brings it on the
//! current one. The barrier also brings this node's earlier messages to every replica, so its later
//! ones cannot overtake them. If step 2 fails, subscribers are told, and what the gateway has not
//! acknowledged is sent again.
//!
//! A change of gateway, a promotion and a demotion all take these steps. They last a few round
//! trips, during which a count may include this node's subscribers twice. A stamp consists of the
//! publisher and its number for the message, or of the message's place in the log. Receivers also
//! use the stamps to drop the repeats after a failure. A repeated message may well have arrived
//! before, because the gateway delays an acknowledgement by up to 2 s, so that it can share a
//! packet with another frame.
//!
//! A replica that leaves or is demoted waits up to 5 s for its light nodes to move. Requests that
//! are under way finish on the old path. They have those 5 s if the replica leaves, and otherwise
//! 60 s.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::barrier::BARRIER_TIMEOUT;
use super::intake::Path;
use super::uplink::{Link, Stage};
use super::wire::{self, Attachment, Call, Loss, Up};
use crate::pubsub::STOP_TIMEOUT;
use crate::pubsub::hub::{Hub, State};
use crate::transport::Peer;

const DRAIN_TIMEOUT: Duration = BARRIER_TIMEOUT.saturating_mul(2);
/// For how long this node's messages say that it has lost its gateway, so that receivers check for
/// gaps. By then, the replicas have reported that gateway's broken streams themselves.
const RESUMED_TIME: Duration = Duration::from_secs(10);

/// Keeps this node on the path that the roster requires, until pub/sub has stopped.
pub(crate) async fn run(hub: Arc<Hub>) {
    let flushed = async {
        hub.stopped().await;
        let _timed_out = timeout(STOP_TIMEOUT, hub.wait_for(State::is_uplink_closed)).await;
    };
    tokio::select! {
        biased;
        () = flushed => {}
        () = hub.follow_target() => {}
        () = hub.retire_peer_streams() => {}
    }
    hub.state().uplink.links.values().for_each(|link| link.outbox.discard());
}

impl Hub {
    async fn follow_target(self: &Arc<Self>) {
        let mut backoff = self.config.redial_min;
        loop {
            self.wait_for(|state| !state.is_on_target()).await;
            let target = self.state().uplink.target;
            let opened = match target {
                Some(gateway) => self.open_gateway(gateway).await,
                None => self.open_mesh().await,
            };
            if let Some((path, position)) = opened {
                let is_complete = self.drain_current(position).await;
                self.resume(|state| state.switch(path, is_complete));
                backoff = self.config.redial_min;
                // A stream that keeps breaking must not cause a busy loop.
                sleep(backoff).await;
            } else {
                self.resume(|state| state.intake.cancel());
                let has_changed = self.wait_for(|state| state.uplink.target != target);
                let _timed_out = timeout(backoff, has_changed).await;
                backoff = backoff.saturating_mul(2).min(self.config.redial_max);
            }
        }
    }

    /// Subscribes at `gateway`. Returns the new path, and the log position after which it begins.
    async fn open_gateway(self: &Arc<Self>, gateway: Peer) -> Option<(Path, u64)> {
        let number = self.dial_gateway(gateway);
        let stage = |state: &State| state.uplink.links.get(&number).map(|link| link.stage);
        let is_decided = |state: &State| {
            state.uplink.target != Some(gateway)
                || stage(state).is_none_or(|stage| stage > Stage::AwaitingListed)
        };
        let limit = self.config.attach_timeout.saturating_add(self.config.graft_timeout);
        let _timed_out = timeout(limit, self.wait_for(is_decided)).await;
        let mut state = self.state();
        if let Some(Stage::Listed(position)) = stage(&state) {
            return Some((Path::Gateway(number), position));
        }
        state.close_link(number);
        None
    }

    async fn open_mesh(self: &Arc<Self>) -> Option<(Path, u64)> {
        // The result can be ignored. If a peer misses the barrier, the sequence numbers on its
        // stream reveal any loss later.
        self.barrier().await;
        let mut state = self.state();
        // The promotion may have been undone meanwhile.
        let path = state.uplink.target.is_none().then_some(Path::Mesh)?;
        state.intake.next = Some(path);
        drop(state);
        Some((path, self.log_position()))
    }

    /// Ends the current path. Returns `true` if it has brought all that the next one lacks.
    async fn drain_current(self: &Arc<Self>, position: u64) -> bool {
        let (current, is_serving) = {
            let state = self.state();
            (state.intake.current, state.downlinks.is_serving)
        };
        let Path::Gateway(number) = current else {
            // A node that was never ready owes its subscribers no messages from the log.
            return if is_serving { self.drain(position).await } else { self.barrier().await };
        };
        if let Some(link) = self.state().current_link() {
            // If the outbox is full, the wait below times out.
            let _full = link.outbox.push_urgent_frame(wire::encode(&Up::Drain { position }));
        }
        let has_ended =
            |state: &State| state.current_link().is_none_or(|it| it.stage > Stage::Active);
        if timeout(DRAIN_TIMEOUT, self.wait_for(has_ended)).await.is_err() {
            self.state().close_link(number);
        }
        self.state().last_link().is_some_and(|it| it.stage == Stage::Drained { is_complete: true })
    }

    /// Calls `end`, which completes or cancels the switch. Then sends the calls that were queued
    /// meanwhile.
    fn resume(self: &Arc<Self>, end: impl FnOnce(&mut State)) {
        let mut state = self.state();
        end(&mut state);
        state.uplink.wake();
        state.notify_change();
        if !state.intake.is_direct() {
            return;
        }
        let node = state.node;
        let generation = state.generation;
        let wanted = state.uplink.sync_wanted;
        state.on_synced(wanted);
        state.uplink.bytes = 0;
        let mut waits = Vec::new();
        for (id, call) in std::mem::take(&mut state.uplink.queue) {
            match call {
                Call::Publish(mut run) => {
                    run.resumed_at = state.uplink.resumed_at();
                    let counts = self.relay_run(&mut state, node, generation, &run);
                    waits.extend(counts.map(|counts| (id, counts)));
                }
                Call::Lost(count) => state.broadcast_loss(node, count),
                // Dropping the reply sender makes the caller retry over the mesh.
                Call::Query { .. } | Call::Request { .. } => drop(state.uplink.callers.remove(&id)),
            }
        }
        drop(state);
        for (id, counts) in waits {
            let hub = Arc::clone(self);
            self.task("receiver counts").spawn(async move {
                let outcome = counts.outcome().await;
                hub.state().uplink.finish(id, outcome);
            });
        }
    }
}

impl State {
    pub(super) fn is_on_target(&self) -> bool {
        match self.uplink.target {
            Some(gateway) => self.current_link().is_some_and(|link| link.gateway == gateway),
            None => self.intake.is_direct(),
        }
    }

    /// Returns the current stream to a gateway, even if it has ended.
    fn last_link(&self) -> Option<&Link> {
        self.current_link().or(self.uplink.broken.as_ref())
    }

    fn switch(&mut self, path: Path, is_complete: bool) {
        let gateway = self.last_link().map(Link::node);
        let is_resumed = matches!(path, Path::Gateway(number)
            if self.uplink.links.get(&number).is_some_and(|link| link.is_resumed));
        while let Some((id, call)) = self.uplink.unacked.pop_back() {
            self.uplink.callers.entry(id).and_modify(|caller| caller.link = None);
            self.uplink.queue.push_front((id, call));
        }
        self.uplink.fail_lost_calls(gateway.unwrap_or_default());
        self.uplink.stats.reconnects += u64::from(!is_complete);
        if !is_complete && !is_resumed {
            // The old path carried the messages of all publishers.
            self.report_here(&Loss::Links, None);
            let first = self.uplink.queue.iter().find_map(|(_, call)| {
                if let Call::Publish(run) = call { Some(run.number) } else { None }
            });
            let first = first.unwrap_or(self.traffic.published + 1);
            self.uplink.resumed = Some((first, Instant::now() + RESUMED_TIME));
        }
        if !self.fleet.is_in_mesh() && std::mem::take(&mut self.has_forwarded) {
            // These messages were published before this node had any path.
            self.queue_loss(None);
        }
        (self.uplink.broken, self.uplink.is_silent) = (None, false);
        self.reset_tracker();
        self.switch_intake(path);
        if path == Path::Mesh {
            let attachment = Attachment { generation: self.generation, number: self.next_number() };
            self.announce_served(self.node, attachment);
        }
    }
}
