//! Checks of the ordering between calls, writes and messages.

use bytes::Bytes;
use quorate::presence::{Asked, Queue};
use quorate_data::command::Reply;

use super::backend::payload;
use super::{Backend, checks, ensure_eq, gives, to_failure, value};
use crate::harness::failure::{Failure, Outcome};

checks!(
    a_read_sees_every_write_that_was_answered,
    a_subscriber_sees_writes_made_before_the_publish,
    commands_of_one_call_take_effect_in_their_order,
    unawaited_calls_keep_their_order,
);

async fn a_read_sees_every_write_that_was_answered(backend: &Backend) -> Outcome {
    let key = &backend.name("hash");
    for number in 0..150 {
        gives!(backend.at(number).hset(key, "f", Bytes::from(number.to_string())), number == 0);
        gives!(backend.at(number + 1).hget(key, "f"), Some(Bytes::from(number.to_string())));
        gives!(backend.at(number + 2).exists(key), true);
    }
    Ok(())
}

async fn a_subscriber_sees_writes_made_before_the_publish(backend: &Backend) -> Outcome {
    let (topic, key) = (&backend.name("topic"), &backend.name("key"));
    let listener = backend.at(1).subscribe(topic).await.map_err(to_failure)?;
    for number in 0..100 {
        let text = Bytes::from(number.to_string());
        gives!(backend.at(0).set(key, text.clone()), ());
        gives!(backend.at(0).publish(topic, text.clone()), ());
        ensure_eq("the message", payload(&listener).await?.1, text.clone())?;
        gives!(backend.at(1).get(key), Some(text));
    }
    Ok(())
}

async fn commands_of_one_call_take_effect_in_their_order(backend: &Backend) -> Outcome {
    let key = backend.name("{o}");
    let command = |words: &[&str]| {
        let words = words.iter().map(|word| Bytes::from(word.replace("KEY", &key)));
        words.collect::<Vec<_>>()
    };
    let requests = vec![
        Asked::one(command(&["GET", "KEY"])),
        Asked::one(command(&["SET", "KEY", "1"])),
        Asked::one(command(&["GET", "KEY"])),
        Asked::one(command(&["NONSENSE"])),
        Asked::one(command(&["LPUSH", "KEY", "x"])),
        Asked::transaction(vec![
            command(&["INCR", "KEY"]),
            command(&["EXPIRE", "KEY", "x"]),
            command(&["GET", "KEY"]),
        ]),
        Asked::one(command(&["GET", "KEY"])),
    ];
    let mut replies = Vec::new();
    for reply in backend.any().execute(requests).await {
        replies.push(shorten_errors(reply.map_err(to_failure)?));
    }
    let (one, two) = (Reply::Bulk(value("1")), Reply::Bulk(value("2")));
    let error = |code| Reply::Bulk(Bytes::from_static(code));
    let transaction = Reply::Array(vec![Reply::Integer(2), error(b"-ERR"), two.clone()]);
    let expected =
        vec![Reply::Nil, Reply::Ok, one, error(b"-ERR"), error(b"-WRONGTYPE"), transaction, two];
    ensure_eq("the replies", replies, expected)
}

/// Replaces each error by its code, as a bulk string.
fn shorten_errors(reply: Reply) -> Reply {
    if let Reply::Array(items) = reply {
        return Reply::Array(items.into_iter().map(shorten_errors).collect());
    }
    let Reply::Error(error) = reply else {
        return reply;
    };
    let text = error.to_string();
    Reply::Bulk(format!("-{}", text.split(' ').next().unwrap_or_default()).into())
}

async fn unawaited_calls_keep_their_order(backend: &Backend) -> Outcome {
    let (key, topic) = (backend.name("key"), backend.name("topic"));
    let presence = backend.at(0).clone();
    let listener = backend.at(1).subscribe(&topic).await.map_err(to_failure)?;
    let (queue, work) = Queue::new(10_000, async move { Ok(presence) });
    let work = tokio::spawn(work);
    let mut replies = Vec::new();
    for number in 0..500_u32 {
        let text = Bytes::from(number.to_string());
        let set = vec![value("SET"), key.clone().into(), text.clone()];
        let get = vec![value("GET"), key.clone().into()];
        // Submit the write without awaiting its reply.
        drop(queue.submit(Asked::one(set)));
        replies.push((queue.submit(Asked::one(get)), text.clone()));
        if number.is_multiple_of(50) {
            drop(queue.publish(topic.clone(), text));
        }
    }
    for (reply, expected) in replies {
        ensure_eq("a read behind its write", reply.await, Ok(Reply::Bulk(expected)))?;
    }
    for number in (0..500).step_by(50) {
        ensure_eq("messages", payload(&listener).await?.1, Bytes::from(number.to_string()))?;
    }
    drop(queue);
    work.await.map_err(|error| Failure::new(error.to_string()))
}
