//! Starts the background tasks of a node, and stops the node when one of them fails.
//!
//! A node whose task has died would stay ready, while for example its claims or its journal go
//! stale. Invariant: a panic in a task of any layer fails the node, with the task's name.

use std::sync::Arc;

use futures_util::FutureExt;
use quorate_base::task;
use quorate_cluster::Backup;
use quorate_net::transport::Incoming;

use super::{assembly, lifecycle};
use crate::node::monitoring::memory::MemoryWatch;
use crate::node::monitoring::operator;
use crate::node::ownership::local_claims;
use crate::node::peers::gossip::LinkReporter;
use crate::node::redis_clients::ports;
use crate::node::{Inner, Node, fleet, health, overview};

/// Starts the tasks that every node has.
pub(in crate::node) fn start(node: &Node, incoming: Incoming, backup: Option<Backup>) {
    fail_on_panic(node);
    let Inner {
        handles, events, notifier, drain, streams, recorder, rooms, acl, idle_times, ..
    } = &*node.0;
    node.spawn_endless("inbound streams", assembly::accept(node.clone(), incoming));
    node.spawn_endless("lifecycle", lifecycle::run(node.clone(), backup));
    node.spawn_endless("events", Arc::clone(events).run(node.consensus().notices()));
    node.spawn_endless("keyspace notifications", Arc::clone(notifier).run());
    node.spawn("failures", watch_lower_layers(node.clone()));
    node.spawn("links", LinkReporter::new(handles).run());
    node.spawn("claims", local_claims::run(node.clone()));
    node.spawn("drain", Arc::clone(drain).run());
    node.spawn("tunnels", Arc::clone(streams).run());
    node.spawn("followers", crate::node::follow::gateway::serve(node.clone()));
    node.spawn("overview", overview::serve(node.clone()));
    node.spawn_until_end("health", health::run(node.clone()));
    node.spawn("memory", MemoryWatch::new(handles, recorder, rooms).run());
    node.spawn_until_end("users", Arc::clone(acl).keep_current());
    node.spawn("idle times", Arc::clone(idle_times).run());
    node.spawn("ports", ports::run(node.clone()));
    node.spawn("capacity", fleet::capacity::run(node.clone()));
    node.spawn("cache", node.caching().clone().run());
    node.spawn_until_end("failed removals", crate::node::calls::removals::run(node.clone()));
    operator::start(node);
}

fn fail_on_panic(node: &Node) {
    // The node holds the owner, so a strong reference would keep both alive for ever.
    let inner = Arc::downgrade(&node.0);
    node.task_owner().on_panic(move |name| {
        if let Some(inner) = inner.upgrade() {
            Node(inner).fail(&format!("the task '{name}' has panicked"));
        }
    });
}

/// Fails the node if gossip or consensus stops. Each of them watches its own tasks.
async fn watch_lower_layers(node: Node) {
    let reason = tokio::select! {
        error = node.0.handles.membership.stopped() => error.to_string(),
        error = node.consensus().failed() => error.to_string(),
        () = node.ends() => return,
    };
    node.fail(&reason);
}

impl Node {
    /// Runs `work` in the background, and fails the node if it panics.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.task(name).spawn(work);
    }

    /// Like [`Self::spawn`], for `work` that runs the game's code, and so may block its thread. The
    /// log then calls it `label`.
    pub(crate) fn spawn_game(
        &self,
        label: String,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.task("game").spawn_game(label, work.boxed());
    }

    /// Like [`Self::spawn`], but cancels `work` when the node starts leaving or fails.
    pub(crate) fn spawn_until_end(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let node = self.clone();
        let work = work.boxed();
        self.spawn(name, async move { node.life().run_until_end(work).await });
    }

    /// Like [`Self::spawn`], but also fails the node if `work` returns before the node leaves.
    fn spawn_endless(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let node = self.clone();
        self.spawn(name, work.map(move |()| node.fail(&format!("the task '{name}' has ended"))));
    }

    /// Prepares a task whose panic fails the node.
    pub(crate) fn task(&self, name: &'static str) -> task::Task {
        self.task_owner().task(name)
    }

    /// Returns the owner that all layers of this node share.
    pub(crate) fn task_owner(&self) -> &task::Owner {
        self.0.handles.transport.task_owner()
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::transport::MemoryNetwork;

    use crate::node::status::State;
    use crate::node::tests::three_nodes;

    #[tokio::test(start_paused = true)]
    async fn a_failed_task_stops_its_node_and_is_named() {
        let [panicking, ending, healthy] = three_nodes(&MemoryNetwork::new(1)).await;
        healthy.spawn("brief", async {});
        panicking.spawn("claims", async { panic!("planted") });
        ending.spawn_endless("events", async {});
        assert_eq!(panicking.stopped().await, "the task 'claims' has panicked");
        assert_eq!(ending.stopped().await, "the task 'events' has ended");
        assert_ne!(panicking.status().node.state, State::Ready);
        assert_eq!(healthy.status().node.state, State::Ready);
    }
}
