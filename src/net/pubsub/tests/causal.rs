//! Tests of causal delivery, with manually advanced log positions.

use super::super::hub::Hub;
use super::*;

struct Fixture {
    positions: Arc<MockPositions>,
    pubsub: PubSub,
    subscriber: Subscriber,
}

/// Creates a standalone node with a causal subscriber of channel `c`.
fn fixture() -> Fixture {
    let positions = Arc::new(MockPositions::default());
    let hub = Hub::new(Config::default(), None, Arc::clone(&positions) as Arc<dyn Positions>);
    let pubsub = PubSub(Arc::new(Handle(Arc::new(hub))));
    let subscriber = pubsub.subscriber().causal();
    listen(&subscriber, Kind::Channel, "c");
    Fixture { positions, pubsub, subscriber }
}

impl Fixture {
    /// Publishes after a simulated write at `position`.
    fn publish(&self, position: u64, payload: &'static str) {
        self.positions.written.send_replace(position);
        publish(&self.pubsub, "c", payload);
    }

    fn apply(&self, position: u64) {
        self.positions.applied.send_replace(position);
    }

    /// Expects `payload` within `wait` and returns the message's `is_ahead` flag.
    async fn receive(&self, wait: Duration, payload: &str) -> bool {
        let delivery = timeout(wait, self.subscriber.receive()).await.expect("it comes in time");
        let message = delivery.unwrap().message().unwrap();
        assert_eq!(message.payload, payload.as_bytes());
        message.is_ahead
    }

    fn assert_none_ready(&self) {
        assert_eq!(self.subscriber.try_receive(), Ok(None));
    }
}

const WAIT_MAX: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn message_and_its_successors_wait_for_state() {
    let fixture = fixture();
    fixture.publish(5, "a");
    fixture.publish(0, "b");
    fixture.assert_none_ready();
    fixture.apply(4);
    fixture.assert_none_ready();
    let positions = Arc::clone(&fixture.positions);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(300)).await;
        positions.applied.send_replace(5);
    });
    let before = Instant::now();
    assert!(!fixture.receive(WAIT_MAX, "a").await);
    assert_eq!(before.elapsed(), Duration::from_millis(300));
    assert!(!fixture.receive(TICK, "b").await);
    fixture.publish(5, "c");
    assert!(!fixture.receive(TICK, "c").await);
}

#[tokio::test(start_paused = true)]
async fn non_causal_subscribers_do_not_wait() {
    let fixture = fixture();
    let other = fixture.pubsub.subscriber();
    listen(&other, Kind::Channel, "c");
    fixture.publish(5, "a");
    let message = try_next(&other).unwrap();
    assert_eq!((message.position, message.is_ahead), (5, false));
    fixture.assert_none_ready();
    fixture.subscriber.set_causal(false);
    assert!(!fixture.receive(TICK, "a").await, "nothing waits any longer");
}

#[tokio::test(start_paused = true)]
async fn stalled_state_delays_once_not_per_message() {
    let fixture = fixture();
    let before = Instant::now();
    for position in 1..=100 {
        fixture.publish(position, "early");
        tokio::time::advance(Duration::from_millis(1)).await;
    }
    // All messages arrived within 100 ms, so all time out within 100 ms of the first.
    for _ in 0..100 {
        assert!(fixture.receive(WAIT_MAX, "early").await);
    }
    assert!(before.elapsed() <= WAIT_MAX + Duration::from_millis(110), "{:?}", before.elapsed());
    fixture.publish(100, "again");
    assert!(fixture.receive(TICK, "again").await, "it was waited for in vain already");
    fixture.apply(50);
    fixture.publish(100, "moving");
    fixture.assert_none_ready();
    fixture.apply(100);
    assert!(!fixture.receive(TICK, "moving").await);
    fixture.publish(101, "later");
    fixture.assert_none_ready();
    assert!(fixture.receive(WAIT_MAX + TICK, "later").await);
}

#[tokio::test(start_paused = true)]
async fn cancelled_receive_does_not_extend_wait() {
    let fixture = fixture();
    fixture.publish(7, "a");
    let before = Instant::now();
    let mut timeouts = 0;
    let delivery = loop {
        match timeout(Duration::from_millis(90), fixture.subscriber.receive()).await {
            Ok(delivery) => break delivery.unwrap(),
            Err(_) => timeouts += 1,
        }
    };
    assert!(delivery.message().unwrap().is_ahead);
    assert_eq!((before.elapsed(), timeouts), (WAIT_MAX, 11));
    // Cancelling a receive just as the state catches up loses no message.
    for position in 8..100 {
        fixture.publish(position, "b");
        let result = timeout(TICK, fixture.subscriber.receive()).await;
        assert!(result.is_err());
        fixture.apply(position);
        assert!(!fixture.receive(TICK, "b").await);
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_releases_held_messages() {
    let fixture = fixture();
    fixture.publish(5, "a");
    fixture.assert_none_ready();
    fixture.pubsub.stop().await;
    assert!(fixture.receive(TICK, "a").await);
    assert_eq!(fixture.subscriber.receive().await, Err(Error::Closed));
}
