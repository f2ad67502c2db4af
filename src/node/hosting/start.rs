//! Keeps a process that is still starting from disturbing the running ones.
//!
//! A game may need minutes to load on a small share of a core, and may die meanwhile. If its node
//! voted by then, that death could halt the cluster. If it had the store's lease, nobody would serve.
//! So the node joins and copies the state, but the game decides when it goes further.
//!
//! Invariant: the stage only advances, and a node that nobody holds back begins at the last one.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::node::{Node, fleet};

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

#[derive(Debug)]
pub(in crate::node) struct Start {
    pub(in crate::node) stage: watch::Sender<Stage>,
    pub(in crate::node) was_held: bool,
    /// Whether the node has become ready without the usual wait for a vote.
    pub(in crate::node) owes_wait: AtomicBool,
    /// Whether a node that was held back has caught up with its cluster.
    pub(in crate::node) has_caught_up: AtomicBool,
    /// Whether [`Node::finish_start`] was called and has yet to return.
    is_finishing: AtomicBool,
}

impl Start {
    /// Returns the start of a node that the current task creates.
    pub(in crate::node) fn of_this_task() -> Self {
        let was_held = IS_HELD.try_with(|()| ()).is_ok();
        let stage = watch::Sender::new(if was_held { Stage::Held } else { Stage::Done });
        let [owes_wait, has_caught_up, is_finishing] = Default::default();
        Self { stage, was_held, owes_wait, has_caught_up, is_finishing }
    }

    pub(in crate::node) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }
}

/// Holds back the node that `start` creates, until [`Node::need_cluster`] or [`Node::finish_start`].
#[doc(hidden)]
pub fn hold_start<F: Future>(start: F) -> impl Future<Output = F::Output> {
    IS_HELD.scope((), start)
}

impl Node {
    pub(in crate::node) fn advance_start(&self, next: Stage) {
        self.0.start.stage.send_if_modified(|stage| {
            let is_later = next > *stage;
            if is_later {
                *stage = next;
                self.0.consensus.hold_requests_for_lease(false);
            }
            is_later
        });
    }

    /// Returns `true` until a game that holds its node back may open its port.
    pub(crate) fn is_game_starting(&self) -> bool {
        let start = &self.0.start;
        start.stage() != Stage::Done || start.is_finishing.load(Ordering::SeqCst)
    }

    /// Lets a node that is held back become ready, because its game cannot start without that.
    #[doc(hidden)]
    pub fn need_cluster(&self) {
        self.advance_start(Stage::Calling);
    }

    /// Reports that the game could serve at once. Returns when its port may open, because the node
    /// is ready and has had time to get its vote, or because it has ended.
    #[doc(hidden)]
    #[must_use]
    pub fn finish_start(&self) -> BoxFuture<'_, ()> {
        self.0.start.is_finishing.store(self.0.start.stage() != Stage::Done, Ordering::SeqCst);
        self.advance_start(Stage::Done);
        let admitted = async {
            self.ready().await;
            if self.0.start.owes_wait.load(Ordering::SeqCst) {
                fleet::await_vote(self).await;
                self.0.start.owes_wait.store(false, Ordering::SeqCst);
            }
            self.0.start.is_finishing.store(false, Ordering::SeqCst);
        };
        Box::pin(async {
            tokio::select! {
                biased;
                () = self.ends() => {}
                () = admitted => {}
            }
        })
    }
}
