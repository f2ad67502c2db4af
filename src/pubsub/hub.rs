//! All pub/sub tables of this node, behind one lock.
//!
//! Nothing waits while the lock is held. Invariant: a message goes to local subscribers and to the
//! peer streams under the lock, so this node has one order of messages, subscribes and
//! unsubscribes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

use super::interest::actions::ReturnPath;
use super::interest::{self, Interest, Ticket};
use super::peers::arrivals::InboundStreams;
use super::peers::peer_stream::{Links, PeerStream};
use super::peers::wire::Answer;
use super::queries::gather::Collector;
use super::queries::tally::Tally;
use super::replies::ReplyRoutes;
use super::requests::Requests;
use super::subscribers::causal::{CausalGate, Positions};
use super::subscribers::queue::{Queue, Totals};
use super::subscribers::subscriber::Subscriber;
use super::subscribers::table::{Limits, Table};
use super::traffic::Traffic;
use super::{Config, Policy, QueueLimits};
use crate::ids::NodeId;

/// What all handles and tasks of one node's pub/sub share.
pub(super) struct Hub {
    pub(super) config: Config,
    /// How peers are reached; none for a process that is alone.
    pub(super) links: Option<Links>,
    /// How far the replicated state has come.
    pub(super) positions: Arc<dyn Positions>,
    /// What its subscribers did not get.
    pub(super) totals: Arc<Totals>,
    state: Mutex<State>,
    stopped: watch::Sender<bool>,
}

/// One subscription, where messages are delivered.
#[derive(Clone, Debug)]
pub(super) struct Listener {
    pub(super) queue: Arc<Queue>,
    pub(super) policy: Policy,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) table: Table<Listener>,
    pub(super) interest: Interest,
    pub(super) peer_streams: BTreeMap<NodeId, PeerStream>,
    pub(super) arrivals: InboundStreams,
    /// How each publisher whose stream is heard is answered.
    pub(super) return_paths: BTreeMap<NodeId, Arc<ReturnPath>>,
    /// Who waits until a subscription is in effect.
    pub(super) graft_waiters: BTreeMap<Ticket, oneshot::Sender<()>>,
    pub(super) counts: Collector<Tally>,
    pub(super) queries: Collector<Vec<Answer>>,
    /// The members that were asked for their peer stream, by the id of the request.
    pub(super) pending_attaches: BTreeMap<u64, (NodeId, oneshot::Sender<()>)>,
    pub(super) requests: Requests,
    pub(super) replies: ReplyRoutes,
    /// The last number given to a request, a peer stream or a QUIC stream.
    last_number: u64,
    /// Peers that are linked later have missed the messages published before.
    pub(super) traffic: Traffic,
    /// The position of the last log entry in which this node has published; 0 if there is none.
    pub(super) logged_position: u64,
    pub(super) is_stopped: bool,
}

impl Hub {
    pub(super) fn new(config: Config, links: Option<Links>, positions: Arc<dyn Positions>) -> Self {
        let state = State {
            table: Table::new(Limits::of(&config)),
            interest: Interest::new(interest::Limits::of(&config)),
            peer_streams: BTreeMap::new(),
            arrivals: InboundStreams::default(),
            return_paths: BTreeMap::new(),
            graft_waiters: BTreeMap::new(),
            counts: Collector::default(),
            queries: Collector::default(),
            pending_attaches: BTreeMap::new(),
            requests: Requests::new(&config),
            replies: ReplyRoutes::default(),
            last_number: 0,
            traffic: Traffic::default(),
            logged_position: 0,
            is_stopped: false,
        };
        let (state, stopped) = (Mutex::new(state), watch::Sender::new(false));
        Self { config, links, positions, totals: Arc::default(), state, stopped }
    }

    /// Locks the tables. Held for a short while, never while anything is awaited.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn subscriber(self: &Arc<Self>, limits: QueueLimits) -> Subscriber {
        let gate = CausalGate::new(Arc::clone(&self.positions), self.config.causal_wait_max);
        let queue = Arc::new(Queue::new(limits, gate, Arc::clone(&self.totals)));
        let mut state = self.state();
        if state.is_stopped {
            queue.close();
        }
        let listener = Listener { queue: Arc::clone(&queue), policy: Policy::default() };
        let id = state.table.add(listener);
        drop(state);
        Subscriber::new(Arc::clone(self), id, queue)
    }

    /// Ends every subscriber and lets every peer stream send what waits in it.
    pub(super) fn stop(&self) {
        let mut state = self.state();
        state.is_stopped = true;
        state.table.all().for_each(|listener| listener.queue.close());
        state.peer_streams.values().for_each(PeerStream::finish);
        state.stop_requests();
        state.graft_waiters.clear();
        drop(state);
        self.stopped.send_replace(true);
    }

    /// Waits until this node's pub/sub is stopped.
    pub(super) async fn stopped(&self) {
        // The sender lives in this hub, so the wait ends only by what it waits for.
        let mut stopped = self.stopped.subscribe();
        let _stopped = stopped.wait_for(|is_stopped| *is_stopped).await;
    }
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The tables may be large, and their lock may be held.
        f.debug_struct("Hub").field("links", &self.links).finish_non_exhaustive()
    }
}

impl State {
    /// Gives a number that was not given before.
    pub(super) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}
