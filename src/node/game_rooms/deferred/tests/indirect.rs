//! Tests that a room's player count, which its process may keep in memory, also reaches indirect
//! readers: live views, caching clients, notifications, scripts and local reads.

use bytes::Bytes;
use quorate_data::command::{ClusterCommand, Command};
use quorate_data::keyspace::Flags;

use super::*;
use crate::node::Consistency;
use crate::node::follow::{PageReceiver, follow_key};

/// Checks that the owner writes its count before it is due, and defers no other.
async fn assert_recalled(owner: &Node) {
    sleep(DEFER_MAX / 3).await;
    assert_eq!(logged(owner).await, [row(2)]);
    assert!(!owner.counts().defer_count(&row(3)));
}

async fn next_listing(pages: &mut PageReceiver) -> Option<Bytes> {
    let (mut page, _permit) = timeout(TEST_TIMEOUT, pages.recv()).await.unwrap().unwrap();
    page.fields.pop()?.value
}

#[tokio::test(start_paused = true)]
async fn a_follower_gets_every_count() {
    for reader in [0, 4] {
        let nodes = fleet(&MemoryNetwork::new(1)).await;
        assert!(defers(&nodes[3], 2).await);
        let (_, mut pages) = follow_key(&nodes[reader], (0, ROOMS_KEY.into())).await.unwrap();
        assert_eq!(next_listing(&mut pages).await, Some(row(2).bytes()));
        forget_readers(&nodes).await;
        assert!(!defers(&nodes[3], 3).await);
        assert_eq!(next_listing(&mut pages).await, Some(row(1).bytes()));
    }
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_was_away_when_a_follower_came_stops_deferring() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    let owner = &nodes[3];
    assert!(defers(owner, 2).await);
    owner.stall_program(Instant::now());
    sleep(DEFER_MAX / 5).await;
    let (_, mut pages) = follow_key(&nodes[0], (0, ROOMS_KEY.into())).await.unwrap();
    assert_eq!(next_listing(&mut pages).await, None);
    owner.resume_program().await;
    assert_recalled(owner).await;
}

#[tokio::test(start_paused = true)]
async fn tracking_and_notifications_end_deferring() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    let owner = &nodes[3];
    assert!(defers(owner, 2).await);
    let tracker = nodes[1].caching().track();
    assert_recalled(owner).await;
    drop(tracker);
    forget_readers(&nodes).await;

    let flags: Flags = "Kh".parse().unwrap();
    assert!(defers(owner, 2).await);
    nodes[1].set_notify_flags(flags);
    assert_recalled(owner).await;
    nodes[1].set_notify_flags(Flags::from_bits(0));
    forget_readers(&nodes).await;

    assert!(defers(owner, 2).await);
    nodes[4].command(Command::Cluster(ClusterCommand::Notify(flags.bits()))).await.unwrap();
    assert_eq!(logged(owner).await, [row(2)]);
}

#[tokio::test(start_paused = true)]
async fn stored_code_that_names_the_listings_is_a_reader() {
    let nodes = fleet(&MemoryNetwork::new(1)).await;
    let script = "return redis.call('HGET', 'roomcaches', 'r')";
    let library = format!("#!lua name=l\nredis.register_function('f', function() {script} end)");
    for (kind, code) in [("SCRIPT", script), ("FUNCTION", library.as_str())] {
        assert!(defers(&nodes[3], 2).await);
        let words = [kind, "LOAD", code].map(|it| Bytes::from(it.to_owned()));
        nodes[4].command(Command::parse(&words).unwrap()).await.unwrap();
        assert_eq!(logged(&nodes[0]).await, [row(2)], "{kind}");
        forget_readers(&nodes).await;
        assert!(!defers(&nodes[3], 2).await, "{kind}");
        exec(&nodes[0], &format!("{kind} FLUSH")).await;
        forget_readers(&nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_local_read_gets_the_counts_but_does_not_depend_on_their_owner() {
    let network = MemoryNetwork::new(1);
    let nodes = fleet(&network).await;
    let requests = [Request::One(Operation::new(0, command("HGET roomcaches r")))];
    for (reader, expected) in [(0, 2), (4, 2), (0, 1)] {
        assert!(defers(&nodes[3], 2).await);
        sleep(PAUSE * 10).await;
        if expected == 1 {
            network.isolate(address(4));
        }
        let replies = nodes[reader].read(&requests, Consistency::Local).await;
        assert_eq!(replies, Ok(vec![Reply::Bulk(row(expected).bytes())]));
        sleep(DEFER_MAX / 5).await;
        forget_readers(&nodes).await;
    }
}
