//! Claims on whole nodes: partitions, dropped claims, a recovery.

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::{sleep, timeout};

use super::bound::three_by_rank;
use super::{PATIENCE, address, three};
use crate::node::*;
use crate::transport::MemoryNetwork;

/// Asks until the node has the name.
async fn claimed(node: &Node, name: &[u8]) -> Claim {
    let asking = async {
        loop {
            if let Ok(Some(claim)) = node.claim(name).await {
                return claim;
            }
            sleep(PATIENCE / 1000).await;
        }
    };
    timeout(PATIENCE, asking).await.expect("a claim in time")
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_is_cut_off_is_succeeded_and_saves_no_more() {
    for rank in [0, 2] {
        let network = MemoryNetwork::new(1);
        let (nodes, numbers) = three_by_rank(&network).await;
        let (owner, other) = (&nodes[rank], &nodes[1]);
        let (first, lock) = (claimed(owner, b"room:1").await, claimed(owner, b"lock").await);
        first.save("one".into()).await.unwrap();
        assert!(other.claim(b"room:1").await.unwrap().is_none());
        assert!(owner.claim(b"room:1").await.unwrap().is_none(), "nor does its own process get it");
        let found = other.owner(b"room:1").await.unwrap().unwrap();
        assert_eq!((found.node, found.epoch), (owner.id(), first.epoch()));
        assert_eq!(other.saved(b"room:1").await, Ok(Some("one".into())));
        let mut vacant = other.vacant(b"room:");
        assert_eq!(vacant.next().now_or_never(), None);

        network.isolate(address(numbers[rank]));
        assert_eq!(timeout(PATIENCE, vacant.next()).await.unwrap().unwrap(), "room:1");
        assert_eq!(other.vacant(b"").next().await.unwrap(), "room:1", "those that there are");
        let second = claimed(other, b"room:1").await;
        assert_eq!(second.saved(), Some(&Bytes::from("one")));
        assert!(second.epoch() > first.epoch());
        let (late, ()) = tokio::join!(first.save("late".into()), async { network.heal() });
        assert!(late.is_err());
        timeout(PATIENCE, lock.lost()).await.expect("it learns of it without asking");
        assert!(matches!(first.finish().await, Err(ClaimError::Lost { .. })));
        assert_eq!(other.owner(b"lock").await, Ok(None), "a claim does not return");
        let told = async {
            while !other.history().await.iter().any(|it| it.text.starts_with("room 1 moved from")) {
                sleep(PATIENCE / 1000).await;
            }
        };
        timeout(PATIENCE, told).await.expect("the page tells of the move");

        second.release(None).await.unwrap();
        assert_eq!(claimed(owner, b"room:1").await.saved(), Some(&Bytes::from("one")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_that_nobody_holds_is_freed() {
    let [a, b, _c] = three(&MemoryNetwork::new(1)).await;
    let claim = claimed(&a, b"n").await;
    claim.save("kept".into()).await.unwrap();
    drop(claim);
    let again = a.claim(b"n").await.unwrap().expect("it waits for the release");
    drop(again);
    let claim = claimed(&b, b"n").await;
    assert_eq!(claim.saved(), Some(&Bytes::from("kept")));
    claim.release(None).await.unwrap();
    let mut vacant = b.vacant(b"n");
    vacant.next().await.unwrap();
    assert!(a.claim(b"n").now_or_never().is_none(), "cancelled on its way");
    timeout(PATIENCE, vacant.next()).await.expect("taken, and freed again");

    let long = a.claim(&vec![0; 1 << 20]).await.unwrap_err().to_string();
    assert!(long.contains("1048576") && long.contains("cluster.key_max"), "{long}");
    let claim = claimed(&a, b"n").await;
    a.leave().await;
    timeout(PATIENCE, claim.lost()).await.expect("it ends with its node");
}

#[tokio::test(start_paused = true)]
async fn epochs_grow_over_a_recovery_that_loses_claims() {
    let network = MemoryNetwork::new(1);
    let ([survivor, _, leader], numbers) = three_by_rank(&network).await;
    claimed(&survivor, b"other").await.finish().await.unwrap();
    network.isolate(address(numbers[0]));
    let lost = claimed(&leader, b"n").await;
    let recover = async {
        while survivor.recover().await.is_err() {
            sleep(PATIENCE / 1000).await;
        }
    };
    timeout(PATIENCE, recover).await.unwrap();
    assert!(claimed(&survivor, b"n").await.epoch() > lost.epoch());
}

#[tokio::test(start_paused = true)]
async fn only_owners_that_crash_cost_a_claim_its_state() {
    for crashes in [false, true] {
        let network = MemoryNetwork::new(1);
        let first = super::node(&network, 1, &[], 1).await;
        claimed(&first, b"auction").await.release(Some("120".into())).await.unwrap();
        for number in 0..crate::keyspace::FAILURES_MAX {
            let owner = super::node(&network, number + 2, &[1], 1).await;
            let claim = claimed(&owner, b"auction").await;
            if crashes {
                owner.note_crash();
            }
            owner.leave().await;
            assert!(claim.is_lost());
        }
        assert_eq!(claimed(&first, b"auction").await.saved().is_none(), crashes);
        first.leave().await;
    }
}
