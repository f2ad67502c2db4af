//! Checks that the requests of different connections take effect in the order of their arrival.
//!
//! The port's threads are blocked while the requests are sent, as those of a busy node are.

use std::sync::Barrier;

use super::users::{connect, open};
use super::*;

/// Sends each request on a connection of its own, in order, before the port can run any.
async fn send_while_busy(address: SocketAddr, requests: &[&str]) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in requests {
        let mut client = connect(address).await;
        client.check_quiet().await;
        clients.push(client);
    }
    let threads = tokio::runtime::Handle::current().metrics().num_workers();
    let barrier = Arc::new(Barrier::new(threads + 1));
    for _ in 0..threads {
        let barrier = Arc::clone(&barrier);
        tokio::spawn(async move {
            barrier.wait();
            barrier.wait();
        });
    }
    barrier.wait();
    for (client, request) in clients.iter_mut().zip(requests) {
        client.request(request).await;
    }
    barrier.wait();
    clients
}

/// Returns the last of the replies to `request`, which has one command on each line.
async fn last_reply(client: &mut Client, request: &str) -> String {
    let mut reply = String::new();
    for _ in request.lines() {
        reply = client.next_text().await;
    }
    reply
}

async fn check_order(cases: &[(&[&str], &str)]) {
    let (node, server) = open(None).await;
    for (requests, expected) in cases {
        let mut clients = send_while_busy(server.address(), requests).await;
        let mut reply = String::new();
        for (client, request) in clients.iter_mut().zip(*requests) {
            reply = last_reply(client, request).await;
        }
        assert_eq!(reply, *expected, "{requests:?}");
    }
    node.leave().await;
}

const SUBSCRIPTIONS: &[(&[&str], &str)] = &[
    (&["SUBSCRIBE a", "PUBLISH a x"], ":1"),
    (&["SUBSCRIBE b\nSUBSCRIBE c", "SUBSCRIBE c", "PUBLISH c x"], ":2"),
    (&["SSUBSCRIBE d", "SPUBLISH d x"], ":1"),
    (&["PSUBSCRIBE e*", "PUBLISH e1 x"], ":1"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_command_overtakes_that_of_another_connection() {
    check_order(SUBSCRIPTIONS).await;
    check_order(&[
        (&["SET k 1", "GET k"], "'1'"),
        (&["RPUSH l a", "RPUSH l b", "RPUSH l c", "LRANGE l 0 -1"], "['a' 'b' 'c']"),
        (&["MULTI\nINCR n\nEXEC", "MULTI\nGET n\nEXEC"], "['1']"),
        (&["FLUSHALL", "EXISTS k"], ":0"),
        (&["SET k 2", "DBSIZE"], ":1"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_message_overtakes_no_subscription_on_several_threads() {
    check_order(SUBSCRIPTIONS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_that_block_are_served_in_the_order_of_their_arrival() {
    let (node, server) = open(None).await;
    let mut clients = send_while_busy(server.address(), &["BLPOP l 0"; 3]).await;
    let mut pusher = connect(server.address()).await;
    pusher.check("RPUSH l a b c", &[":3"]).await;
    for (client, element) in clients.iter_mut().zip(["a", "b", "c"]) {
        assert_eq!(client.next_text().await, format!("['l' '{element}']"));
    }
    node.leave().await;
}
