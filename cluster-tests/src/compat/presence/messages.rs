//! Checks of the pub/sub calls.

use std::time::Duration;

use bytes::Bytes;
use quorate::presence::{Delivery, Subscription};
use tokio::time::timeout;

use super::backend::{TIMEOUT, payload};
use super::{Backend, checks, ensure_eq, gives, to_failure, value};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::wait_for;

checks!(
    a_message_reaches_local_and_remote_subscribers,
    subscriptions_of_one_process_each_get_everything,
    a_subscription_is_in_effect_when_it_resolves,
    one_publishers_messages_keep_their_order_across_topics,
    a_late_subscriber_gets_no_earlier_message,
    unsubscribe_ends_all_subscriptions_of_its_presence,
    unsubscribe_keeps_queued_messages,
    a_dropped_subscription_gets_nothing,
    topics_come_and_go_within_one_subscription,
    channels_lists_the_subscribed_topics,
    payloads_are_bytes_of_any_size,
    a_slow_subscriber_gets_a_loss_count,
    more_listeners_than_expected_are_served,
);

async fn subscribe(backend: &Backend, number: usize, topic: &str) -> Outcome<Subscription> {
    backend.at(number).subscribe(topic).await.map_err(to_failure)
}

async fn expect(subscription: &Subscription, topic: &str, expected: &str) -> Outcome {
    ensure_eq(
        "the next message",
        payload(subscription).await?,
        (topic.to_owned(), Bytes::from(expected.to_owned())),
    )
}

async fn a_message_reaches_local_and_remote_subscribers(backend: &Backend) -> Outcome {
    let topic = &backend.name("topic");
    let mut all = Vec::new();
    for number in 0..3 {
        all.push(subscribe(backend, number, topic).await?);
    }
    for number in 0..3 {
        gives!(backend.at(number).publish(topic, Bytes::from(number.to_string())), ());
        for subscription in &all {
            expect(subscription, topic, &number.to_string()).await?;
        }
    }
    gives!(backend.any().publish(&backend.name("nobody"), value("x")), ());
    Ok(())
}

async fn subscriptions_of_one_process_each_get_everything(backend: &Backend) -> Outcome {
    let topic = &backend.name("topic");
    let (first, second) =
        (subscribe(backend, 0, topic).await?, subscribe(backend, 0, topic).await?);
    gives!(backend.at(1).publish(topic, value("1")), ());
    for subscription in [&first, &second] {
        expect(subscription, topic, "1").await?;
    }
    drop(first);
    gives!(backend.at(1).publish(topic, value("2")), ());
    expect(&second, topic, "2").await
}

async fn a_subscription_is_in_effect_when_it_resolves(backend: &Backend) -> Outcome {
    // Single-use reply topics, as in request/reply over pub/sub.
    for number in 0..200 {
        let topic = &backend.name("ipc");
        let reply = subscribe(backend, number, topic).await?;
        gives!(backend.at(number + 1).publish(topic, value("reply")), ());
        expect(&reply, topic, "reply").await?;
    }
    // A topic that was busy before any client listened, which may have been pruned.
    let topic = &backend.name("busy");
    for number in 0..100 {
        gives!(backend.at(number).publish(topic, value("in vain")), ());
    }
    for number in 0..6 {
        let late = subscribe(backend, number, topic).await?;
        gives!(backend.at(number + 1).publish(topic, Bytes::from(number.to_string())), ());
        // An earlier message that was still in flight may arrive first.
        let mut received = payload(&late).await?.1;
        let expected = number.to_string();
        while received != expected {
            let is_earlier = (0..number).any(|earlier| received == earlier.to_string());
            let label = format!("whether {received:?}, heard before {expected:?}, is of before");
            ensure_eq(&label, is_earlier || received == "in vain", true)?;
            received = payload(&late).await?.1;
        }
    }
    Ok(())
}

async fn one_publishers_messages_keep_their_order_across_topics(backend: &Backend) -> Outcome {
    let topics = [backend.name("order"), backend.name("order"), backend.name("order")];
    let listener = backend.at(0).listen();
    for topic in &topics {
        listener.add(topic).await.map_err(to_failure)?;
    }
    for number in 0..1_000 {
        for topic in &topics {
            gives!(backend.at(1).publish(topic, Bytes::from(number.to_string())), ());
        }
    }
    for number in 0..1_000 {
        for topic in &topics {
            expect(&listener, topic, &number.to_string()).await?;
        }
    }
    Ok(())
}

async fn a_late_subscriber_gets_no_earlier_message(backend: &Backend) -> Outcome {
    for number in 0..3 {
        // Use a new topic each round, because the previous round's messages may be in flight.
        let topic = &backend.name("topic");
        gives!(backend.at(number).publish(topic, value("early")), ());
        let late = subscribe(backend, number, topic).await?;
        gives!(backend.at(number).publish(topic, value("late")), ());
        expect(&late, topic, "late").await?;
    }
    Ok(())
}

async fn unsubscribe_ends_all_subscriptions_of_its_presence(backend: &Backend) -> Outcome {
    let (topic, other) = (&backend.name("topic"), &backend.name("topic"));
    let (first, second) =
        (subscribe(backend, 0, topic).await?, subscribe(backend, 0, topic).await?);
    let listener = backend.at(0).listen();
    listener.add(topic).await.map_err(to_failure)?;
    listener.add(other).await.map_err(to_failure)?;
    gives!(backend.at(0).unsubscribe(topic), ());
    gives!(backend.at(0).unsubscribe(topic), ());
    gives!(backend.at(0).unsubscribe(&backend.name("never")), ());
    for subscription in [&first, &second] {
        let next = timeout(TIMEOUT, subscription.next()).await;
        ensure_eq("the end", next.map_err(|_| Failure::new("it does not end"))?, None)?;
    }
    gives!(backend.at(1).publish(topic, value("1")), ());
    gives!(backend.at(1).publish(other, value("2")), ());
    expect(&listener, other, "2").await?;
    // The topic can be subscribed to again.
    let again = subscribe(backend, 0, topic).await?;
    gives!(backend.at(1).publish(topic, value("3")), ());
    expect(&again, topic, "3").await
}

async fn unsubscribe_keeps_queued_messages(backend: &Backend) -> Outcome {
    let topic = &backend.name("topic");
    let (one, two) = (subscribe(backend, 0, topic).await?, subscribe(backend, 0, topic).await?);
    for number in 0..3 {
        gives!(backend.at(0).publish(topic, Bytes::from(number.to_string())), ());
    }
    expect(&one, topic, "0").await?;
    expect(&one, topic, "1").await?;
    expect(&one, topic, "2").await?;
    gives!(backend.at(0).unsubscribe(topic), ());
    // The second subscription still yields the messages queued before the unsubscribe.
    for number in 0..3 {
        expect(&two, topic, &number.to_string()).await?;
    }
    ensure_eq("the end", two.next().await, None)
}

async fn a_dropped_subscription_gets_nothing(backend: &Backend) -> Outcome {
    let topic = &backend.name("topic");
    let subscription = subscribe(backend, 0, topic).await?;
    ensure_eq(
        "it is listed",
        backend.any().channels(topic).await.map_err(to_failure)?,
        vec![topic.clone()],
    )?;
    drop(subscription);
    wait_until_unlisted(backend, topic).await
}

async fn topics_come_and_go_within_one_subscription(backend: &Backend) -> Outcome {
    let (a, b) = (&backend.name("topic"), &backend.name("topic"));
    let listener = backend.at(0).listen();
    ensure_eq("nothing is there", listener.try_next(), None)?;
    listener.add(a).await.map_err(to_failure)?;
    listener.add(a).await.map_err(to_failure)?;
    listener.add(b).await.map_err(to_failure)?;
    let mut topics = listener.topics();
    topics.sort();
    ensure_eq("topics", topics, vec![a.clone(), b.clone()])?;
    gives!(backend.at(1).publish(a, value("1")), ());
    expect(&listener, a, "1").await?;
    ensure_eq("it was there", listener.remove(a), true)?;
    ensure_eq("it was not there", listener.remove(a), false)?;
    gives!(backend.at(1).publish(a, value("2")), ());
    gives!(backend.at(1).publish(b, value("3")), ());
    expect(&listener, b, "3").await?;
    for number in 0..20 {
        listener.remove(b);
        listener.add(b).await.map_err(to_failure)?;
        gives!(backend.at(number).publish(b, Bytes::from(number.to_string())), ());
        expect(&listener, b, &number.to_string()).await?;
    }
    Ok(())
}

async fn channels_lists_the_subscribed_topics(backend: &Backend) -> Outcome {
    let name = backend.name("chan");
    let topics: Vec<String> =
        ["p:a", "p:b", "q:c", "p:ü"].iter().map(|end| format!("{name}:{end}")).collect();
    let mut all = Vec::new();
    for (number, topic) in topics.iter().enumerate() {
        all.push(subscribe(backend, number, topic).await?);
    }
    all.push(subscribe(backend, 1, &format!("{name}:p:a")).await?);
    for (pattern, expected) in [
        ("p:*", vec!["p:a", "p:b", "p:ü"]),
        ("?:[ac]", vec!["p:a", "q:c"]),
        ("p:a", vec!["p:a"]),
        ("P:*", vec![]),
        ("p:", vec![]),
        ("*c", vec!["q:c"]),
        ("p:[^a]", vec!["p:b"]),
    ] {
        let expected: Vec<String> = expected.iter().map(|end| format!("{name}:{end}")).collect();
        let pattern = format!("{name}:{pattern}");
        for number in 0..3 {
            gives!(backend.at(number).channels(&pattern), expected.clone());
        }
    }
    drop(all);
    for topic in &topics {
        wait_until_unlisted(backend, topic).await?;
    }
    Ok(())
}

async fn payloads_are_bytes_of_any_size(backend: &Backend) -> Outcome {
    let topic = &backend.name("späße ☃ 🎲 \0\r\n");
    let subscription = subscribe(backend, 0, topic).await?;
    let all: Vec<u8> = (0..=255).collect();
    for payload in [Bytes::new(), all.into(), "☃".into(), vec![7; 3_000_000].into(), value("small")]
    {
        gives!(backend.at(1).publish(topic, payload.clone()), ());
        let (found_topic, received) = super::backend::payload(&subscription).await?;
        ensure_eq("the topic", &found_topic, topic)?;
        ensure_eq(&format!("a payload of {} bytes", payload.len()), received == payload, true)?;
    }
    Ok(())
}

async fn a_slow_subscriber_gets_a_loss_count(backend: &Backend) -> Outcome {
    let topic = &backend.name("flood");
    let (slow, quick) = (subscribe(backend, 0, topic).await?, subscribe(backend, 0, topic).await?);
    for number in 0_u64..60 {
        let mut payload = vec![0; 1_000_000];
        payload.splice(..8, number.to_be_bytes());
        gives!(backend.at(0).publish(topic, payload.into()), ());
        payload_number(&quick).await?;
    }
    gives!(backend.at(0).publish(topic, value("the end.")), ());
    let (mut lost, mut got, mut last) = (0, 0, None);
    loop {
        let next =
            timeout(TIMEOUT, slow.next()).await.map_err(|_| Failure::new("nothing comes"))?;
        match next {
            Some(Delivery::Lost { count }) => {
                lost += count.ok_or_else(|| Failure::new("nobody knows how many are missing"))?;
            }
            Some(Delivery::Message(message)) if message.payload == "the end." => break,
            Some(Delivery::Message(message)) => {
                let number = first_number(&message.payload);
                ensure_eq("order", last < number, true)?;
                (got, last) = (got + 1, number);
            }
            None => return Err(Failure::new("it has ended")),
        }
    }
    ensure_eq(
        &format!("{got} came and {lost} are missing"),
        (got + lost, lost > 0 && got > 0),
        (60, true),
    )
}

async fn payload_number(subscription: &Subscription) -> Outcome<Option<u64>> {
    Ok(first_number(&payload(subscription).await?.1))
}

fn first_number(payload: &Bytes) -> Option<u64> {
    payload.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

async fn more_listeners_than_expected_are_served(backend: &Backend) -> Outcome {
    let topic = &backend.name("topic");
    backend.at(0).set_max_listeners(2);
    let mut all = Vec::new();
    for _ in 0..5 {
        all.push(subscribe(backend, 0, topic).await?);
    }
    backend.at(0).set_max_listeners(0);
    gives!(backend.at(1).publish(topic, value("1")), ());
    for subscription in &all {
        expect(subscription, topic, "1").await?;
    }
    Ok(())
}

async fn wait_until_unlisted(backend: &Backend, topic: &str) -> Outcome {
    wait_for("a topic to be listed no more", Duration::from_secs(20), || async {
        match backend
            .any()
            .channels("*")
            .await
            .map_err(to_failure)?
            .iter()
            .any(|listed| listed == topic)
        {
            false => Ok(()),
            true => Err(Failure::new("it is still listed")),
        }
    })
    .await
}
