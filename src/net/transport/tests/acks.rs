//! Tests of how often peers acknowledge.

use tokio::time::{Instant, sleep};

use super::*;

const DELAY: Duration = Duration::from_millis(1);

/// Opens a stream to a node that reads it, and replies only to an empty frame.
async fn sink(network: &MemoryNetwork) -> (FrameSender, FrameReceiver, [Transport; 2]) {
    network.set_default(Link { delay: DELAY, ..Link::default() });
    let (one, _incoming) = NodeSpec::default().start(network, 1).await;
    let (two, mut incoming) = NodeSpec::default().start(network, 2).await;
    tokio::spawn(async move {
        let mut inbound = incoming.accept().await.unwrap();
        while let Ok(Some(frame)) = inbound.receiver.receive().await {
            if frame.is_empty() {
                inbound.sender.send(frame).await.unwrap();
            }
        }
    });
    let (mut sender, mut receiver, _) = one.open(&PEER_TWO, purpose(Class::Publish)).await.unwrap();
    confirm(&mut sender, &mut receiver).await;
    sleep(Duration::from_millis(200)).await;
    (sender, receiver, [one, two])
}

async fn confirm(sender: &mut FrameSender, receiver: &mut FrameReceiver) {
    sender.send(Bytes::new()).await.unwrap();
    within_timeout(receiver.receive()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn small_messages_cause_few_acknowledgements() {
    let network = MemoryNetwork::new(1);
    let (mut sender, mut receiver, _nodes) = sink(&network).await;
    let before = network.trace().sent;
    for _ in 0..400 {
        sender.send(Bytes::from_static(b"input")).await.unwrap();
        sleep(2 * DELAY).await;
    }
    confirm(&mut sender, &mut receiver).await;
    let packets = network.trace().sent - before;
    assert!((400..480).contains(&packets), "{packets}");
}

#[tokio::test(start_paused = true)]
async fn a_sender_does_not_wait_for_the_peers_timer_after_losses() {
    let network = MemoryNetwork::new(1);
    let (mut sender, mut receiver, _nodes) = sink(&network).await;
    let block = || Bytes::from(vec![1; 100_000]);
    network.set_default(Link { delay: DELAY, loss: 0.2, ..Link::default() });
    for _ in 0..5 {
        sender.send(block()).await.unwrap();
        confirm(&mut sender, &mut receiver).await;
    }
    network.set_default(Link { delay: DELAY, ..Link::default() });
    confirm(&mut sender, &mut receiver).await;
    let begin = Instant::now();
    sender.send(block()).await.unwrap();
    confirm(&mut sender, &mut receiver).await;
    // The time is simulated. Two waits of 25 ms would exceed it.
    assert!(begin.elapsed() < 50 * DELAY, "{:?}", begin.elapsed());
}
