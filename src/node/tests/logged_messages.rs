//! Tests that the messages which scripts and transactions publish reach the subscribers on all
//! nodes.
//!
//! In these clusters, the Raft log and the direct message streams differ in speed.

use std::time::Duration;

use bytes::Bytes;
use quorate_data::command::{Command, Reply};
use quorate_net::pubsub::{Kind, Subscriber};
use quorate_net::transport::{Link, MemoryNetwork};
use tokio::time::timeout;

use super::{TEST_TIMEOUT, exec, run, three_nodes};
use crate::node::Node;

fn set_and_publish(value: &str) -> Command {
    let script = "redis.call('set', 'k', ARGV[1]) return redis.call('publish', 'c', ARGV[1])";
    Command::parse(&["eval", script, "0", value].map(|word| Bytes::from(word.to_owned()))).unwrap()
}

/// Returns the leader and the two followers.
pub(super) fn by_role(nodes: &[Node; 3]) -> (&Node, &Node, &Node) {
    let leader = nodes[0].status().raft.leader.expect("a leader");
    let (leaders, followers): (Vec<_>, Vec<_>) = nodes.iter().partition(|n| n.id() == leader);
    (leaders[0], followers[0], followers[1])
}

pub(super) async fn listen(node: &Node) -> Subscriber {
    let subscriber = node.subscriber();
    subscriber.subscribe(Kind::Channel, b"c").unwrap().in_effect().await;
    subscriber
}

async fn next(subscriber: &Subscriber) -> Bytes {
    let delivery = timeout(TEST_TIMEOUT, subscriber.receive()).await.expect("a message in time");
    delivery.unwrap().message().expect("nothing is missing").payload
}

fn slow_link() -> Link {
    Link { delay: Duration::from_millis(20), ..Link::default() }
}

#[tokio::test(start_paused = true)]
async fn script_messages_arrive_in_write_order_on_every_node() {
    let network = MemoryNetwork::new(1);
    let nodes = three_nodes(&network).await;
    let (leader, one, other) = by_role(&nodes);
    network.set_link(one.address(), other.address(), slow_link());
    network.set_link(other.address(), one.address(), slow_link());
    let subscribers = [listen(leader).await, listen(one).await, listen(other).await];
    for _ in 0..20 {
        let replies =
            tokio::join!(run(one, set_and_publish("a")), run(other, set_and_publish("b")));
        assert_eq!(replies, (Ok(Reply::Integer(0)), Ok(Reply::Integer(0))));
        let state = exec(leader, "GET k").await;
        for subscriber in &subscribers {
            let first = next(subscriber).await;
            let last = next(subscriber).await;
            assert_ne!(first, last);
            assert_eq!(Reply::Bulk(last), state);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_direct_message_does_not_overtake_that_of_a_script() {
    let network = MemoryNetwork::new(2);
    let nodes = three_nodes(&network).await;
    let (leader, writer, reader) = by_role(&nodes);
    network.set_link(leader.address(), reader.address(), slow_link());
    let subscribers = [listen(writer).await, listen(reader).await];
    for _ in 0..20 {
        run(writer, set_and_publish("first")).await.unwrap();
        drop(writer.publish(Kind::Channel, b"c", "second".into()).unwrap());
        for subscriber in &subscribers {
            assert_eq!([next(subscriber).await, next(subscriber).await], ["first", "second"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_script_message_is_delivered_even_if_the_caller_cancels() {
    let network = MemoryNetwork::new(3);
    let nodes = three_nodes(&network).await;
    let (leader, writer, reader) = by_role(&nodes);
    network.set_link(writer.address(), leader.address(), slow_link());
    let subscriber = listen(reader).await;
    let result = timeout(Duration::from_millis(10), run(writer, set_and_publish("a"))).await;
    assert!(result.is_err());
    assert_eq!(next(&subscriber).await, "a");
}
