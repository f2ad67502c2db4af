//! Executes the interest table's actions: sends frames, resolves subscriptions, reports losses.
//!
//! A *prune* tells a publisher to stop sending a channel, and a *graft* tells it to resume.
//! Invariant: a graft or its acknowledgement is either queued on its stream, or the stream is
//! broken.

use std::sync::Arc;

use quorate_base::ids::NodeId;
use tokio::sync::{Notify, oneshot};

use super::{Action, Event, Name, Ticket};
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::light::intake::Path;
use crate::pubsub::light::wire::Loss;
use crate::pubsub::peers::arrivals::{Gap, SequenceError, StreamId};
use crate::pubsub::peers::outbox::Outbox;
use crate::pubsub::peers::wire::{self, Control, Hello};
use crate::pubsub::subscribers::table::SubscriberId;
use crate::pubsub::{Cause, Kind};

/// The reverse direction of an incoming peer stream, from this node back to the publisher.
#[derive(Debug)]
pub(crate) struct ReturnPath {
    pub(crate) outbox: Arc<Outbox>,
    /// Notified when a graft has been queued.
    pub(crate) graft_queued: Notify,
}

impl ReturnPath {
    pub(crate) fn new(capacity: u64) -> Self {
        Self { outbox: Arc::new(Outbox::new(capacity)), graft_queued: Notify::new() }
    }
}

/// A protocol error that breaks a peer stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("a frame that a listener does not send here")]
    UnexpectedFrame,
    #[error("{found} names in one frame exceed the limit of {}", wire::NAMES_MAX)]
    TooManyNames { found: usize },
    #[error("name of {size} bytes in a prune or graft exceeds name_max of {limit} bytes")]
    NameTooLong { size: u64, limit: u64 },
    #[error("a pattern in a prune or graft")]
    Pattern,
    #[error("acknowledgement of graft {0}, which is not under way")]
    UnknownGraft(u64),
    #[error("no room for an acknowledgement")]
    NoSpace,
}

pub(crate) fn check_names(names: &[Name], limit: u64) -> Result<(), ProtocolError> {
    if names.len() > wire::NAMES_MAX {
        return Err(ProtocolError::TooManyNames { found: names.len() });
    }
    for (kind, channel) in names {
        let size = channel.len() as u64;
        match kind {
            Kind::Pattern => return Err(ProtocolError::Pattern),
            Kind::Channel | Kind::Sharded if size > limit => {
                return Err(ProtocolError::NameTooLong { size, limit });
            }
            Kind::Channel | Kind::Sharded => {}
        }
    }
    Ok(())
}

impl State {
    /// Executes `actions`, except for the ticket and the prunes, which are returned to the caller.
    pub(crate) fn execute(&mut self, actions: Vec<Action>) -> Result<Outcome, ProtocolError> {
        let mut outcome = Outcome::default();
        for action in actions {
            match action {
                Action::Acknowledge { peer, id } => self.acknowledge(peer, id)?,
                Action::Prune { name, .. } => outcome.prunes.push(name),
                Action::Graft { publisher, id, names } => self.graft(publisher, id, names),
                Action::Wait(ticket) => outcome.ticket = Some(ticket),
                Action::Resolved(ticket) => {
                    if let Some(done) = self.graft_waiters.remove(&ticket) {
                        // The waiter may have been cancelled.
                        let _cancelled = done.send(());
                    }
                }
                Action::ReportLoss { subscriber, publisher } => {
                    let (loss, cause) = self.stream_loss(publisher);
                    self.downlinks.report_to(subscriber, loss, None);
                    if let Some(listener) = self.table.listener(subscriber) {
                        listener.queue.report_loss(cause, None);
                    }
                }
                Action::Refuse { id, .. } => return Err(ProtocolError::UnknownGraft(id)),
            }
        }
        Ok(outcome)
    }

    fn acknowledge(&self, peer: NodeId, id: u64) -> Result<(), ProtocolError> {
        let peer_stream = self.peer_streams.get(&peer).ok_or(ProtocolError::NoSpace)?;
        let control = Control::Grafted { attempt: peer_stream.attempt, id };
        if peer_stream.outbox.push_urgent(&control) { Ok(()) } else { Err(ProtocolError::NoSpace) }
    }

    fn graft(&self, publisher: NodeId, id: u64, names: Vec<Name>) {
        let Some(path) = self.return_paths.get(&publisher) else { return };
        if path.outbox.push_control(&Control::Graft { id, names }) {
            path.graft_queued.notify_one();
        } else {
            // A graft must not be lost silently. Breaking the stream also releases its waiters.
            path.outbox.discard();
        }
    }

    /// Applies an event that cannot fail and leaves no work for the caller.
    pub(crate) fn update_interest(&mut self, event: Event<'_>) {
        let actions = self.interest.handle(event);
        let _outcome = self.execute(actions);
    }

    pub(crate) fn report_gap(&self, publisher: NodeId, gap: Option<Gap>) {
        let Some(Gap { count }) = gap else { return };
        self.report_loss(Path::Mesh, &self.stream_loss(publisher).0, count);
    }

    /// Describes a loss on the stream from `peer`, which also carries its light nodes' messages.
    fn stream_loss(&self, peer: NodeId) -> (Loss, Cause) {
        if self.fleet.has_had_light_nodes() {
            (Loss::Links, Cause::Links)
        } else {
            (Loss::Link(peer), Cause::Link { publisher: peer })
        }
    }

    pub(crate) fn open(
        &mut self,
        publisher: NodeId,
        hello: Hello,
        path: &Arc<ReturnPath>,
    ) -> Result<StreamId, SequenceError> {
        let (stream, gap) = self.arrivals.open(publisher, hello)?;
        self.return_paths.insert(publisher, Arc::clone(path));
        self.report_gap(publisher, gap);
        self.update_interest(Event::Opened(publisher));
        Ok(stream)
    }

    /// Unregisters an incoming stream, unless a newer one has superseded it.
    pub(crate) fn close(&mut self, publisher: NodeId, stream: StreamId, is_clean: bool) {
        if self.arrivals.check(publisher, stream).is_err() {
            return;
        }
        self.return_paths.remove(&publisher);
        if is_clean {
            self.absent.remove(publisher);
        }
        self.notify_change();
        self.update_interest(Event::Closed { publisher, is_clean });
        self.arrivals.close(publisher, stream, is_clean);
        match self.peer_streams.get(&publisher) {
            None => self.forget(publisher),
            Some(stream) if stream.is_confirmed => {}
            // A peer that is no longer a replica has stopped, or has become a light node.
            Some(_) if is_clean => self.unlink_cleanly(publisher),
            Some(_) if self.fleet.is_light(publisher) => self.unlink(publisher),
            Some(_) => {}
        }
    }

    /// Forgets an unlinked peer, unless its incoming stream is still open.
    pub(crate) fn forget(&mut self, publisher: NodeId) {
        let gap = self.arrivals.forget(publisher);
        self.report_gap(publisher, gap);
        self.update_interest(Event::Forgotten(publisher));
    }

    /// Reports to every subscriber that messages from unknown publishers may have been missed.
    pub(crate) fn report_unknown_losses(&self) {
        self.downlinks.report(&Loss::Links, None);
        self.report_here(&Loss::Links, None);
    }

    /// Sends the grafts that a new subscription needs. Returns a handle to wait on, if any.
    pub(crate) fn on_subscribed(
        &mut self,
        subscriber: SubscriberId,
        kind: Kind,
        name: &[u8],
    ) -> Option<(Ticket, oneshot::Receiver<()>)> {
        if self.is_stopped {
            return None;
        }
        let actions = self.interest.handle(Event::Subscribed { subscriber, kind, name });
        let ticket = self.execute(actions).ok()?.ticket?;
        let (done_tx, done) = oneshot::channel();
        self.graft_waiters.insert(ticket, done_tx);
        Some((ticket, done))
    }

    /// Counts a message that reached no subscriber and appends any resulting prune to `prunes`. The
    /// caller must send the prunes before releasing the lock.
    pub(crate) fn on_unwanted(
        &mut self,
        publisher: NodeId,
        (kind, channel): (Kind, &[u8]),
        is_awaited: bool,
        prunes: &mut Vec<Name>,
    ) {
        if self.is_wanted(kind, channel) {
            return;
        }
        let actions = self.interest.handle(if is_awaited {
            Event::UnwantedUrgent { publisher, kind, channel }
        } else {
            Event::Unwanted { publisher, kind, channel }
        });
        if actions.iter().any(|action| matches!(action, Action::Graft { .. })) {
            // Flush pending prunes first. A prune sent after its own graft would stay in force at
            // the publisher while this node has no record of it.
            self.prune(publisher, std::mem::take(prunes));
        }
        // These events produce no action that can fail.
        let outcome = self.execute(actions).unwrap_or_default();
        prunes.extend(outcome.prunes);
    }

    /// Sends prunes. Call it under the lock that produced them, so that no graft overtakes them.
    pub(crate) fn prune(&self, publisher: NodeId, names: Vec<Name>) {
        if !names.is_empty()
            && let Some(path) = self.return_paths.get(&publisher)
        {
            // A dropped prune is harmless: the publisher just keeps sending.
            let _full = path.outbox.push_control(&Control::Prune { names });
        }
    }

    fn is_wanted(&self, kind: Kind, channel: &[u8]) -> bool {
        let mut is_wanted = false;
        self.table.matching(kind, channel, |_| is_wanted = true);
        is_wanted || self.downlinks.matching(kind, channel).next().is_some()
    }
}

/// The work that [`State::execute`] leaves to its caller.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) ticket: Option<Ticket>,
    pub(crate) prunes: Vec<Name>,
}

/// Waits for the grafts of a new subscription. Dropping it cancels the wait.
#[derive(Debug)]
pub(crate) struct GraftWait {
    hub: Arc<Hub>,
    ticket: Ticket,
    done: oneshot::Receiver<()>,
}

impl GraftWait {
    pub(crate) fn new(hub: &Arc<Hub>, (ticket, done): (Ticket, oneshot::Receiver<()>)) -> Self {
        Self { hub: Arc::clone(hub), ticket, done }
    }

    pub(crate) async fn wait(&mut self) {
        // The sender is dropped when the node stops, which also ends the wait.
        let _stopped = (&mut self.done).await;
    }
}

impl Drop for GraftWait {
    fn drop(&mut self) {
        let mut state = self.hub.state();
        if state.graft_waiters.remove(&self.ticket).is_some() {
            state.update_interest(Event::Cancelled(self.ticket));
        }
    }
}
