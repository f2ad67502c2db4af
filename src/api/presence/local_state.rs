//! The state of a local presence: its own keyspace, without a stored log.
//!
//! Applies each write as a log entry of a single session, so that replies match a cluster's. Also
//! tracks the blocked callers.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_base::ids::{NodeId, Placement, SessionId, WaitId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::{DRIFT_TOLERANCE, Reading, Timestamp, UnixOffset};
use quorate_data::command::{Action, Command, Entry, ListCommand, Operation, Reply, Request};
use quorate_data::keyspace::{Event, Keyspace, Limits};
use tokio::sync::oneshot;

/// The result of starting a blocking command.
#[derive(Debug)]
pub(super) enum BlockingOutcome {
    Ready(Reply),
    Blocked(WaitId, oneshot::Receiver<Reply>),
}

#[derive(Debug)]
pub(super) struct State {
    keyspace: Keyspace,
    created_at: Reading,
    index: u64,
    session: SessionId,
    serial: u64,
    blocked: OrdMap<WaitId, oneshot::Sender<Reply>>,
}

impl State {
    pub(super) fn new(limits: Limits, created_at: Reading) -> Self {
        let now = created_at.unix;
        let keyspace = Keyspace::new(limits);
        let session = SessionId(1);
        let blocked = OrdMap::new();
        let mut state = Self { keyspace, created_at, index: 0, session, serial: 0, blocked };
        let placement = Placement::new("local", SocketAddr::from(([127, 0, 0, 1], 0)));
        state.apply(now, Action::Open { nonce: 0, node: NodeId::from_random(1), placement });
        state
    }

    pub(super) fn execute(&mut self, clocks: Reading, request: Request) -> Reply {
        let now = self.advance_clock(clocks);
        if !request.is_write() {
            return self.keyspace.read_request(now, &request, None);
        }
        self.write(now, request)
    }

    pub(super) fn wait(&mut self, clocks: Reading, operation: Operation) -> BlockingOutcome {
        let now = self.advance_clock(clocks);
        let reply = self.write(now, Request::One(operation));
        let Reply::Blocked(wait) = reply else {
            return BlockingOutcome::Ready(reply);
        };
        let (served, waiting) = oneshot::channel();
        self.blocked.insert(wait, served);
        BlockingOutcome::Blocked(wait, waiting)
    }

    /// Ends a pending wait as if it had timed out.
    pub(super) fn end_wait(&mut self, clocks: Reading, wait: WaitId) {
        if self.blocked.contains_key(&wait) {
            let now = self.advance_clock(clocks);
            let command = Command::List(ListCommand::EndWait { wait, unblocked: false });
            self.write(now, Request::One(Operation::new(0, command)));
        }
    }

    fn write(&mut self, now: Timestamp, request: Request) -> Reply {
        let session = self.session;
        let acknowledged = self.serial;
        self.serial = acknowledged.saturating_add(1);
        let requests: Arc<[Request]> = [request].into();
        let action = Action::Batch { session, serial: self.serial, acknowledged, requests };
        match self.apply(now, action) {
            Event::Replied { replies, .. } => replies.first().cloned().unwrap_or(Reply::Nil),
            Event::Opened { .. }
            | Event::Stale { .. }
            | Event::Gap { .. }
            | Event::NoSession { .. }
            | Event::Expired { .. }
            | Event::Nothing => {
                unreachable!("the only session is never ended, and its serials come one by one")
            }
        }
    }

    /// Advances the keyspace's clock, records any wall-clock jump, and removes expired keys.
    fn advance_clock(&mut self, clocks: Reading) -> Timestamp {
        let passed = clocks.steady.saturating_sub(self.created_at.steady);
        let now = self.created_at.unix.saturating_add(passed);
        self.expire(now);
        let offset = UnixOffset::between(clocks.unix, now);
        if self.keyspace.offset().is_none_or(|held| held.distance(offset) > DRIFT_TOLERANCE) {
            self.apply(now, Action::SetUnixTime { offset });
            self.expire(now);
        }
        now
    }

    fn expire(&mut self, now: Timestamp) {
        while self.keyspace.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.apply(now, Action::Tick);
        }
    }

    fn apply(&mut self, at: Timestamp, action: Action) -> Event {
        self.index = self.index.saturating_add(1);
        let outcome = self.keyspace.apply(self.index, &Entry { at, action });
        for (wait, reply) in outcome.served {
            if let Some(served) = self.blocked.remove(&wait) {
                // The caller may have stopped waiting.
                let _gone = served.send(reply);
            }
        }
        outcome.event
    }
}
