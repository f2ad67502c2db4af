//! Tests of claims (named locks with a saved state) when the network is partitioned, a claim is
//! dropped, or the cluster is recovered.

use bytes::Bytes;
use futures_util::FutureExt;
use quorate_net::transport::MemoryNetwork;
use tokio::time::{sleep, timeout};

use super::bound::three_leader_last;
use super::{TEST_TIMEOUT, address, three_nodes};
use crate::node::*;

/// Retries until `node` owns `name`.
async fn acquire(node: &Node, name: &[u8]) -> Claim {
    let retry = async {
        loop {
            if let Ok(Some(claim)) = node.claim(name).await {
                return claim;
            }
            sleep(TEST_TIMEOUT / 1000).await;
        }
    };
    timeout(TEST_TIMEOUT, retry).await.expect("a claim in time")
}

#[tokio::test(start_paused = true)]
async fn an_isolated_owner_is_replaced_and_cannot_save() {
    for rank in [0, 2] {
        let network = MemoryNetwork::new(1);
        let (nodes, numbers) = three_leader_last(&network).await;
        let owner = &nodes[rank];
        let other = &nodes[1];
        let first = acquire(owner, b"room:1").await;
        let lock = acquire(owner, b"lock").await;
        first.save("one".into()).await.unwrap();
        assert!(other.claim(b"room:1").await.unwrap().is_none());
        assert!(owner.claim(b"room:1").await.unwrap().is_none(), "nor does its own process get it");
        let current = other.owner(b"room:1").await.unwrap().unwrap();
        assert_eq!((current.node, current.epoch), (owner.id(), first.epoch()));
        assert_eq!(other.saved(b"room:1").await, Ok(Some("one".into())));
        let mut vacant = other.vacant(b"room:");
        assert_eq!(vacant.next().now_or_never(), None);

        network.isolate(address(numbers[rank]));
        assert_eq!(timeout(TEST_TIMEOUT, vacant.next()).await.unwrap().unwrap(), "room:1");
        assert_eq!(other.vacant(b"").next().await.unwrap(), "room:1", "those that there are");
        let second = acquire(other, b"room:1").await;
        assert_eq!(second.saved(), Some(&Bytes::from("one")));
        assert!(second.epoch() > first.epoch());
        let (late, ()) = tokio::join!(first.save("late".into()), async { network.heal() });
        assert!(late.is_err());
        timeout(TEST_TIMEOUT, lock.lost()).await.expect("it learns of it without asking");
        assert!(matches!(first.finish().await, Err(ClaimError::Lost { .. })));
        assert_eq!(other.owner(b"lock").await, Ok(None), "a claim does not return");
        let move_recorded = async {
            while !other.history().await.iter().any(|it| it.text.starts_with("room 1 moved from")) {
                sleep(TEST_TIMEOUT / 1000).await;
            }
        };
        timeout(TEST_TIMEOUT, move_recorded).await.expect("the page tells of the move");

        second.release(None).await.unwrap();
        assert_eq!(acquire(owner, b"room:1").await.saved(), Some(&Bytes::from("one")));
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_and_cancelled_claims_are_released() {
    let [a, b, _c] = three_nodes(&MemoryNetwork::new(1)).await;
    let claim = acquire(&a, b"n").await;
    claim.save("kept".into()).await.unwrap();
    drop(claim);
    let reclaimed = a.claim(b"n").await.unwrap().expect("it waits for the release");
    drop(reclaimed);
    let claim = acquire(&b, b"n").await;
    assert_eq!(claim.saved(), Some(&Bytes::from("kept")));
    claim.release(None).await.unwrap();
    let mut vacant = b.vacant(b"n");
    vacant.next().await.unwrap();
    assert!(a.claim(b"n").now_or_never().is_none(), "cancelled on its way");
    timeout(TEST_TIMEOUT, vacant.next()).await.expect("taken, and freed again");

    let error = a.claim(&vec![0; 1 << 20]).await.unwrap_err().to_string();
    assert!(error.contains("1048576") && error.contains("cluster.key_max"), "{error}");
    let claim = acquire(&a, b"n").await;
    a.leave().await;
    timeout(TEST_TIMEOUT, claim.lost()).await.expect("it ends with its node");
}

#[tokio::test(start_paused = true)]
async fn epochs_grow_over_a_recovery_that_loses_claims() {
    let network = MemoryNetwork::new(1);
    let ([survivor, _, leader], numbers) = three_leader_last(&network).await;
    acquire(&survivor, b"other").await.finish().await.unwrap();
    network.isolate(address(numbers[0]));
    let lost = acquire(&leader, b"n").await;
    let recover = async {
        while survivor.recover().await.is_err() {
            sleep(TEST_TIMEOUT / 1000).await;
        }
    };
    timeout(TEST_TIMEOUT, recover).await.unwrap();
    assert!(acquire(&survivor, b"n").await.epoch() > lost.epoch());
}

#[tokio::test(start_paused = true)]
async fn a_claim_is_given_up_only_after_repeated_crashes() {
    for crashes in [false, true] {
        let network = MemoryNetwork::new(1);
        let first = super::node(&network, 1, &[], 1).await;
        acquire(&first, b"auction").await.release(Some("120".into())).await.unwrap();
        for number in 0..quorate_data::keyspace::FAILURES_MAX {
            let owner = super::node(&network, number + 2, &[1], 1).await;
            let claim = acquire(&owner, b"auction").await;
            if crashes {
                owner.note_crash();
            }
            owner.leave().await;
            assert!(claim.is_lost());
        }
        let claim = acquire(&first, b"auction").await;
        assert_eq!((claim.is_given_up(), claim.saved()), (crashes, Some(&"120".into())));
        first.leave().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_save_wins_whatever_happened_to_the_base_of_its_delta() {
    use quorate_data::command::{ClaimCommand, Command};
    let network = MemoryNetwork::new(1);
    let (nodes, _) = three_leader_last(&network).await;
    let claim = acquire(&nodes[0], b"n").await;
    let state = |number: usize| Bytes::from("x".repeat(number) + &"state".repeat(200));
    let expect = async |number| assert_eq!(nodes[1].saved(b"n").await, Ok(Some(state(number))));
    claim.save(state(1)).await.unwrap();
    tokio::try_join!(claim.save(state(2)), claim.save(state(3))).unwrap();
    expect(3).await;
    assert_eq!(claim.save(state(4)).now_or_never(), None);
    claim.save(state(3)).await.unwrap();
    expect(3).await;

    let unseen = ClaimCommand::Save { name: "n".into(), epoch: claim.epoch(), state: state(5) };
    nodes[0].command(Command::Claim(unseen)).await.unwrap();
    let revision = || nodes[0].consensus().with_state(quorate_data::keyspace::Keyspace::revision);
    let before = revision();
    claim.save(state(6)).await.unwrap();
    assert_eq!(revision() - before, 2, "a refused delta, then a full save");
    expect(6).await;
    claim.release(Some(state(7))).await.unwrap();
    assert!(claim.is_lost());
    assert_eq!(acquire(&nodes[1], b"n").await.saved(), Some(&state(7)));
}
