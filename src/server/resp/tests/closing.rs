//! What clients get when the port closes.

use super::*;

/// Closes the port while the node works on `request`, for longer than any other command may take.
/// Returns the client's replies, and the node.
async fn close_during(request: &str, refusal: Option<node::Error>) -> (Vec<String>, Arc<FakeNode>) {
    let fixture = Fixture::open().await;
    let mut client = fixture.connect().await;
    let mut reader = fixture.connect().await;
    client.check("RPUSH jobs a", &[":1"]).await;
    let Fixture { server, node } = fixture;
    let running = || node.batches.lock().len() + node.waits.load(Ordering::SeqCst);
    let brake = node.brake.write().await;
    client.request(request).await;
    wait_until("the write", || running() == 2).await;
    reader.request("GET other").await;
    wait_until("the read", || running() == 3).await;
    client.request("INCR late").await;
    let shutdown = tokio::spawn(server.shutdown());
    assert_eq!(reader.next_text().await, "closed", "a read only gets the grace");
    *node.refusal.lock() = refusal;
    drop(brake);
    timeout(TIMEOUT, shutdown).await.unwrap().unwrap();
    let mut replies = Vec::new();
    while let Some(reply) = client.next().await {
        replies.push(text(&reply));
    }
    (replies, node)
}

#[tokio::test]
async fn running_writes_are_answered_and_later_commands_have_no_effect() {
    let check = async |request: &str, expected: &[&str]| {
        let (replies, node) = close_during(request, None).await;
        assert_eq!(replies, expected, "{request}");
        let exists =
            quorate_data::command::Command::parse(&["EXISTS".into(), "late".into()]).unwrap();
        assert_eq!(node.apply(&Request::One(Operation::new(0, exists))), Reply::Integer(0));
    };
    tokio::join!(
        check("INCR n", &[":1"]),
        check("GET n\nINCR n\nINCR n\nPING\nINCR late", &["nil", ":1", ":2"]),
        check("MULTI\nINCR n\nEXEC\nINCR late", &["+OK", "+QUEUED", "[:1]"]),
        check("INCR n\nMULTI\nINCR late\nEXEC", &[":1"]),
        check("BRPOPLPUSH jobs active 0\nINCR late", &["'a'"]),
    );
}

#[tokio::test]
async fn a_write_that_misses_its_deadline_gets_its_error() {
    let (replies, _) = close_during("INCR n", Some(node::Error::Unknown)).await;
    assert!(matches!(&replies[..], [reply] if reply.starts_with("-UNKNOWN")), "{replies:?}");
}

#[tokio::test]
async fn blocked_idle_and_stalled_clients_do_not_keep_the_port_open() {
    let fixture = Fixture::open_with(|config| config.timeout_write = TIMEOUT * 10).await;
    let mut clients = Vec::new();
    for request in ["BLPOP jobs 0", "BRPOPLPUSH jobs active 0"] {
        let mut client = fixture.connect().await;
        client.request(request).await;
        clients.push(client);
    }
    clients.push(fixture.connect().await);
    let mut stalled = fixture.connect().await;
    stalled.check("SETRANGE large 1000000 x", &[":1000001"]).await;
    stalled.request(&["INCR n\nGET large"; 64].join("\n")).await;
    let Fixture { server, node } = fixture;
    wait_until("the waits", || node.waits.load(Ordering::SeqCst) == 2).await;
    wait_until("the pipeline", || node.batches.lock().len() > 1).await;
    timeout(TIMEOUT, server.shutdown()).await.unwrap();
    for mut client in clients {
        assert_eq!(client.next_text().await, "closed");
    }
}
