//! Stops a node in order, either in a graceful leave or at once after a failure.
//!
//! A leave first lets rooms and players finish, then hands over the node's vote and its copy of the
//! state, and only then ends its session and closes its links. Invariant: a failed node hands nothing
//! over and saves nothing.

use std::sync::{Arc, OnceLock};

use quorate_cluster::Consensus;
use quorate_net::gossip::Membership;
use quorate_net::pubsub::PubSub;
use quorate_net::transport::Transport;

use super::leave_delay::{LeaveDelay, LeaveStep, LeaveSteps};
use super::life::LifeEvent;
use super::life_watch::LifeWatch;
use crate::node::handles::Handles;
use crate::node::hosting::GameServer;
use crate::node::peers::members::Members;
use crate::node::{LeaveHook, Node, fleet, overview};

/// The steps by which a node stops. Its methods take the node for the hook, and for the last
/// requests that it makes.
pub(in crate::node) struct Shutdown {
    steps: LeaveSteps,
    /// An optional hook that preserves the state when this node leaves.
    hook: OnceLock<Box<dyn LeaveHook>>,
    /// Completes when a failed node has stopped its modules.
    abrupt_stop: tokio::sync::OnceCell<()>,
    transport: Transport,
    membership: Arc<Membership>,
    consensus: Consensus,
    pubsub: PubSub,
    life: LifeWatch,
    members: Members,
    game_server: Arc<GameServer>,
}

impl Shutdown {
    pub(in crate::node) fn new(handles: &Handles, game_server: &Arc<GameServer>) -> Self {
        Self {
            steps: LeaveSteps::default(),
            hook: OnceLock::new(),
            abrupt_stop: tokio::sync::OnceCell::new(),
            transport: handles.transport.clone(),
            membership: Arc::clone(&handles.membership),
            consensus: handles.consensus.clone(),
            pubsub: handles.pubsub.clone(),
            life: handles.life.clone(),
            members: handles.members.clone(),
            game_server: Arc::clone(game_server),
        }
    }

    pub(in crate::node) fn delay(&self, step: LeaveStep) -> LeaveDelay {
        self.steps.delay(step)
    }

    /// Installs the leave hook. Later calls have no effect.
    pub(in crate::node) fn set_hook(&self, hook: impl LeaveHook + 'static) {
        let _already_set = self.hook.set(Box::new(hook));
    }

    /// See [`Node::hand_over`].
    pub(in crate::node) async fn hand_over(&self, node: &Node) {
        self.resign(node).await;
        if !self.life.has_failed() {
            self.consensus.hand_over().await;
        }
    }

    /// See [`Node::leave`].
    pub(in crate::node) async fn leave(&self, node: &Node) {
        let is_last = self.resign(node).await;
        self.steps.run(LeaveStep::Ports).await;
        if self.life.has_failed() {
            self.stop_abruptly(node).await;
            return self.life.transition(&LifeEvent::Stopped);
        }
        tokio::join!(overview::announce_leave(node), node.0.local_claims.release_on_leave(node));
        if is_last {
            self.consensus.leave().await;
        } else {
            tokio::join!(self.membership.leave(), self.consensus.leave());
        }
        // Run concurrently: flushing messages to a dead peer must not delay saving the state.
        tokio::join!(self.pubsub.stop(), async {
            self.before_stop().await;
            self.consensus.stop().await;
            self.after_stop(node).await;
        });
        self.membership.stop();
        self.transport.close("leaving").await;
        self.steps.run(LeaveStep::Folder).await;
        self.life.transition(&LifeEvent::Stopped);
    }

    /// Waits until this node's vote and copy are not needed, then enters the state `Leaving`.
    ///
    /// That state ends the tasks that find other nodes, write the journal and follow changes of
    /// users. A node that may wait for minutes, and serves meanwhile, cannot do without them.
    /// Returns `true` if this is the last node.
    async fn resign(&self, node: &Node) -> bool {
        self.life.transition(&LifeEvent::LeaveRequested);
        if self.life.has_failed() {
            return false;
        }
        let is_last = self.before_leave(node).await;
        fleet::refresh_names(node.fleet()).await;
        let resign = async {
            tokio::select! {
                biased;
                () = self.consensus.resign() => {}
                _reason = node.stopped() => {}
            }
        };
        // From now on, discovery directs clients to other nodes.
        tokio::join!(resign, node.advertise_redis_endpoint(None));
        self.life.transition(&LifeEvent::Relieved);
        is_last
    }

    /// Stops a failed node as a crash would: it hands nothing over and saves nothing, because its
    /// state may be damaged. Its journal and its data folder stay.
    ///
    /// The program may keep running. Without this, the node would keep its vote and its session,
    /// and no other node could take its claims.
    pub(in crate::node) async fn stop_abruptly(&self, node: &Node) {
        let disconnect = async {
            self.membership.stop();
            self.transport.close("failed").await;
            self.pubsub.stop().await;
        };
        let stop = async {
            tokio::join!(disconnect, self.consensus.abort());
            self.after_stop(node).await;
        };
        self.abrupt_stop.get_or_init(|| Box::pin(stop)).await;
    }

    async fn before_leave(&self, node: &Node) -> bool {
        self.steps.run(LeaveStep::Rooms).await;
        if !self.members.has_peers() {
            // No room is left that could take their last inputs.
            self.game_server.end_seats();
        }
        self.steps.run(LeaveStep::Seats).await;
        match self.hook.get() {
            Some(hook) => hook.before_leave(node).await,
            None => false,
        }
    }

    async fn before_stop(&self) {
        if let Some(hook) = self.hook.get() {
            hook.before_stop(self.consensus.is_relieved()).await;
        }
    }

    /// Runs the last hook, and then closes the files that it may have needed.
    async fn after_stop(&self, node: &Node) {
        if let Some(hook) = self.hook.get() {
            hook.after_stop(node).await;
        }
        self.consensus.close_files();
    }
}
