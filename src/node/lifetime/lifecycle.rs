//! The calls with which a program waits for its node to be ready, drains it and shuts it down, and
//! the main task that keeps the node in its cluster meanwhile.
//!
//! `life.rs` defines the states, `peer_links.rs` decides when a node is ready, and `shutdown.rs`
//! has the steps of a leave.

use futures_util::future::BoxFuture;
use quorate_base::task;
use quorate_cluster::{Backup, Recovered, Refusal};
use quorate_net::gossip::State;
use tokio::time::Instant;

use super::life::{Life, LifeEvent};
use crate::node::fleet::{self, BootstrapMode};
use crate::node::peers::peer_links;
use crate::node::redis_clients::script_messages;
use crate::node::{Config, LeaveDelay, LeaveHook, LeaveStep, Node};

impl Node {
    /// Waits until the node's session is open and it receives messages from every other node.
    ///
    /// Returns immediately if the node has been ready before or is leaving.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self) {
        self.life().ready().await;
    }

    /// Waits until the node fails, and returns the reason. The program should then exit or start a
    /// new node. The other nodes treat a failed node like a process that has crashed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn stopped(&self) -> String {
        self.life().wait_for(|life| life.failure().is_some()).await;
        self.life().current().failure().unwrap_or_default().to_owned()
    }

    /// Waits until the node starts leaving or fails. Other nodes should then not join through it.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ends(&self) {
        self.life().ends().await;
    }

    /// Waits until [`Node::leave`] has completed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn has_left(&self) {
        self.life().wait_for(|life| matches!(life, Life::Left { .. })).await;
    }

    /// Stops the node because it cannot keep its guarantees. Only the first reason is kept.
    pub(crate) fn fail(&self, why: &str) {
        self.life().transition(&LifeEvent::Failure(why.to_owned()));
        if self.life().has_failed() {
            let node = self.clone();
            task::spawn(async move { node.0.shutdown.stop_abruptly(&node).await });
        }
    }

    /// Fails the node at once, and returns a future that stops its tasks. Nothing is handed over.
    ///
    /// Take the node off the network first, or its peers see the links close.
    pub(crate) fn kill(self) -> BoxFuture<'static, ()> {
        self.fail("the test has killed this node");
        // The links close in the background, because that waits for peers which no longer answer.
        Box::pin(async move { self.consensus().abort().await })
    }

    /// Transfers this node's leadership and vote while it keeps serving.
    ///
    /// This is the first part of [`Node::leave`]; call it before closing the ports. It usually takes
    /// milliseconds. If the nodes that stay have no copy of the state yet, it waits until one has,
    /// however long that takes. Without a leader or a node that stays, it returns after about 1.5 s,
    /// or 7 s if a node is 200 ms away. The last node of a rendezvous also waits for others that are
    /// joining or leaving.
    pub fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.shutdown.hand_over(self))
    }

    /// Leaves the cluster gracefully: hands over, ends the session, notifies the peers, and stops.
    ///
    /// Waits as [`Node::hand_over`] does, and up to 1.5 s more. If the node learns in that time
    /// that it is a voter, it waits again. A node with a journal also syncs that.
    /// Dropping the future early can lose the state, as a kill would. A node that has
    /// [failed](Node::stopped) has nothing to hand over or save.
    ///
    /// You need not remove the node from the cluster. If another node must first receive the state,
    /// this waits without a timeout, and logs why. The last node waits in the same way until the
    /// store, if there is one, has every write.
    ///
    /// A write of this program that is still running when the node stops fails with `UNKNOWN`, so
    /// await your writes first. The node's Redis port begins no more commands after the hand-over,
    /// and answers the writes that it has begun before it closes their connections.
    ///
    /// Afterwards the node's ports and its data folder are free for another node. Its memory is
    /// freed with its last handle.
    pub fn leave(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.shutdown.leave(self))
    }

    pub(crate) fn delay_leave(&self, step: LeaveStep) -> LeaveDelay {
        self.0.shutdown.delay(step)
    }

    /// Installs the leave hook. Later calls have no effect.
    pub(crate) fn set_leave_hook(&self, hook: impl LeaveHook + 'static) {
        self.0.shutdown.set_hook(hook);
    }

    /// Restarts the cluster from this node alone, in the next epoch.
    ///
    /// Use this only if the majority is permanently lost. Acknowledged writes that this node has
    /// not received are lost.
    ///
    /// # Errors
    /// Fails if a leader still has a quorum, or if this node has no state to recover from.
    pub fn recover(&self) -> BoxFuture<'_, Result<Recovered, Refusal>> {
        Box::pin(self.consensus().recover())
    }

    /// Transfers this node's leadership and vote to nodes that stay, and keeps serving.
    ///
    /// Call this when the process begins to shut down, and [`Node::leave`] when its work is done.
    /// The nodes that stay get a majority of the votes, so the process may be killed in between.
    /// This node keeps its vote if the cluster would otherwise survive fewer failures, as when it is
    /// one of three. If all nodes are draining, they vote as usual.
    ///
    /// This lets a game finish its matches before it exits. `Builder::serve` and `Builder::run`
    /// take all steps of a shutdown for you. Any other program calls this method, finishes its
    /// work, calls `Node::hand_over`, closes its own ports, and then calls `Node::leave`.
    ///
    /// Returns when the votes have moved, when no other node stays, when the drain is
    /// [cancelled](Node::cancel_drain), or after 10 s without a leader. A successor that the
    /// majority needs may first have to receive the state, however long that takes.
    ///
    /// # Cancel safety
    /// This method is cancel safe: a drain that has started continues.
    pub fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.drain.start())
    }

    /// Ends a [drain](Node::drain), so that this node is a full member again.
    ///
    /// This has no effect on a node that does not drain, or that has begun to leave.
    pub fn cancel_drain(&self) {
        self.0.drain.cancel();
    }

    /// Shows in the status that the program has not run since `since`, until
    /// [`Node::resume_program`]. Unlike [`Node::stall_program`], this takes nothing from it.
    #[doc(hidden)]
    pub fn report_blocked_program(&self, since: Instant) {
        self.0.stalls.report(since);
    }

    /// Reports that the program has not run since `since`. A watchdog calls this repeatedly, until
    /// [`Node::resume_program`].
    ///
    /// If the cluster has another node, this acts like a stalled process: claims end, and data
    /// written through [`Node::bound`] is hidden. The program must have no write in flight, and
    /// must start none until it resumes.
    #[doc(hidden)]
    pub fn stall_program(&self, since: Instant) {
        self.0.stalls.stall(since);
    }

    /// Reports that the program is running again, and waits up to `cluster.session_timeout` for its
    /// bound state to be restored.
    ///
    /// # Cancel safety
    /// This method is cancel safe: the state is restored regardless.
    #[doc(hidden)]
    pub async fn resume_program(&self) {
        self.0.stalls.resume().await;
    }

    /// Returns why this node cannot keep a copy of the state on its machine.
    ///
    /// After [`Node::leave`], it returns a reason only if no other node has taken the state over.
    /// The program should then exit with an error.
    #[must_use]
    pub fn unsaved(&self) -> Option<String> {
        self.fleet().unsaved()
    }

    /// Resolves unless the seeds refuse this node, and otherwise once one of them accepts it.
    ///
    /// A seed refuses within a round trip. If none has answered after a second, this resolves
    /// too, because the first node of a cluster has nobody to answer it.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn not_refused(&self) {
        self.fleet().not_refused().await;
    }

    /// Returns `true` if DNS lists a container that is still starting, and no store keeps the state.
    /// The last node of a fleet waits for such a container before it leaves.
    #[doc(hidden)]
    pub fn awaits_successor(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            fleet::refresh_names(self.fleet()).await;
            self.consensus().has_starting_successor()
        })
    }
}

pub(in crate::node) fn initial_state(config: &Config) -> State {
    match BootstrapMode::from_config(config) {
        BootstrapMode::Counted(_) => {
            State::Forming { expect: config.cluster.bootstrap_expect.into() }
        }
        BootstrapMode::Alone | BootstrapMode::Any | BootstrapMode::Join => State::Joining,
    }
}

/// Bootstraps or joins, then keeps the peer links in sync with the sessions until the node leaves.
pub(in crate::node) async fn run(node: Node, mut backup: Option<Backup>) {
    script_messages::limit_scripts(node.consensus(), node.config());
    let mode = BootstrapMode::from_config(node.config());
    // With seeds, a restore must first check for an existing cluster.
    let result = match backup.take_if(|_| node.config().node.seeds.is_empty()) {
        Some(backup) => node.consensus().form_from(backup).await,
        None if mode == BootstrapMode::Alone => node.fleet().form_alone().await,
        None => Ok(()),
    };
    if let Err(error) = result {
        return node.fail(&error.to_string());
    }
    let work = async {
        tokio::join!(
            peer_links::maintain_links(node.clone()),
            fleet::run(&node, mode, backup),
            node.0.events.report_ended_sessions(node.id()),
            sync_addresses(&node),
            peer_links::report_deaths(&node)
        )
    };
    // Some of these wait for a channel that the node itself keeps open, and would keep it alive.
    tokio::select! {
        biased;
        _ = work => {}
        () = node.life().has_ended() => {}
    }
}

/// Forwards gossiped addresses to consensus, and member details to the history.
///
/// This runs until gossip stops. A node that is leaving may still have to reach the leader, and
/// would wait for ever if it kept an outdated address.
async fn sync_addresses(node: &Node) {
    let mut views = node.0.handles.membership.changes();
    loop {
        let view = views.borrow_and_update().clone();
        let addresses = view.values().map(|member| (member.id, member.facts.address)).collect();
        node.consensus().set_addresses(addresses);
        if node.life().is_running() {
            node.0.recorder.revise_history(&view);
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}
