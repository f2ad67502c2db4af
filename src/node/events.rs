//! Tells the application about changes that it may have to react to, such as a new leader, an
//! outage, or the loss of this node's membership after a long pause.
//!
//! One task converts consensus notices into events on a bounded channel. A slow receiver blocks
//! nothing, and learns how many events it missed.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::{NodeId, SessionId};
use quorate_base::time::{beat, timeouts};
use quorate_cluster::{Consensus, Notice};
#[doc(inline)]
pub use quorate_data::command::score::Score;
#[doc(inline)]
pub use quorate_data::keyspace::{Left, Taken, TakenWhat};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, mpsc, watch};

use super::handles::Handles;
use super::hosting::Readiness;
use super::overview::Recorder;
use crate::node::lifetime::life::Life;
use crate::node::lifetime::life_watch::LifeWatch;

/// When the channel is full, the oldest events are dropped.
const CHANNEL_CAPACITY: usize = 1024;
/// How often a node that does not follow the log looks for a change of its leader.
const LIGHT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A change in the node or its cluster that an application may need to handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// This process's session expired after `cluster.session_timeout` of silence. Its bound state
    /// was removed on all nodes and may have been replaced. Sent as soon as this node finds out.
    SessionLost {
        /// The expired session.
        session: SessionId,
    },
    /// A new session is open and the bound state is restored, except that of clients that have
    /// since ended. Sent once per loss, after [`Event::SessionLost`].
    SessionRenewed {
        /// The lost session, or the first if several were lost before the restore completed.
        old: SessionId,
        /// The new session.
        new: SessionId,
        /// The number of keys, fields, members and counter shares restored.
        restored: usize,
        /// The items not restored because a client has overwritten them.
        lost: Arc<[Taken]>,
    },
    /// The leader has changed or is currently unknown. Checked every 100 ms, or every 500 ms on a
    /// light node.
    LeaderChanged {
        /// The current leader, if any.
        leader: Option<NodeId>,
    },
    /// No leader with a quorum has been seen for `cluster.session_timeout`. Writes and linearizable
    /// reads wait and then fail, and this process's session may have expired.
    Halted,
    /// A leader with a quorum is available again. Only follows [`Event::Halted`].
    Resumed,
    /// Another process's session ended, and its bound state was removed atomically.
    BoundTaken {
        /// The session that ended.
        session: SessionId,
        /// The node that owned the session.
        node: NodeId,
        /// The number of keys, fields, members and counter shares removed.
        count: usize,
    },
    /// Keyspace notifications were dropped because their queue overflowed or the node installed a
    /// snapshot. This node's subscribers are informed too.
    NotificationsLost {
        /// The number of dropped notifications, if known.
        count: Option<u64>,
    },
    /// Earlier events were dropped because the receiver lagged.
    Missed {
        /// The number of dropped events.
        count: u64,
    },
}

/// A receiver for a node's events. Created by [`Node::events`](super::Node::events).
#[derive(Debug)]
pub struct Events {
    receiver: broadcast::Receiver<Event>,
    life: watch::Receiver<Life>,
}

impl Events {
    /// Waits for the next event. Returns `None` once the node leaves.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no event is lost.
    pub async fn next(&mut self) -> Option<Event> {
        tokio::select! {
            biased;
            event = self.receiver.recv() => match event {
                Ok(event) => Some(event),
                Err(RecvError::Lagged(count)) => Some(Event::Missed { count }),
                Err(RecvError::Closed) => None,
            },
            _ = self.life.wait_for(Life::has_handed_over) => None,
        }
    }
}

/// Passes each event to the node's history, its health check and its subscribers.
pub(super) struct EventBus {
    sender: broadcast::Sender<Event>,
    consensus: Consensus,
    life: LifeWatch,
    recorder: Arc<Recorder>,
    readiness: Arc<Readiness>,
}

impl EventBus {
    pub(super) fn new(
        handles: &Handles,
        recorder: &Arc<Recorder>,
        readiness: &Arc<Readiness>,
    ) -> Self {
        Self {
            sender: broadcast::Sender::new(CHANNEL_CAPACITY),
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
            recorder: Arc::clone(recorder),
            readiness: Arc::clone(readiness),
        }
    }

    pub(super) fn subscribe(&self) -> Events {
        Events { receiver: self.sender.subscribe(), life: self.life.subscribe() }
    }

    pub(super) fn emit(&self, event: Event) {
        self.recorder.record_event(&event);
        self.readiness.note(&event);
        let _no_receivers = self.sender.send(event);
    }

    /// Emits events for consensus notices, leader changes and halts, until the node leaves.
    pub(super) async fn run(self: Arc<Self>, mut notices: mpsc::Receiver<Notice>) {
        let mut following = self.consensus.watch_following();
        let mut tick = Box::pin(beat::next(timeouts::POLL_INTERVAL));
        let mut leader = None;
        let mut is_halted = false;
        while self.life.is_running() {
            tokio::select! {
                biased;
                notice = notices.recv() => match notice {
                    Some(notice) => self.forward_notice(notice),
                    None => return,
                },
                Ok(()) = following.changed() => tick.set(beat::next(timeouts::POLL_INTERVAL)),
                () = &mut tick => {
                    let follows = *following.borrow();
                    tick.set(beat::next(if follows { self.consensus.poll_interval() } else { LIGHT_POLL_INTERVAL }));
                    let current = self.consensus.leader();
                    if current != leader {
                        leader = current;
                        self.emit(Event::LeaderChanged { leader });
                    }
                    let is_silent = self.life.is_serving() && !self.consensus.is_in_contact();
                    if is_silent != is_halted {
                        is_halted = is_silent;
                        self.emit(if is_halted { Event::Halted } else { Event::Resumed });
                    }
                }
            }
        }
    }

    /// Emits the events for other nodes' bound state that a replica gets from its log.
    pub(super) async fn report_ended_sessions(&self, own_id: NodeId) {
        let mut ended = self.consensus.ended_sessions();
        loop {
            let next = tokio::select! {
                biased;
                () = self.life.ends() => return,
                next = ended.recv() => next,
            };
            match next {
                Ok(it) if it.bound == 0 || it.node == own_id => {}
                Ok(it) => self.emit(Event::BoundTaken {
                    session: it.session,
                    node: it.node,
                    count: it.bound,
                }),
                Err(RecvError::Lagged(count)) => self.emit(Event::Missed { count }),
                Err(RecvError::Closed) => return,
            }
        }
    }

    fn forward_notice(&self, notice: Notice) {
        match notice {
            Notice::SessionLost { session } => self.emit(Event::SessionLost { session }),
            Notice::SessionRenewed { old, new, restored, lost } => {
                self.emit(Event::SessionRenewed { old, new, restored, lost: lost.into() });
            }
            Notice::Taken { ended, is_own, taken } => {
                let count = taken.iter().map(|(_, taken)| taken.len()).sum();
                if let Some((session, owner)) = ended.filter(|_| !is_own) {
                    self.emit(Event::BoundTaken { session, node: owner, count });
                }
            }
            Notice::Missed { count } => self.emit(Event::Missed { count }),
        }
    }
}
