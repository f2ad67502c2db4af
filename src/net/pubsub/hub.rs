//! All pub/sub tables of this node, behind one lock.
//!
//! The lock is never held across an await. Messages are queued for local subscribers and peers
//! under it, so messages, subscribes and unsubscribes have a single order on this node.

use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_base::task;
use tokio::sync::{oneshot, watch};

use super::interest::actions::ReturnPath;
use super::interest::{self, Interest, Ticket};
use super::light::downlinks::Downlinks;
use super::light::intake::Intake;
use super::light::roster::Fleet;
use super::light::uplink::Uplink;
use super::peers::absent::AbsentPeers;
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

/// State shared by all pub/sub handles and tasks of a node.
pub(super) struct Hub {
    pub(super) config: Config,
    /// Access to the peers, or `None` for a standalone process.
    pub(super) links: Option<Links>,
    pub(super) positions: Arc<dyn Positions>,
    /// Loss counters summed over all subscribers.
    pub(super) totals: Arc<Totals>,
    state: Mutex<State>,
    stopped: watch::Sender<bool>,
}

#[derive(Clone, Debug)]
pub(super) struct Listener {
    pub(super) queue: Arc<Queue>,
    pub(super) policy: Policy,
}

#[derive(Debug)]
pub(super) struct State {
    /// This node's id and generation. Both are 0 in a standalone process.
    pub(super) node: NodeId,
    pub(super) generation: u64,
    pub(super) table: Table<Listener>,
    pub(super) interest: Interest,
    pub(super) peer_streams: OrdMap<NodeId, PeerStream>,
    pub(super) absent: AbsentPeers,
    pub(super) arrivals: InboundStreams,
    /// For each publisher, the direction of its stream that leads back to it, for counts and
    /// replies.
    pub(super) return_paths: OrdMap<NodeId, Arc<ReturnPath>>,
    /// Subscribe calls that wait until the publishers confirm that they send the channel again.
    pub(super) graft_waiters: OrdMap<Ticket, oneshot::Sender<()>>,
    pub(super) counts: Collector<Tally>,
    pub(super) queries: Collector<Vec<Answer>>,
    /// Pending requests for a member to open its stream to this node, by id, each with the member
    /// that was asked.
    pub(super) pending_attaches: OrdMap<u64, (NodeId, oneshot::Sender<()>)>,
    pub(super) requests: Requests,
    pub(super) replies: ReplyRoutes,
    /// The last id assigned to a request, a peer stream or a QUIC stream.
    last_number: u64,
    pub(super) fleet: Fleet,
    pub(super) intake: Intake,
    pub(super) uplink: Uplink,
    pub(super) downlinks: Downlinks,
    /// Wakes [`Hub::wait_for`].
    changed: watch::Sender<()>,
    /// Whether this node has sent anything to its peers, which a newly linked peer has then missed.
    pub(super) has_forwarded: bool,
    pub(super) traffic: Traffic,
    /// Position of the last log entry through which this node published, or 0.
    pub(super) logged_position: u64,
    pub(super) is_stopped: bool,
}

impl Hub {
    /// Prepares a task whose panic fails the node. A standalone process only logs it.
    pub(super) fn task(&self, name: &'static str) -> task::Task {
        match &self.links {
            Some(links) => links.transport.task(name),
            None => task::Owner::default().task(name),
        }
    }

    pub(super) fn new(config: Config, links: Option<Links>, positions: Arc<dyn Positions>) -> Self {
        let (node, generation) =
            links.as_ref().map(|it| (it.node, it.generation)).unwrap_or_default();
        let state = State {
            node,
            generation,
            table: Table::new(Limits::of(&config)),
            interest: Interest::new(interest::Limits::of(&config)),
            peer_streams: OrdMap::new(),
            absent: AbsentPeers::default(),
            arrivals: InboundStreams::default(),
            return_paths: OrdMap::new(),
            graft_waiters: OrdMap::new(),
            counts: Collector::default(),
            queries: Collector::default(),
            pending_attaches: OrdMap::new(),
            requests: Requests::new(&config),
            replies: ReplyRoutes::default(),
            last_number: 0,
            fleet: Fleet::default(),
            intake: Intake::default(),
            uplink: Uplink::new(&config),
            downlinks: Downlinks::new(&config),
            changed: watch::Sender::new(()),
            has_forwarded: false,
            traffic: Traffic::default(),
            logged_position: 0,
            is_stopped: false,
        };
        let state = Mutex::new(state);
        let stopped = watch::Sender::new(false);
        Self { config, links, positions, totals: Arc::default(), state, stopped }
    }

    /// Locks the tables. Never hold the guard across an await.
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

    /// Closes all subscribers and lets the peer streams flush.
    pub(super) fn stop(&self) {
        let mut state = self.state();
        state.is_stopped = true;
        state.table.all().for_each(|listener| listener.queue.close());
        state.peer_streams.values().for_each(PeerStream::finish);
        state.absent = AbsentPeers::default();
        state.stop_requests();
        state.graft_waiters.clear();
        state.uplink.stop();
        state.notify_change();
        drop(state);
        self.stopped.send_replace(true);
    }

    /// Waits until `condition` holds. Checks it after each [`State::notify_change`].
    pub(super) async fn wait_for(&self, condition: impl Fn(&State) -> bool) {
        let mut changes = self.state().changed.subscribe();
        while !condition(&self.state()) {
            // Cannot fail: `self` owns the sender.
            let _changed = changes.changed().await;
        }
    }

    /// Waits until the hub has stopped or has been dropped. The future does not keep it alive.
    pub(super) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut stopped = self.stopped.subscribe();
        async move {
            let _dropped = stopped.wait_for(|is_stopped| *is_stopped).await;
        }
    }
}

impl fmt::Debug for Hub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Skip the tables: they may be large, and their lock may be held.
        f.debug_struct("Hub").field("links", &self.links).finish_non_exhaustive()
    }
}

impl State {
    /// Signals a change of the members, of a stream or of this node's gateway.
    pub(super) fn notify_change(&self) {
        self.changed.send_replace(());
    }

    pub(super) const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}
