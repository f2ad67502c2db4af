//! Checks a connection whose messages wait for the counts of another node.

use quorate_net::pubsub::fixtures::{address, nodes};
use quorate_net::transport::MemoryNetwork;

use super::*;

/// Two nodes with a listener each. Nothing that the second one sends arrives.
struct Unanswered {
    network: MemoryNetwork,
    ports: Vec<Fixture>,
    listeners: Vec<Client>,
    publisher: Client,
}

impl Unanswered {
    /// Publishes two messages, of which the second is sent after the first has arrived.
    async fn publish_two() -> Self {
        let network = MemoryNetwork::new(1);
        let mut ports = Vec::new();
        let mut listeners = Vec::new();
        for node in nodes(&network, 2).await {
            let port =
                Fixture::serve(FakeNode::with_pubsub(Patterns::default(), node), |_| {}).await;
            let mut listener = port.connect().await;
            listener.check("SUBSCRIBE c", &["['subscribe' 'c' :1]"]).await;
            ports.push(port);
            listeners.push(listener);
        }
        let mut publisher = ports[0].connect().await;
        network.cut(address(2), address(1));
        for payload in ["a", "b"] {
            publisher.request(&format!("PUBLISH c {payload}")).await;
            assert_eq!(listeners[0].next_text().await, format!("['message' 'c' '{payload}']"));
        }
        Self { network, ports, listeners, publisher }
    }

    /// A count of 2 shows that the port had not given up waiting for it.
    async fn heal_and_expect(&mut self, further_replies: &[&str]) {
        self.network.heal();
        for reply in [":2", ":2"].iter().chain(further_replies) {
            assert_eq!(self.publisher.next_text().await, *reply);
        }
        assert_eq!(self.listeners[1].next_text().await, "['message' 'c' 'a']");
    }
}

#[tokio::test]
async fn a_message_does_not_wait_for_the_count_of_the_previous_one() {
    let mut test = Unanswered::publish_two().await;
    test.publisher
        .request("PUBLISH c x\nPUBLISH\nCLIENT REPLY SKIP\nPUBLISH c x\nSET k v\nPUBLISH d x\nPING")
        .await;
    let refusal = "-ERR wrong number of arguments for 'publish' command";
    test.heal_and_expect(&[":2", refusal, "+OK", ":0", "+PONG"]).await;
}

#[tokio::test]
async fn a_client_that_has_stopped_sending_gets_its_counts() {
    let mut test = Unanswered::publish_two().await;
    test.publisher.stream.shutdown().await.unwrap();
    test.heal_and_expect(&["closed"]).await;
}

#[tokio::test]
async fn a_killed_client_gets_its_counts_and_its_next_write_does_not_run() {
    let mut test = Unanswered::publish_two().await;
    test.publisher.request("SET k v").await;
    test.ports[0].connect().await.check("CLIENT KILL TYPE normal", &[":1"]).await;
    test.heal_and_expect(&["closed"]).await;
}

#[tokio::test]
async fn counts_do_not_wait_for_a_later_write() {
    let mut test = Unanswered::publish_two().await;
    let node = Arc::clone(&test.ports[0].node);
    let _brake = node.brake.write().await;
    test.publisher.request("SET k v").await;
    test.heal_and_expect(&[]).await;
}
