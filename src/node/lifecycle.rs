//! The life of a node: joining, serving, leaving, and the failures that end it.
//!
//! `life.rs` defines the states, and `peer_links.rs` decides when a node is ready.

use futures_util::future::BoxFuture;
use tokio::sync::broadcast::error::RecvError;

use super::Event;
use super::fleet::{self, BootstrapMode};
use super::life::{Life, LifeEvent};
use super::{Config, LeaveStep, Node, peer_links};
use crate::base::task;
use crate::cluster::{Backup, Recovered, Refusal};
use crate::net::gossip::State;

impl Node {
    pub(super) fn life(&self) -> Life {
        self.0.life.borrow().clone()
    }

    /// Makes the transition for `event`, and logs it. Nothing else changes the node's [`Life`].
    pub(super) fn transition(&self, event: &LifeEvent) {
        let mut change = None;
        self.0.life.send_if_modified(|life| {
            change = life.after(event).map(|to| (std::mem::replace(life, to.clone()), to));
            change.is_some()
        });
        let Some((from, to)) = change else { return };
        if let LifeEvent::Failure(why) = event {
            tracing::error!(why, ?from, "this node cannot go on");
        } else {
            tracing::info!(?from, ?to, reason = ?event, "this node's state has changed");
        }
    }

    /// Stops the node because it cannot keep its guarantees. Only the first reason is kept.
    pub(crate) fn fail(&self, why: &str) {
        self.transition(&LifeEvent::Failure(why.to_owned()));
        if self.has_failed() {
            let node = self.clone();
            task::spawn(async move { node.stop_abruptly().await });
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.life().failure().is_some()
    }

    /// Stops a failed node as a crash would: it hands nothing over and saves nothing, because its
    /// state may be damaged. Its journal and its data folder stay.
    ///
    /// The program may keep running. Without this, the node would keep its vote and its session,
    /// and no other node could take its claims.
    async fn stop_abruptly(&self) {
        let disconnect = async {
            self.0.membership.stop();
            self.0.transport.close("failed").await;
            self.0.pubsub.stop().await;
        };
        let stop = async {
            tokio::join!(disconnect, self.0.consensus.abort());
            self.after_stop().await;
        };
        self.0.abrupt_stop.get_or_init(|| Box::pin(stop)).await;
    }

    /// Transfers this node's leadership and vote while it keeps serving.
    ///
    /// This is the first part of [`Node::leave`]; call it before closing the ports. It usually takes
    /// milliseconds. If the nodes that stay have no copy of the state yet, it waits until one has,
    /// however long that takes. Without a leader or a node that stays, it returns after about 1.5 s,
    /// or 7 s if a node is 200 ms away. The last node of a rendezvous also waits for others that are
    /// joining or leaving.
    pub fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.resign().await;
            if !self.has_failed() {
                self.0.consensus.hand_over().await;
            }
        })
    }

    /// Waits until this node's vote and copy are not needed, then enters [`Life::Leaving`].
    ///
    /// That state ends the tasks that find other nodes, write the journal and follow changes of
    /// users. A node that may wait for minutes, and serves meanwhile, cannot do without them.
    /// Returns `true` if this is the last node.
    async fn resign(&self) -> bool {
        self.transition(&LifeEvent::LeaveRequested);
        if self.has_failed() {
            return false;
        }
        let is_last = self.before_leave().await;
        fleet::refresh_names(self).await;
        let resign = async {
            tokio::select! {
                biased;
                () = self.0.consensus.resign() => {}
                _reason = self.stopped() => {}
            }
        };
        // From now on, discovery directs clients to other nodes.
        tokio::join!(resign, self.advertise_redis_endpoint(None));
        self.transition(&LifeEvent::Relieved);
        is_last
    }

    /// Returns `true` from the start of the hand-over, and after a failure.
    pub(crate) fn is_leaving(&self) -> bool {
        self.life().is_ending()
    }

    /// Leaves the cluster gracefully: hands over, ends the session, notifies the peers, and stops.
    ///
    /// Waits as [`Node::hand_over`] does, and up to 1.5 s more. If the node learns in that time
    /// that it is a voter, it waits again. The last node of a rendezvous also saves the state.
    /// Dropping the future early can lose the state, as a kill would. A node that has
    /// [failed](Node::stopped) has nothing to hand over or save.
    ///
    /// Afterwards the node's ports and its data folder are free for another node. Its memory is
    /// freed with its last handle.
    pub fn leave(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let is_last = self.resign().await;
            self.await_leave_delays(&[LeaveStep::Ports]).await;
            if self.has_failed() {
                self.stop_abruptly().await;
                return self.transition(&LifeEvent::Stopped);
            }
            tokio::join!(self.announce_leave(), self.release_claims());
            if is_last {
                self.0.consensus.leave().await;
            } else {
                tokio::join!(self.0.membership.leave(), self.0.consensus.leave());
            }
            // Run concurrently: flushing messages to a dead peer must not delay saving the state.
            tokio::join!(self.0.pubsub.stop(), async {
                self.before_stop().await;
                self.0.consensus.stop().await;
                self.after_stop().await;
            });
            self.0.membership.stop();
            self.0.transport.close("leaving").await;
            self.transition(&LifeEvent::Stopped);
        })
    }

    /// Restarts the cluster from this node alone, in the next epoch.
    ///
    /// Use this only if the majority is permanently lost. Acknowledged writes that this node has
    /// not received are lost.
    ///
    /// # Errors
    /// Fails if a leader still has a quorum, or if this node has no state to recover from.
    pub fn recover(&self) -> BoxFuture<'_, Result<Recovered, Refusal>> {
        Box::pin(self.0.consensus.recover())
    }
}

pub(super) fn initial_state(config: &Config) -> State {
    match BootstrapMode::from_config(config) {
        BootstrapMode::Counted(_) => {
            State::Forming { expect: config.cluster.bootstrap_expect.into() }
        }
        BootstrapMode::Alone | BootstrapMode::Any | BootstrapMode::Join => State::Joining,
    }
}

/// Bootstraps or joins, then keeps the peer links in sync with the sessions until the node leaves.
pub(super) async fn run(node: Node, mut backup: Option<Backup>) {
    node.limit_scripts();
    let mode = BootstrapMode::from_config(&node.0.config);
    // With seeds, a restore must first check for an existing cluster.
    let result = match backup.take_if(|_| node.0.config.node.seeds.is_empty()) {
        Some(backup) => node.0.consensus.form_from(backup).await,
        None if mode == BootstrapMode::Alone => node.0.consensus.form_alone().await,
        None => Ok(()),
    };
    if let Err(error) = result {
        return node.fail(&error.to_string());
    }
    let work = async {
        tokio::join!(
            peer_links::maintain_links(node.clone()),
            fleet::run(&node, mode, backup),
            report_ended_sessions(&node),
            sync_addresses(&node),
            peer_links::report_deaths(&node)
        )
    };
    // Some of these wait for a channel that the node itself keeps open, and would keep it alive.
    tokio::select! {
        biased;
        _ = work => {}
        () = node.has_ended() => {}
    }
}

/// Emits the events for other nodes' bound state that a replica gets from its log.
async fn report_ended_sessions(node: &Node) {
    let mut ended = node.0.consensus.ended_sessions();
    loop {
        let next = tokio::select! {
            biased;
            () = node.ends() => return,
            next = ended.recv() => next,
        };
        match next {
            Ok(it) if it.bound == 0 || it.node == node.0.id => {}
            Ok(it) => {
                node.emit(Event::BoundTaken { session: it.session, node: it.node, count: it.bound })
            }
            Err(RecvError::Lagged(count)) => node.emit(Event::Missed { count }),
            Err(RecvError::Closed) => return,
        }
    }
}

/// Forwards gossiped addresses to consensus, and member details to the history.
///
/// This runs until gossip stops. A node that is leaving may still have to reach the leader, and
/// would wait for ever if it kept an outdated address.
async fn sync_addresses(node: &Node) {
    let mut views = node.0.membership.changes();
    loop {
        let view = views.borrow_and_update().clone();
        let addresses = view.values().map(|member| (member.id, member.facts.address)).collect();
        node.0.consensus.set_addresses(addresses);
        if node.life().is_running() {
            node.revise_history(&view);
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}
