//! Slow subscribers: queueing, message loss and loss notices.
//!
//! The tests publish more than a socket can buffer.

use bytesize::ByteSize;
use quorate_net::pubsub::SubscribersReport;

use super::*;

const SIZE: usize = 50_000;
const COUNT: u64 = 600;

/// Opens a server with a subscriber queue limit of 1 MiB.
async fn small_queue_fixture() -> Fixture {
    Fixture::open_with(|config| config.output_pubsub_hard_max = ByteSize::mib(1)).await
}

impl Fixture {
    /// Publishes large numbered messages, yielding to the port after each.
    async fn flood(&self, channel: &str, numbers: std::ops::Range<u64>) {
        for number in numbers {
            let payload = format!("{number:05}{}", "x".repeat(SIZE));
            let channel = channel.as_bytes();
            drop(self.node.pubsub.publish(Kind::Channel, channel, payload.into(), false).unwrap());
            tokio::task::yield_now().await;
        }
    }

    fn subscribers(&self) -> SubscribersReport {
        self.node.pubsub.subscribers_report()
    }
}

/// A received push: a message's number, or a count of lost messages.
enum PushEvent {
    Number(u64),
    Lost(u64),
}

impl Client {
    async fn next_push(&mut self) -> PushEvent {
        let Some(Value::Push(items) | Value::Array(items)) = self.next().await else {
            panic!("a push");
        };
        match &items[..] {
            [Value::Bulk(name), _, Value::Bulk(payload)] if &name[..] == b"message" => {
                PushEvent::Number(std::str::from_utf8(&payload[..5]).unwrap().parse().unwrap())
            }
            [Value::Bulk(name), Value::Bulk(cause), Value::Integer(count), Value::Nil] => {
                assert_eq!((&name[..], &cause[..]), (&b"quorate.lost"[..], &b"slow"[..]));
                PushEvent::Lost(u64::try_from(*count).unwrap())
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn oldest_policy_keeps_the_connection_and_reports_gaps() {
    let fixture = small_queue_fixture().await;
    let mut a = fixture.connect().await;
    a.request("HELLO 3\nQUORATE.SUBSCRIBER POLICY oldest\nSUBSCRIBE c").await;
    assert!(a.next_text().await.starts_with('{'));
    assert_eq!(a.next_text().await, "+OK");
    assert_eq!(a.next_text().await, ">['subscribe' 'c' :1]");
    fixture.flood("c", 0..COUNT).await;
    let report = fixture.subscribers();
    assert!(report.queues.queued_bytes <= 1 << 20, "{report:?}");
    let mut next = 0;
    let mut lost = 0;
    let mut all_lost = 0;
    while next < COUNT {
        match a.next_push().await {
            PushEvent::Lost(count) => {
                lost += count;
                all_lost += count;
            }
            PushEvent::Number(number) => {
                assert_eq!(number, next + lost);
                (next, lost) = (number + 1, 0);
            }
        }
    }
    assert!(all_lost > 0);
    assert_eq!(fixture.subscribers().queues.counters.lost_slow, all_lost);
    let mut b = fixture.connect().await;
    b.request("INFO pubsub\nCLIENT LIST TYPE pubsub").await;
    let info = b.next_text().await;
    assert!(info.contains(&format!("pubsub_lost_slow:{all_lost}\r\n")), "{info}");
    let list = b.next_text().await;
    assert!(list.contains(&format!(" lost={all_lost}\n")), "{list}");
    a.check_quiet().await;
}

#[tokio::test]
async fn losses_are_only_counted_on_resp2_or_when_they_are_off() {
    let fixture = small_queue_fixture().await;
    for hello in [
        "HELLO 2\nQUORATE.SUBSCRIBER POLICY oldest",
        "HELLO 3\nQUORATE.SUBSCRIBER LOSSES off POLICY OLDEST",
    ] {
        let mut a = fixture.connect().await;
        a.request(hello).await;
        a.next().await.unwrap();
        assert_eq!(a.next_text().await, "+OK");
        a.request("SUBSCRIBE c").await;
        a.next().await.unwrap();
        fixture.flood("c", 0..COUNT).await;
        let mut next = 0;
        let mut received = 0;
        while next < COUNT {
            let PushEvent::Number(number) = a.next_push().await else { panic!("a loss is told") };
            assert!(number >= next);
            (next, received) = (number + 1, received + 1);
        }
        a.request("QUORATE.SUBSCRIBER").await;
        let status = a.next_text().await;
        assert!(status.contains(&format!(":{}", COUNT - received)), "{status}");
    }
}

#[tokio::test]
async fn latest_policy_delivers_the_newest_per_channel() {
    let fixture = small_queue_fixture().await;
    let mut a = fixture.connect().await;
    a.request("HELLO 3\nQUORATE.SUBSCRIBER POLICY latest\nSUBSCRIBE a b").await;
    for _ in 0..4 {
        a.next().await.unwrap();
    }
    for step in 0..COUNT / 2 {
        fixture.flood("a", 2 * step..2 * step + 1).await;
        fixture.flood("b", 2 * step + 1..2 * step + 2).await;
    }
    let mut last = 0;
    let mut received = 0;
    while last < COUNT - 1 {
        let PushEvent::Number(number) = a.next_push().await else { panic!("nothing is lost") };
        assert!(number >= last);
        (last, received) = (number, received + 1);
    }
    let counters = fixture.subscribers().queues.counters;
    assert_eq!((counters.lost_slow, counters.replaced), (0, COUNT - received));
    assert!(counters.replaced > 0);
    a.check_quiet().await;
}

#[tokio::test]
async fn queued_messages_precede_the_unsubscribe_confirmation() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    a.check("SUBSCRIBE c\nQUORATE.SUBSCRIBER CAUSAL on", &["['subscribe' 'c' :1]", "+OK"]).await;
    fixture.flood("c", 0..COUNT).await;
    assert!(fixture.subscribers().queues.queued_bytes > 1 << 20);
    a.request("UNSUBSCRIBE c\nPING").await;
    for expected in 0..COUNT {
        let PushEvent::Number(number) = a.next_push().await else { panic!("a loss is told") };
        assert_eq!(number, expected);
    }
    assert_eq!(a.next_text().await, "['unsubscribe' 'c' :0]");
    assert_eq!(a.next_text().await, "+PONG");
    a.request("QUORATE.SUBSCRIBER").await;
    assert!(a.next_text().await.contains("'causal' 'on'"));
}

#[tokio::test]
async fn queue_stays_within_its_limit_until_disconnect() {
    let fixture = small_queue_fixture().await;
    let mut a = fixture.connect().await;
    a.check("SUBSCRIBE c", &["['subscribe' 'c' :1]"]).await;
    let mut peak = 0;
    while fixture.subscribers().subscribers > 0 {
        fixture.flood("c", 0..1).await;
        peak = peak.max(fixture.subscribers().queues.queued_bytes);
    }
    assert!(peak <= 1 << 20, "{peak}");
    assert_eq!(fixture.subscribers().queues.counters.overflows, 1);
    while a.next().await.is_some() {}
}

#[tokio::test]
async fn options_are_reported_set_atomically_and_cleared_by_reset() {
    let fixture = Fixture::open().await;
    let mut a = fixture.connect().await;
    let status = |policy: &str, losses: &str, causal: &str| {
        format!(
            "['policy' '{policy}' 'losses' '{losses}' 'causal' '{causal}' 'queued' :0 'queued-bytes' :0 'lost-slow' :0 \
             'lost-link' :0 'lost-uncounted' :0 'replaced' :0]"
        )
    };
    let command = "QUORATE.SUBSCRIBER";
    a.check(command, &[&status("disconnect", "on", "off")]).await;
    a.check("quorate.subscriber policy Latest losses OFF causal on", &["+OK"]).await;
    for wrong in ["POLICY", "POLICY none", "LOSSES maybe", "POLICY oldest CAUSAL", "ODD on"] {
        a.check(&format!("{command} {wrong}"), &["-ERR syntax error"]).await;
    }
    a.check(command, &[&status("latest", "off", "on")]).await;
    a.check(&format!("RESET\n{command}"), &["+RESET", &status("disconnect", "on", "off")]).await;
    a.check(
        "CONFIG GET client-output-buffer-limit",
        &["['client-output-buffer-limit' 'normal 268435456 0 0 slave 0 0 0 pubsub 33554432 8388608 60']"],
    )
    .await;
}
