//! Runs a node on its own threads, for a program that has its own runtime.
//!
//! Invariant: the node does not outlive that runtime. Its shutdown, as at the end of `main`, waits
//! for the node's leave.
//!
//! A runtime that shuts down drops its async tasks, and then waits for its blocking ones. So one
//! task of each kind is spawned on the program's runtime. The drop of the async one tells the node
//! that the program has ended, and the blocking one holds the shutdown up until the node has left.

use futures_util::FutureExt;
use quorate_base::task;
use quorate_base::variables::Variables;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::{exit, panicked, threads, watchdog};
use crate::api::{Builder, Result};
use crate::node::Node;

/// Starts the node, and waits until it is ready.
pub(in crate::api) async fn start(builder: Builder) -> Result<Node> {
    let threads = threads()?;
    let program = Handle::current();
    let (mut program_runs, program_end) = oneshot::channel::<()>();
    let (node_runs, node_end) = oneshot::channel::<()>();
    task::spawn(async move { program_runs.closed().await });
    drop(task::spawn_blocking(move || drop(node_end.blocking_recv())));

    let (mut sender, started) = oneshot::channel();
    let accompany = async move {
        let _node_runs = node_runs;
        let launched = tokio::select! {
            biased;
            launched = builder.launch() => launched,
            () = sender.closed() => return,
        };
        let launched = match launched {
            Ok(launched) => launched,
            Err(error) => return drop(sender.send(Err(error))),
        };
        let node = &launched.node;
        let serve = async {
            drop(sender.send(launched.ready().await));
            node.life().has_ended().await;
        };
        tokio::select! {
            biased;
            () = serve => {}
            _ = program_end => exit::leave_now(node).await,
            never = watchdog::run(node, threads, &program, false) => match never {},
        }
    };
    threads.node.spawn(Variables::current().scope(accompany).boxed());
    started.await.map_err(|_| panicked())?
}
