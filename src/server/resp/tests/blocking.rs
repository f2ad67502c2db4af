//! Clients that wait for an element of a list, or for the reply to a request.
//!
//! A wait ends when it is served, times out or is unblocked, or when the client leaves.

use super::*;

#[tokio::test]
async fn pipelined_commands_run_after_the_blocking_pop() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.request("SET k v\nBLPOP l 0\nGET k").await;
    assert_eq!(a.next_text().await, "+OK");
    wait_until("a wait", || fixture.node.waits.load(Ordering::SeqCst) == 1).await;
    b.check("SET k w\nRPUSH l x", &["+OK", ":1"]).await;
    assert_eq!(a.next_text().await, "['l' 'x']");
    assert_eq!(a.next_text().await, "'w'");
    b.check("RPUSH l y\nBLPOP l 0", &[":1", "['l' 'y']"]).await;
}

#[tokio::test(start_paused = true)]
async fn blocking_pop_times_out() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    a.check("BLPOP l 2.5\nPING", &["nil", "+PONG"]).await;
    a.check("BLPOP l x", &["-ERR timeout is not a float or out of range"]).await;
    a.check("BLPOP l -1", &["-ERR timeout is negative"]).await;
}

#[tokio::test]
async fn client_unblock_ends_the_wait() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    a.check("CLIENT ID", &[":1"]).await;
    let mut b = fixture.connect().await;
    for (request, reply) in [
        ("CLIENT UNBLOCK 1", "nil"),
        ("CLIENT UNBLOCK 1 TIMEOUT", "nil"),
        ("CLIENT UNBLOCK 1 ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ] {
        a.request("BLPOP l 0").await;
        wait_until("a wait", || fixture.node.waits.load(Ordering::SeqCst) == 1).await;
        b.request("INFO clients").await;
        assert!(b.next_text().await.contains("blocked_clients:1\r\n"));
        b.check(request, &[":1"]).await;
        assert_eq!(a.next_text().await, reply);
        b.check(request, &[":0"]).await;
    }
}

#[tokio::test]
async fn disconnect_cancels_the_wait() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.request("BLPOP l 0").await;
    wait_until("a wait", || fixture.node.waits.load(Ordering::SeqCst) == 1).await;
    drop(a);
    wait_until("the wait's end", || fixture.node.waits.load(Ordering::SeqCst) == 0).await;
    b.check("RPUSH l x\nLLEN l", &[":1", ":1"]).await;
}

/// Waits until the counts of confirmed and abandoned pops equal `expected`.
async fn until_settled(fixture: &Fixture, expected: (usize, usize)) {
    wait_until("a receipt's end", || fixture.node.receipts.queued() == expected).await;
}

#[tokio::test]
async fn pop_is_confirmed_by_next_request_or_timeout() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    a.check("RPUSH l x y z\nBLPOP l 0", &[":3", "['l' 'x']"]).await;
    a.check("PING", &["+PONG"]).await;
    assert_eq!(fixture.node.receipts.queued(), (1, 0));
    a.check("BLPOP l 0\nBLPOP l 0", &["['l' 'y']", "['l' 'z']"]).await;
    until_settled(&fixture, (3, 0)).await;
}

#[tokio::test]
async fn pop_read_before_disconnect_is_confirmed() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    a.check("RPUSH l x\nBLPOP l 0", &[":1", "['l' 'x']"]).await;
    drop(a);
    until_settled(&fixture, (1, 0)).await;
}

#[tokio::test]
async fn pop_unread_at_disconnect_is_put_back() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.request("BLPOP l 0").await;
    wait_until("a wait", || fixture.node.waits.load(Ordering::SeqCst) == 1).await;
    b.check("RPUSH l x", &[":1"]).await;
    timeout(TIMEOUT, a.stream.readable()).await.unwrap().unwrap();
    drop(a);
    until_settled(&fixture, (0, 1)).await;
}

#[tokio::test]
async fn oversized_pop_is_put_back() {
    let fixture = Fixture::open_with(|config| config.output_max = bytesize::ByteSize(100)).await;
    let mut a = fixture.connect().await;
    a.check(&format!("RPUSH l {}\nBLPOP l 0", "x".repeat(200)), &[":1"]).await;
    assert!(a.next_text().await.ends_with("its elements are in their list again"));
    until_settled(&fixture, (0, 1)).await;
}

#[tokio::test]
async fn blocked_resp3_client_still_receives_messages() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.request("HELLO 3\nSUBSCRIBE c\nBLPOP l 0").await;
    assert!(a.next_text().await.starts_with('{'));
    assert_eq!(a.next_text().await, ">['subscribe' 'c' :1]");
    wait_until("a wait", || fixture.node.waits.load(Ordering::SeqCst) == 1).await;
    b.check("PUBLISH c x", &[":1"]).await;
    assert_eq!(a.next_text().await, ">['message' 'c' 'x']");
    b.check("RPUSH l y", &[":1"]).await;
    assert_eq!(a.next_text().await, "['l' 'y']");
}

#[tokio::test]
async fn inside_multi_nothing_waits() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    a.check("MULTI\nBLPOP l 0\nEXEC", &["+OK", "+QUEUED", "[nil]"]).await;
    assert_eq!(fixture.node.waits.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn request_returns_reply_or_error_code() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    let mut b = fixture.connect().await;
    a.check("QUORATE.REQUEST jobs hi 1000", &["-NORESPONDERS no responders"]).await;
    let responder = fixture.node.pubsub.respond(b"jobs").unwrap();
    a.request("SET k v\nQUORATE.REQUEST jobs hi 0\nGET k").await;
    assert_eq!(a.next_text().await, "+OK");
    let request = responder.next().await.unwrap();
    assert_eq!((&request.channel()[..], &request.payload()[..]), (&b"jobs"[..], &b"hi"[..]));
    request.reply("done".into()).unwrap();
    assert_eq!(a.next_text().await, "'done'");
    assert_eq!(a.next_text().await, "'v'");
    a.request("QUORATE.REQUEST jobs hi 60000").await;
    drop(responder.next().await);
    assert_eq!(a.next_text().await, "-DECLINED the responder declined to reply");
    a.check("QUORATE.REQUEST jobs hi 20", &["-TIMEOUT no reply within 20 ms"]).await;
    // The timed-out request still reaches the responder.
    drop(responder.next().await);
    a.check("QUORATE.REQUEST jobs hi x", &["-ERR timeout is not an integer or out of range"]).await;
    a.check("QUORATE.REQUEST jobs hi -1", &["-ERR timeout is not an integer or out of range"])
        .await;
    b.check(
        "MULTI\nQUORATE.REQUEST jobs hi 20\nEXEC",
        &["+OK", "+QUEUED", "[-ERR a request cannot wait inside a transaction]"],
    )
    .await;
    a.check("CLIENT ID", &[":1"]).await;
    for (wake, reply) in [
        ("CLIENT UNBLOCK 1", "nil"),
        ("CLIENT UNBLOCK 1 ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ] {
        a.request("QUORATE.REQUEST jobs hi 60000").await;
        let _held = responder.next().await;
        b.check(wake, &[":1"]).await;
        assert_eq!(a.next_text().await, reply);
    }
    a.request("QUORATE.REQUEST jobs hi 60000").await;
    let _held = responder.next().await;
    drop(a);
    wait_until("the request's end", || fixture.node.pubsub.request_counts().0 == 0).await;
}
