//! Tests of byte streams between nodes: many at once, a stalled reader, and a node that dies.

use std::io::ErrorKind;

use futures_util::future::join_all;
use quorate_net::transport::MemoryNetwork;
use quorate_net::tunnel::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{TEST_TIMEOUT, exec, three_nodes};
use crate::node::*;

fn echo(node: &Node) {
    let mut listener = node.listen(b"echo").unwrap();
    tokio::spawn(async move {
        while let Some(stream) = listener.accept().await {
            let (mut from, mut to) = tokio::io::split(stream);
            tokio::spawn(async move { tokio::io::copy(&mut from, &mut to).await });
        }
    });
}

async fn assert_echo(from: &Node, to: &Node, size: usize) {
    let sent: Vec<u8> = (0..=250).cycle().skip(size % 251).take(size).collect();
    let (mut reader, mut writer) = tokio::io::split(from.connect(to.id(), b"echo").await.unwrap());
    let mut echoed = Vec::new();
    let write = async { writer.write_all(&sent).await.and(writer.shutdown().await) };
    let both = async { tokio::try_join!(write, reader.read_to_end(&mut echoed)) };
    timeout(TEST_TIMEOUT, both).await.unwrap().unwrap();
    assert!(echoed == sent, "{} of {size} bytes came back", echoed.len());
}

#[tokio::test(start_paused = true)]
async fn byte_streams_can_outnumber_the_transport_stream_limit() {
    let [a, b, _c] = three_nodes(&MemoryNetwork::new(1)).await;
    echo(&b);
    let sizes = (0..300).chain([500_000]);
    join_all(sizes.map(|size| assert_echo(&a, &b, size))).await;
    assert_echo(&b, &b, 200_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_stalls_holds_up_only_its_own_writer() {
    let [a, b, _c] = three_nodes(&MemoryNetwork::new(1)).await;
    echo(&b);
    let mut listener = b.listen(b"slow").unwrap();
    let mut stalled = Vec::new();
    for _ in 0..8 {
        let mut stream = a.connect(b.id(), b"slow").await.unwrap();
        let mut written = 0;
        while let Ok(count) = timeout(TEST_TIMEOUT / 600, stream.write(&[7; 10_000])).await {
            written += count.unwrap();
        }
        assert_eq!(written, 64 * 1024);
        stalled.push(stream);
    }
    assert_echo(&a, &b, 100_000).await;
    exec(&a, "SET k v").await;
    drop(stalled);
    let mut stream = listener.accept().await.unwrap();
    let mut read = Vec::new();
    timeout(TEST_TIMEOUT, stream.read_to_end(&mut read)).await.unwrap().unwrap();
    assert_eq!((stream.peer(), read.len()), (a.id(), 64 * 1024));
    assert_eq!(stream.write(b"x").await.unwrap_err().kind(), ErrorKind::BrokenPipe);
}

#[tokio::test(start_paused = true)]
async fn failures_report_their_cause_and_the_link_reconnects() {
    let network = MemoryNetwork::new(1);
    let mut nodes = three_nodes(&network).await;
    // The session of a leader would end only after an election, and so perhaps after the dial.
    nodes.sort_by_key(|node| node.consensus().status().role != quorate_cluster::Role::Leader);
    let [a, b, _c] = nodes;
    echo(&b);
    assert!(matches!(b.listen(b"echo"), Err(Error::Refused(_))));
    assert!(matches!(b.listen(&[0; 256]), Err(Error::Refused(text)) if text.contains("255")));
    let no_listener = a.connect(b.id(), b"other").await;
    assert!(matches!(no_listener, Err(Error::Refused(text)) if text.contains("nobody listens")));
    assert!(matches!(a.connect(NodeId::from_random(5), b"echo").await, Err(Error::Unreachable(_))));

    let mut stream = a.connect(b.id(), b"echo").await.unwrap();
    let mut events = b.events();
    network.isolate(b.address());
    let broken = timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap().unwrap_err();
    assert_eq!(broken.kind(), ErrorKind::ConnectionReset);
    let result = timeout(TEST_TIMEOUT, a.connect(b.id(), b"echo")).await.unwrap();
    assert!(
        matches!(&result, Err(Error::Unreachable(text)) if text.contains("no member")),
        "{result:?}"
    );
    network.heal();
    let renewed =
        async { while !matches!(events.next().await, Some(Event::SessionRenewed { .. })) {} };
    timeout(TEST_TIMEOUT, renewed).await.unwrap();
    assert_echo(&a, &b, 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_link_outside_the_mesh_lasts_as_long_as_its_streams() {
    let network = MemoryNetwork::new(1);
    let [one, two] = [1, 2].map(|number| super::node(&network, number, &[], 1));
    // Two clusters of one node have nothing else to say to each other.
    let one = one.await;
    let two = two.await;
    tokio::join!(one.ready(), two.ready());
    one.0.handles.transport.set_in_mesh(false);
    echo(&two);
    let peer = quorate_net::transport::Peer { id: Some(two.id()), address: two.address() };
    let minute = || tokio::time::sleep(std::time::Duration::from_secs(60));
    for _ in quorate_base::tier::seeds(2) {
        let mut stream = one.0.streams.tunnels().connect(two.id(), &peer, b"echo").await.unwrap();
        minute().await;
        stream.write_u8(7).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
        drop(stream);
        minute().await;
        assert!(one.0.handles.transport.links().is_empty());
    }
}
