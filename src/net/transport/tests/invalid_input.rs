//! Tests that invalid input from non-members and members is cheap to reject and harmless.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::notice::Kind;
use super::*;

/// Starts two nodes, of which the second echoes.
async fn pair() -> (MemoryNetwork, Transport, Transport) {
    let network = MemoryNetwork::new(1);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (two, incoming) = NodeSpec::default().start(&network, 2).await;
    echo(incoming);
    (network, one, two)
}

/// Dials node 2 as a member would, and leaves the hello to the test.
async fn dial_raw(one: &Transport) -> quinn::Connection {
    let shared = &one.0.0;
    within_timeout(
        shared
            .port
            .endpoint
            .connect_with(shared.certificates.client(), address(2), &shared.name)
            .unwrap(),
    )
    .await
    .unwrap()
}

#[tokio::test(start_paused = true)]
async fn random_packets_open_no_connection() {
    let (network, one, two) = pair().await;
    let mut rng = StdRng::seed_from_u64(7);
    for round in 0..2_000_u32 {
        let length = rng.random_range(0..1_400);
        let mut bytes: Vec<u8> = (0..length).map(|_| rng.random()).collect();
        if round % 3 == 0 && bytes.len() > 20 {
            // Imitate a QUIC Initial packet.
            bytes[..6].copy_from_slice(&[0xc3, 0, 0, 0, 1, 8]);
            bytes.resize(1_200, 0);
        }
        network.send(address(99), address(2), &bytes);
        if round % 100 == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    assert_eq!(two.0.0.port.endpoint.open_connections(), 0);
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn handshakes_that_never_end_are_counted_and_given_up() {
    let network = MemoryNetwork::new(1);
    let config = Config { handshakes_per_ip_max: 2, ..Config::default() };
    let (_two, incoming) = NodeSpec { config, ..NodeSpec::default() }.start(&network, 2).await;
    echo(incoming);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    // Connections that never say hello.
    let _silent = (dial_raw(&one).await, dial_raw(&one).await);
    let error = within_timeout(ping(&one, &PEER_TWO)).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    assert!(error.to_string().contains("handshakes"), "{error}");
    tokio::time::sleep(Config::default().handshake_timeout).await;
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nonsense_instead_of_a_hello_is_refused() {
    let (_network, one, two) = pair().await;
    for nonsense in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0, 0, 0, 2, 1, 1], &[0, 0, 0, 4, 0, 1, 0, 1]]
    {
        let connection = dial_raw(&one).await;
        let (mut stream, _answers) = connection.open_bi().await.unwrap();
        stream.write_all(nonsense).await.unwrap();
        within_timeout(connection.closed()).await;
    }
    assert!(two.0.0.warnings.has_warned(address(1), Kind::Hello));
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nonsense_after_a_good_hello_ends_the_link_and_nothing_else() {
    let (_network, one, two) = pair().await;
    for nonsense in [&b"\xff\xff\xff\xff and more"[..], b"\x00\x00\x00\x03abc", b"\x00\x00\x00\x00"]
    {
        within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
        let link = one.0.0.links.up_links().pop().unwrap();
        let (mut stream, _answers) = link.connection.open_bi().await.unwrap();
        stream.write_all(nonsense).await.unwrap();
        let error = within_timeout(link.connection.closed()).await;
        assert!(matches!(error, quinn::ConnectionError::ApplicationClosed(_)), "{error:?}");
    }
    assert!(two.0.0.warnings.has_warned(address(1), Kind::Malformed));
    within_timeout(ping(&one, &PEER_TWO)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn frames_over_the_limit_are_refused_on_both_ends_with_both_numbers() {
    let network = MemoryNetwork::new(1);
    let mut config = Config::default();
    config.frame_max.publish = bytesize::ByteSize::b(1_000);
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (_two, mut incoming) = NodeSpec { config, ..NodeSpec::default() }.start(&network, 2).await;

    let (mut sender, _receiver, _) =
        within_timeout(one.open(&PEER_TWO, purpose(Class::Publish))).await.unwrap();
    sender.send(Bytes::from(vec![0; 1_000])).await.unwrap();
    sender.send(Bytes::from(vec![0; 1_001])).await.unwrap();
    let mut inbound = within_timeout(incoming.accept()).await.unwrap();
    assert_eq!(within_timeout(inbound.receiver.receive()).await.unwrap().unwrap().len(), 1_000);
    let error = within_timeout(inbound.receiver.receive()).await.unwrap_err().to_string();
    assert_eq!(error, "publish frame of 1001 bytes exceeds the limit of 1000 bytes");
    assert!(within_timeout(inbound.receiver.receive()).await.is_err());

    let error = inbound.sender.send(Bytes::from(vec![0; 1_001])).await.unwrap_err();
    assert!(matches!(error, Error::TooLarge { size: 1_001, limit: 1_000, .. }), "{error:?}");
    inbound.sender.send(Bytes::from(vec![0; 1_000])).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_claimed_length_allocates_nothing() {
    let (_network, one, two) = pair().await;
    let (sender, _receiver, _) =
        within_timeout(one.open(&PEER_TWO, purpose(Class::Append))).await.unwrap();
    drop(sender);
    let link = one.0.0.links.up_links().pop().unwrap();
    let (mut stream, _answers) = link.connection.open_bi().await.unwrap();
    stream.write_all(&0x7fff_ffff_u32.to_be_bytes()).await.unwrap();
    within_timeout(link.connection.closed()).await;
    drop(two);
}

/// Runs calls over a lossy network. Returns the trace without the nondeterministic payload hash.
async fn conversation(rng_seed: u64) -> Trace {
    let network = MemoryNetwork::new(rng_seed);
    network.set_default(Link { loss: 0.1, jitter: Duration::from_millis(3), ..Link::default() });
    let (one, _incoming) = NodeSpec::default().start(&network, 1).await;
    let (_two, incoming) = NodeSpec::default().start(&network, 2).await;
    echo(incoming);
    for n in 0..200_usize {
        let request = Bytes::from(vec![1; n * 50]);
        let answer =
            one.call(&PEER_TWO, purpose(Class::Forward), request, 6 * TIMEOUT).await.unwrap();
        assert_eq!(answer.len(), n * 50);
    }
    Trace { contents: 0, ..network.trace() }
}

#[test]
fn the_same_seed_gives_the_same_packets() {
    // Use a fresh runtime per run, so that every run starts at the same clock time.
    let run = |rng_seed| {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(conversation(rng_seed))
    };
    let first = run(5);
    assert_eq!(first, run(5));
    assert_ne!(first, run(6));
    assert!(first.lost > 20, "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn faults_follow_the_seed() {
    let run = |seed| {
        let network = MemoryNetwork::new(seed);
        network.set_default(Link { loss: 0.3, duplication: 0.2, ..Link::default() });
        for n in 0..1_000_u16 {
            network.send(address(1), address(2), &n.to_be_bytes());
        }
        network.trace()
    };
    let first = run(5);
    assert_eq!(first, run(5));
    assert_ne!(first, run(6));
    assert!((200..400).contains(&first.lost), "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn unvalidated_address_allocates_no_connection() {
    let (network, one, two) = pair().await;
    // Simulate a spoofed source address: replies never arrive.
    network.cut(address(2), address(1));
    let dial = tokio::spawn(async move { ping(&one, &PEER_TWO).await });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(network.trace().sent > 2, "both have sent");
    assert_eq!(two.0.0.port.endpoint.open_connections(), 0);
    assert!(matches!(within_timeout(dial).await.unwrap(), Err(Error::Unreachable { .. })));
}
