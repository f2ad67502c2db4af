//! Tests that a node which has stopped answers no read, and keeps no caller waiting.

use super::lease::{acquire_lease, address_of, group, leads};
use super::*;

#[tokio::test(start_paused = true)]
async fn the_lease_ends_with_the_leader() {
    for has_failed in [true, false] {
        let nodes = group(&MemoryNetwork::new(1)).await;
        let leader = nodes.iter().find(leads).unwrap();
        acquire_lease(leader).await;
        if has_failed {
            leader.consensus.abort().await;
        } else {
            leader.consensus.stop().await;
        }
        assert!(leader.consensus.confirm_read().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_pending_write_fails_at_the_stop() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    network.isolate(address_of(&nodes[0]));
    let mut pending = Box::pin(write(&nodes[0], "field", "value"));
    assert!(timeout(Duration::from_millis(100), &mut pending).await.is_err());
    nodes[0].consensus.stop().await;
    assert!(matches!(pending.await, Err(Error::Unknown)));
}
