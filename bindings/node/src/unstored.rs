//! Keeps the answers to permanent writes until the store has those writes.
//!
//! One wait is under way at a time, and the answers that come meanwhile share the next. Invariant:
//! an answer leaves only after a wait that began after its write was committed.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate::Node;
use quorate::ids::FormationId;

use crate::call::node_error;
use crate::value::Value;

/// Each answer has the id of its promise.
type Answers = Vec<(u32, Value)>;

pub(crate) struct Unstored {
    node: Node,
    wait: Option<BoxFuture<'static, Answers>>,
    /// The answers of the next wait, and the formation in which the oldest of their writes began.
    queued: Option<(Answers, FormationId)>,
}

impl Unstored {
    pub(crate) const fn new(node: Node) -> Self {
        Self { node, wait: None, queued: None }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.wait.is_none() && self.queued.is_none()
    }

    pub(crate) fn add(&mut self, answers: Answers, since: FormationId) {
        if !answers.is_empty() {
            self.queued.get_or_insert((Vec::new(), since)).0.extend(answers);
        }
    }

    /// Returns the next answers that may leave. This is cancel safe.
    pub(crate) async fn next(&mut self) -> Answers {
        let wait = self.wait.get_or_insert_with(|| {
            let (node, queued) = (self.node.clone(), self.queued.take());
            async move {
                let Some((mut answers, since)) = queued else { return Vec::new() };
                if let Err(error) = node.await_store(since).await {
                    answers.iter_mut().for_each(|(_, value)| *value = node_error(&error));
                }
                answers
            }
            .boxed()
        });
        let answers = wait.await;
        self.wait = None;
        answers
    }
}
