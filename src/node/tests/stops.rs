//! Tests of what happens to byte streams and messages while a node is silent, as when its process
//! is paused.
//!
//! The pauses are long enough to suspend a link, to end the node's session, and to close a
//! connection.

use std::future::pending;
use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use quorate_net::pubsub::{Delivery, Kind, Subscriber};
use quorate_net::transport::MemoryNetwork;
use quorate_net::tunnel::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::{TEST_TIMEOUT, address, config, start, three_nodes};
use crate::node::*;

const LENGTHS: [Duration; 3] =
    [Duration::from_millis(1_800), Duration::from_secs(8), Duration::from_secs(40)];
const STEP: Duration = Duration::from_millis(100);
const MARGIN: Duration = Duration::from_secs(2);

/// Silences node 2 for `length`, from one second on.
async fn silence(network: &MemoryNetwork, length: Duration) {
    sleep(MARGIN / 2).await;
    network.isolate(address(2));
    sleep(length).await;
    network.heal();
}

fn steps(length: Duration) -> u64 {
    u64::try_from((length + MARGIN).as_millis() / STEP.as_millis()).unwrap()
}

async fn pair(from: &Node, to: &Node) -> [ByteStream; 2] {
    let mut listener = to.listen(b"pair").unwrap();
    [from.connect(to.id(), b"pair").await.unwrap(), listener.accept().await.unwrap()]
}

/// Writes `count` numbers, and expects the same from the other end.
async fn exchange(stream: &mut ByteStream, count: u64) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let write = async {
        for number in 0..count {
            // Large enough to need confirmations and credit.
            writer.write_all(&number.to_be_bytes().repeat(128)).await.unwrap();
            sleep(STEP).await;
        }
    };
    let read = async {
        let mut block = vec![0; 8 * 128];
        for number in 0..count {
            reader.read_exact(&mut block).await.unwrap();
            assert_eq!(block, number.to_be_bytes().repeat(128));
        }
    };
    timeout(TEST_TIMEOUT * 2, async { tokio::join!(write, read) }).await.unwrap();
}

async fn assert_broken(stream: &mut ByteStream) {
    let error = timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn resumable_streams_lose_nothing_while_either_end_is_silent() {
    let network = MemoryNetwork::new(1);
    let [a, b, _c] = three_nodes(&network).await;
    let [mut one, mut two] = pair(&a, &b).await;
    let [mut three, mut four] = pair(&b, &a).await;
    for stream in [&one, &two, &three, &four] {
        stream.set_resumable(pending);
    }
    for length in LENGTHS {
        let streams = [&mut one, &mut two, &mut three, &mut four];
        let all = futures_util::future::join_all(streams.map(|it| exchange(it, steps(length))));
        tokio::join!(all, silence(&network, length));
        assert!(!one.is_paused() && !two.is_paused());
    }
}

#[tokio::test(start_paused = true)]
async fn other_streams_of_a_paused_link_fail_at_both_ends() {
    let network = MemoryNetwork::new(2);
    let [a, b, _c] = three_nodes(&network).await;
    let [mut near, mut far] = pair(&a, &b).await;
    let [mut plain, mut half] = pair(&a, &b).await;
    for stream in [&near, &far, &half] {
        stream.set_resumable(pending);
    }
    network.isolate(address(2));
    let since = Instant::now();
    assert_broken(&mut plain).await;
    assert!(since.elapsed() < Duration::from_millis(2_200), "{:?}", since.elapsed());
    assert!(near.is_paused());
    network.heal();
    assert_broken(&mut half).await;
    tokio::join!(exchange(&mut near, 3), exchange(&mut far, 3));
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_one_end_gives_up_fails_at_both() {
    for quitter in 0..2 {
        let network = MemoryNetwork::new(3);
        let [a, b, _c] = three_nodes(&network).await;
        let mut ends = pair(&a, &b).await;
        ends[quitter].set_resumable(|| async {});
        ends[1 - quitter].set_resumable(pending);
        network.isolate(address(2));
        let since = Instant::now();
        assert_broken(&mut ends[quitter]).await;
        assert!(since.elapsed() < Duration::from_millis(2_200), "{:?}", since.elapsed());
        network.heal();
        sleep(Duration::from_secs(10)).await;
        let [mut near, mut far] = pair(&a, &b).await;
        assert_broken(&mut ends[1 - quitter]).await;
        tokio::join!(exchange(&mut near, 3), exchange(&mut far, 3));
    }
}

async fn subscribe(node: &Node, channel: &[u8]) -> Subscriber {
    let subscriber = node.subscriber();
    subscriber.subscribe(Kind::Channel, channel).unwrap().in_effect().await;
    subscriber
}

fn publish(node: &Node, channel: &[u8], number: u64) {
    let payload = Bytes::from(number.to_be_bytes().repeat(128));
    drop(node.pubsub().publish(Kind::Channel, channel, payload, false).unwrap());
}

/// Returns the numbers that arrive up to `last`, and the sum of the counted losses.
async fn receive_until(subscriber: &Subscriber, last: u64) -> (Vec<u64>, u64) {
    let mut numbers = Vec::new();
    let mut lost = 0;
    while numbers.last() != Some(&last) {
        match timeout(TEST_TIMEOUT, subscriber.receive()).await.unwrap().unwrap() {
            Delivery::Message(message) => {
                numbers.push(u64::from_be_bytes(*message.payload.first_chunk().unwrap()));
            }
            Delivery::Lost(loss) => lost += loss.count.unwrap_or(0),
        }
    }
    (numbers, lost)
}

#[tokio::test(start_paused = true)]
async fn messages_to_and_from_a_silent_node_arrive_once_and_in_order() {
    let network = MemoryNetwork::new(4);
    let [a, b, _c] = three_nodes(&network).await;
    let subscribers = [subscribe(&a, b"to a").await, subscribe(&b, b"to b").await];
    for length in LENGTHS {
        let count = steps(length);
        let publishing = async {
            for number in 0..count {
                publish(&a, b"to b", number);
                publish(&b, b"to a", number);
                sleep(STEP).await;
            }
        };
        tokio::join!(publishing, silence(&network, length));
        for subscriber in &subscribers {
            let received = receive_until(subscriber, count - 1).await;
            assert_eq!(received, ((0..count).collect(), 0), "{length:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn messages_beyond_the_bound_of_an_absent_node_are_counted_as_lost() {
    let network = MemoryNetwork::new(5);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let mut config = config(number, &[1, 2, 3], 3);
        config.pubsub.message_max = bytesize::ByteSize::kib(16);
        config.pubsub.outbox_max = bytesize::ByteSize::kib(64);
        nodes.push(start(&network, number, config).await);
    }
    futures_util::future::join_all(nodes.iter().map(Node::ready)).await;
    let subscriber = subscribe(&nodes[1], b"news").await;
    let idle = nodes[1].subscriber();
    network.isolate(address(2));
    sleep(Duration::from_secs(8)).await;
    (0..200).for_each(|number| publish(&nodes[0], b"news", number));
    network.heal();
    sleep(Duration::from_secs(10)).await;
    publish(&nodes[0], b"news", 200);
    let (numbers, lost) = receive_until(&subscriber, 200).await;
    assert!(numbers.is_sorted_by(|a, b| a < b) && (50..=64).contains(&numbers.len()));
    assert_eq!(numbers.len() as u64 + lost, 201);
    assert_eq!(idle.try_receive(), Ok(None), "who listens to nothing misses nothing");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn messages_for_a_node_that_stays_away_are_dropped_and_reported() {
    let network = MemoryNetwork::new(6);
    let [a, b, _c] = three_nodes(&network).await;
    let subscriber = subscribe(&b, b"news").await;
    network.isolate(address(2));
    publish(&a, b"news", 0);
    sleep(Duration::from_secs(70)).await;
    network.heal();
    sleep(Duration::from_secs(15)).await;
    publish(&a, b"news", 1);
    assert!(matches!(subscriber.try_receive(), Ok(Some(Delivery::Lost(_)))));
    assert_eq!(receive_until(&subscriber, 1).await.0, [1]);
}
