//! Tests of long query answers while subscriptions change.
//!
//! A name that has a subscriber throughout must be in the answer once.

use super::*;

/// Number of channels per node that stay subscribed throughout.
const STABLE_CHANNELS: usize = 20_000;

fn stable_channel(node: u8, number: usize) -> String {
    format!("stays:{node}:{number:06}")
}

#[tokio::test(start_paused = true)]
async fn no_staying_channel_is_missed_while_others_come_and_go() {
    let network = MemoryNetwork::new(11);
    let nodes = nodes(&network, 2).await;
    let (subscribers, churners): (Vec<_>, Vec<_>) =
        nodes.iter().map(|node| (node.subscriber(), node.subscriber())).unzip();
    let mut expected = Vec::new();
    for (subscriber, node) in subscribers.iter().zip(1..) {
        // Interleave transient channels with the stable ones.
        let churner = &churners[usize::from(node) - 1];
        for number in 0..STABLE_CHANNELS {
            if number % 4 == 0 {
                listen(churner, Kind::Channel, &format!("goes:{number}"));
            }
            listen(subscriber, Kind::Channel, &stable_channel(node, number));
            expected.push(Bytes::from(stable_channel(node, number)));
        }
    }
    expected.sort();
    let churn = async {
        // Bounded, because the paused clock advances only when all tasks are idle.
        for number in 0..3_000 {
            for churner in &churners {
                let _was_there =
                    churner.unsubscribe(Kind::Channel, format!("goes:{number}").as_bytes());
                listen(churner, Kind::Channel, &format!("goes:{}", number + STABLE_CHANNELS));
            }
            if number % 7 == 0 {
                tokio::task::yield_now().await;
            }
        }
        std::future::pending().await
    };
    let pattern = Some(Bytes::from_static(b"*stays:?:*"));
    let names = tokio::select! {
        names = nodes[0].channels(Kind::Channel, pattern) => names,
        () = churn => unreachable!("it only makes a stir"),
    };
    assert_eq!(names.len(), expected.len());
    assert!(names == expected);
}
