//! Takes new heartbeat and election times into the engine, which reads them only at its start.
//!
//! Owns when this node starts its engine again for that. Invariant: the leader is the last, and hands over first, so writes wait for
//! one planned change of leader at most. `replica/restart.rs` keeps the promises of the engine before.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::shared::Survival;
use crate::consensus::replica::restart::PROMISE_MAX;
use crate::consensus::voters::manager::hand_over;

/// How long the leader leaves the followers to start their engines again.
const RESTART: Duration = Duration::from_millis(100);

/// Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Survival>) {
    let mut changes = shared.state.followed.subscribe();
    loop {
        if !shared.engines.timing().is_for_engine(&shared.timing()) {
            retime(&shared).await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn retime(shared: &Survival) {
    if shared.is_leader() && shared.voters().len() > 1 {
        // The followers vote again once their promises are over.
        sleep(RESTART + PROMISE_MAX).await;
        let others = shared.voters().into_iter().filter(|id| *id != shared.node);
        let heir = others.min_by_key(|id| shared.answered(*id).unwrap_or(Duration::MAX));
        if let Some(heir) = heir.filter(|_| shared.is_leader()) {
            hand_over(shared, heir).await;
        }
    }
    if let Err(error) = shared.restart_engine().await {
        tracing::error!(%error, "could not take over the new heartbeat and election times");
    }
}
