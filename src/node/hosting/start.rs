//! Keeps a process whose game is still loading from disturbing the running ones.
//!
//! A game may need minutes to load on a small share of a core, and may die meanwhile. If its node
//! had a Raft vote by then, that death could halt the cluster. If it had the store's lease, which
//! is the right to serve, nobody would serve. So the node joins and copies the state, but the game
//! decides when it goes further.
//!
//! | stage | the game | its node |
//! |---|---|---|
//! | `Held` | is loading, or is analyzing its code | is not ready, asks for no lease, and gets no vote |
//! | `Calling` | has called the cluster, and so cannot start without it | becomes ready, and asks for the lease once the analysis is done; it still gets no vote, and its health checks fail |
//! | `Done` | could serve at once | gets its vote, and the game's port opens after that |
//!
//! A lease that is free still goes to a starting node, since no other process loses it. A starting
//! node also gets a vote if no other voter would stay, or if it is the only one that can replace a
//! dead voter among three or more (`src/cluster/voters/plan/view.rs`).
//!
//! A node is held back by `defineServer` and `attach`, by a server of Colyseus 0.17 or later with
//! `ClusterPresence` and `ClusterDriver`, and by `serve` in Rust. The closure of `serve` gets a
//! ready node, so it begins at `Calling`. Some versions of Colyseus do not tell when they are about
//! to listen. A node with a `ClusterDriver` then stays at `Held` until its first call, or until the
//! process opens a port, but for at most two minutes (`bindings/node/lib/hosting/start.cjs`). Other
//! programs do not say when they could serve. Processes that find each other on one machine need
//! not say it, because a death is proven at once there.
//!
//! Invariant: the stage only advances, and a node that nobody holds back begins at the last one.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use quorate_cluster::Consensus;
use tokio::sync::watch;

use crate::node::fleet;
use crate::node::fleet::Fleet;
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;

tokio::task_local! {
    static IS_HELD: ();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) enum Stage {
    /// The node does not become ready, asks for no lease, and gets no vote.
    Held,
    /// The game needs the cluster for its start. The node only gets no vote.
    Calling,
    /// The game could serve at once.
    Done,
}

impl Stage {
    /// Returns the first stage of a node that the current task creates.
    pub(in crate::node) fn of_this_task() -> Self {
        if IS_HELD.try_with(|()| ()).is_ok() { Self::Held } else { Self::Done }
    }
}

/// Holds back the node that `start` creates, until
/// [`Node::need_cluster`](crate::node::Node::need_cluster) or
/// [`Node::finish_start`](crate::node::Node::finish_start).
#[doc(hidden)]
pub fn hold_start<F: Future>(start: F) -> impl Future<Output = F::Output> {
    IS_HELD.scope((), start)
}

/// How far the game has come with its start, and what its node still owes it.
pub(in crate::node) struct Start {
    stage: watch::Sender<Stage>,
    was_held: bool,
    /// Whether the node has become ready without the usual wait for a vote.
    owes_wait: AtomicBool,
    /// Whether [`Node::finish_start`](crate::node::Node::finish_start) was called and has yet to
    /// return.
    is_finishing: AtomicBool,
    consensus: Consensus,
    life: LifeWatch,
}

impl Start {
    pub(in crate::node) fn new(handles: &Handles, stage: Stage) -> Self {
        Self {
            stage: watch::Sender::new(stage),
            was_held: stage == Stage::Held,
            owes_wait: AtomicBool::new(false),
            is_finishing: AtomicBool::new(false),
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
        }
    }

    pub(in crate::node) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    pub(in crate::node) fn watch_stage(&self) -> watch::Receiver<Stage> {
        self.stage.subscribe()
    }

    pub(in crate::node) const fn was_held(&self) -> bool {
        self.was_held
    }

    /// Leaves the wait for a vote to [`Self::finish`].
    pub(in crate::node) fn postpone_vote_wait(&self) {
        self.owes_wait.store(true, Ordering::SeqCst);
    }

    pub(super) fn advance(&self, next: Stage) {
        self.stage.send_if_modified(|stage| {
            let is_later = next > *stage;
            if is_later {
                *stage = next;
                self.consensus.hold_requests_for_lease(false);
            }
            is_later
        });
    }

    /// Returns `true` until a game that holds its node back may open its port.
    pub(super) fn is_game_starting(&self) -> bool {
        self.stage() != Stage::Done || self.is_finishing.load(Ordering::SeqCst)
    }

    /// See [`Node::finish_start`](crate::node::Node::finish_start).
    pub(super) fn finish<'a>(&'a self, fleet: &'a Fleet) -> BoxFuture<'a, ()> {
        self.is_finishing.store(self.stage() != Stage::Done, Ordering::SeqCst);
        self.advance(Stage::Done);
        let admitted = async {
            self.life.ready().await;
            if self.owes_wait.load(Ordering::SeqCst) {
                fleet::await_vote(fleet).await;
                self.owes_wait.store(false, Ordering::SeqCst);
            }
            self.is_finishing.store(false, Ordering::SeqCst);
        };
        Box::pin(async {
            tokio::select! {
                biased;
                () = self.life.ends() => {}
                () = admitted => {}
            }
        })
    }
}
